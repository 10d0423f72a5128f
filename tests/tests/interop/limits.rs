//! Primer at its limits: the excess is rejected, throttled or counted, and all other clients are unaffected.

mod connections;
mod descriptors;
mod load;
mod memory;
mod process;
mod rates;
mod slow;

use std::time::{Duration, Instant};

use primer_harness::{Broker, Client};

/// Runs `action` while another client continuously pings and publishes to itself. Returns the result of `action` and
/// that client's longest round trip.
fn longest_stall_during<T>(broker: &Broker, id: &str, action: impl FnOnce() -> T) -> (T, Duration) {
    let mut client = Client::v5(broker.addr(), id);
    let topic = format!("stall/{id}");
    client.subscribe(&topic, 0);
    std::thread::scope(|scope| {
        let (stop, stopped) = std::sync::mpsc::sync_channel::<()>(1);
        let prober = scope.spawn(move || {
            let mut longest = Duration::ZERO;
            // The loop ends when the sender is dropped, including during a panic.
            while stopped.recv_timeout(Duration::from_millis(5)) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
                let started = Instant::now();
                client.ping();
                client.publish(&topic, "x", 0);
                client.recv();
                longest = longest.max(started.elapsed());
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
