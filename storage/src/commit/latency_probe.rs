//! A per-destination latency probe, which decides whether the writer should wait for a message to be delivered.

use std::time::Duration;

use crate::format::ticket::Ticket;

/// Measures the latency of a destination, such as a session or a queue, by timing one message at a time.
///
/// After a slow message, the store stops waiting for the destination until a later message is fast again.
#[derive(Debug, Clone, Copy, Default)]
pub struct LatencyProbe {
    /// The timed message's position, and its deadline in milliseconds.
    timed: Option<(u64, u64)>,
    is_prompt: bool,
}

impl LatencyProbe {
    /// Records the arrival of the message at `position` for a connected consumer. If the destination is fast, the store
    /// waits for the message to be released instead of writing it. `wait` is the store's
    /// [`delivery_wait`](crate::Store::delivery_wait). Must be called before the draft is submitted.
    pub fn on_arrival(&mut self, now_ms: u64, wait: Duration, position: u64, ticket: &Ticket) {
        if self.timed.take_if(|(_, until_ms)| now_ms > *until_ms).is_some() {
            self.is_prompt = false;
        }
        self.timed.get_or_insert((position, now_ms + wait.as_millis() as u64));
        if self.is_prompt {
            ticket.expect_release();
        }
    }

    /// Records that the message at `position` was settled. `now_ms` is only called for timed messages.
    pub fn on_finished(&mut self, position: u64, now_ms: impl FnOnce() -> u64) {
        if let Some((_, until_ms)) = self.timed.take_if(|(timed, _)| *timed == position) {
            self.is_prompt = now_ms() <= until_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends one message per second, each taking the given number of milliseconds. Returns whether the store waits for
    /// each one.
    fn waits(takes_ms: &[Option<u64>]) -> Vec<bool> {
        let mut latency_probe = LatencyProbe::default();
        let waits_for = |(takes_ms, position): (&Option<u64>, u64)| {
            let ticket = Ticket::new();
            latency_probe.on_arrival(position * 1_000, Duration::from_millis(20), position, &ticket);
            takes_ms.iter().for_each(|takes_ms| latency_probe.on_finished(position, || position * 1_000 + takes_ms));
            ticket.expected_releases() == 1
        };
        takes_ms.iter().zip(0..).map(waits_for).collect()
    }

    #[test]
    fn missed_deadline_disables_waiting_until_next_fast_delivery() {
        let takes_ms = [Some(1), Some(20), Some(21), Some(90), Some(1), None, None, Some(1), Some(1)];
        assert_eq!(waits(&takes_ms), [false, true, true, false, false, true, false, false, true]);
    }
}
