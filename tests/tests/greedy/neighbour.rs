//! The ordinary client, and helpers that measure the load a greedy client puts on the broker process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use primer_harness::{Broker, Client};

/// A client that publishes to itself and pings up to 100 times per second until it is stopped.
pub(crate) struct Neighbour {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<(u32, Duration)>,
}

impl Neighbour {
    pub(crate) fn of(broker: &Broker) -> Self {
        Self::new(broker, |client| {
            assert_eq!(client.publish("neighbour", "steady", 1), 0, "the neighbour's publish was rejected");
            assert_eq!(client.recv().text(), "steady");
        })
    }

    /// Starts a client that only pings, for brokers whose budgets are so small that any publish may be rejected.
    pub(crate) fn ping_only(broker: &Broker) -> Self {
        Self::new(broker, |_| ())
    }

    fn new(broker: &Broker, work: fn(&mut Client)) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let address = broker.addr();
        let stop = Arc::clone(&is_over);
        let thread = thread::spawn(move || {
            let mut client = Client::v5(address, "neighbour");
            assert_eq!(client.subscribe("neighbour", 1), 1);
            let mut rounds = 0;
            let mut longest = Duration::ZERO;
            while !stop.load(Ordering::Relaxed) {
                let started = Instant::now();
                work(&mut client);
                client.ping();
                longest = longest.max(started.elapsed());
                rounds += 1;
                thread::sleep(Duration::from_millis(10));
            }
            (rounds, longest)
        });
        Self { is_over, thread }
    }

    /// Stops the client. Returns the number of rounds and the duration of the longest, or an error if a request was
    /// rejected or too slow.
    pub(crate) fn stop(self) -> thread::Result<(u32, Duration)> {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.join()
    }

    /// Stops the client and prints its statistics. Panics if a request was rejected or exceeded the harness timeout.
    #[track_caller]
    pub(crate) fn leave(self, scenario: &str) {
        let (rounds, longest) = self.stop().expect("the neighbour must be served");
        assert!(rounds > 0, "the neighbour must be served at least once");
        println!("beside {scenario}: {rounds} rounds, the longest {longest:?}");
    }
}

/// Asserts that an idle broker uses almost no CPU time.
#[track_caller]
pub(crate) fn assert_idle(broker: &Broker) {
    let before = broker.cpu_time();
    thread::sleep(Duration::from_secs(1));
    let spent = broker.cpu_time() - before;
    assert!(spent < Duration::from_millis(500), "the idle broker used {spent:?} of CPU in one second");
}
