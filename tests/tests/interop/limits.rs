//! Primer at its limits: the excess is rejected, throttled or counted, and all other clients are unaffected.

mod connections;
mod descriptors;
mod load;
mod memory;
mod process;
mod rates;
mod slow;

use std::time::Duration;

use primer_harness::{Broker, Client};

/// A well-behaved client that the broker must keep serving while other clients overload it.
struct Bystander {
    client: Client,
    topic: String,
}

impl Bystander {
    fn connect(broker: &Broker, id: &str) -> Self {
        let mut client = Client::v5(broker.addr(), id);
        let topic = format!("stall/{id}");
        client.subscribe(&topic, 0);
        Self { client, topic }
    }

    /// Asserts that the broker answers a ping and delivers a message that the client publishes to itself.
    #[track_caller]
    fn assert_served(&mut self) {
        self.client.ping();
        self.client.publish(&self.topic, "x", 0);
        assert_eq!(self.client.recv().topic, self.topic);
    }
}

/// Runs `action` while a [`Bystander`] makes continuous round trips. Returns the result of `action` and the most CPU
/// time that the broker used during one round trip, which other processes on the machine don't inflate.
fn longest_stall_during<T>(broker: &Broker, id: &str, action: impl FnOnce() -> T) -> (T, Duration) {
    let mut bystander = Bystander::connect(broker, id);
    std::thread::scope(|scope| {
        let (stop, stopped) = std::sync::mpsc::sync_channel::<()>(1);
        let prober = scope.spawn(move || {
            let mut longest = Duration::ZERO;
            // The loop ends when the sender is dropped, including during a panic.
            while stopped.recv_timeout(Duration::from_millis(5)) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
                let before = broker.cpu_time();
                bystander.assert_served();
                longest = longest.max(broker.cpu_time().saturating_sub(before));
            }
            longest
        });
        let result = action();
        drop(stop);
        (result, prober.join().expect("the probing client must keep running"))
    })
}

/// Returns the broker's resident memory in megabytes, excluding the binary's own pages.
#[track_caller]
fn resident_megabytes(broker: &Broker) -> usize {
    resident_bytes(broker) / (1024 * 1024)
}

#[track_caller]
fn resident_bytes(broker: &Broker) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", broker.pid()))
        .expect("failed to read the broker's process status");
    let resident = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("its memory");
    resident.trim().trim_end_matches(" kB").parse::<usize>().expect("a number") * 1024
}
