//! Helpers for waiting on the broker's `$SYS` values.

use std::time::Instant;

use crate::{Broker, Client, TIMEOUT};

/// Waits until the value of a `$SYS/broker/` topic satisfies the condition, and returns the value. The broker must run
/// with `sys.interval = 1`.
///
/// # Panics
/// Panics if no value satisfies the condition within [`TIMEOUT`].
#[track_caller]
pub fn await_sys(broker: &Broker, name: &str, predicate: impl Fn(u64) -> bool) -> u64 {
    let mut client = Client::v5(broker.addr(), &format!("sys-{}", name.replace('/', "-")));
    client.subscribe(&format!("$SYS/broker/{name}"), 0);
    let deadline = Instant::now() + TIMEOUT;
    let mut last = None;
    while let Some(message) = client.recv_publish(deadline.saturating_duration_since(Instant::now())) {
        let value = message.text().parse().expect("a number");
        if predicate(value) {
            client.disconnect();
            return value;
        }
        last = Some(value);
    }
    panic!("$SYS/broker/{name} did not reach the expected value within {TIMEOUT:?}; last value: {last:?}");
}
