//! Detects whether delaying an acknowledgement would delay a publisher's next message. If so, the store must not hold
//! that publisher's messages for batching. The current time is passed in by the caller.
//!
//! A sensor publishes on a timer, so a later ack shortens the pause before its next message. A publisher that waits for
//! each ack pauses for the same time afterward, however late the ack is.

use primer::frontend::storage::Patience;
use primer_core::backoff::Backoff;

/// A publisher that pauses at least this long after an ack is slow enough to tolerate any delay.
const SLOW_PAUSE_MS: u64 = 500;

/// A pause shorter than this means the publisher reacted immediately to the last ack or message.
const PROMPT_PAUSE_MS: u64 = 3;

/// Number of unacknowledged messages that indicates a slow publisher has started sending a backlog.
const BURST_MESSAGES: usize = 10;

/// The store never delays its sync for a publisher with this many unacknowledged messages. They justify a sync of their
/// own, and the publisher's window may be full.
const STREAM_MESSAGES: usize = 100;

/// The smallest ack delay whose effect can be distinguished from jitter.
const MEASURABLE_DELAY_MS: u32 = 30;

/// Number of consecutive delayed messages after which a publisher is assumed to wait for acks. A single delay may be a
/// coincidence.
const DELAYED_MAX: u8 = 3;

/// Interval between measurements of the publisher's natural cycle. Each one uses an unbatched message.
const MEASURE_INTERVAL_MS: u64 = 30_000;

/// How long batching is suspended for a publisher that waits for acks, in milliseconds.
const RESPITE_MS: Backoff<u64> = Backoff { first: 10_000, max: 2_560_000 };

/// Time from a publisher's last message to its ack, and to the next message, in milliseconds.
#[derive(Debug, Clone, Copy)]
struct PublishCycle {
    answer_ms: u32,
    next_ms: u32,
}

impl PublishCycle {
    /// Returns the time from the ack to the next message.
    fn pause_ms(self) -> u64 {
        self.next_ms.saturating_sub(self.answer_ms).into()
    }
}

/// Tracks the timing of a connection's QoS 1 and 2 publishes.
#[derive(Debug, Default)]
pub(super) struct PublishPattern {
    /// Time of the last publish; `None` before the first.
    published_ms: Option<u64>,
    /// Time from the last publish to the last ack.
    answer_ms: u32,
    /// The cycle after an unbatched message. `None` until such a message is acknowledged before the next one arrives.
    own_cycle: Option<PublishCycle>,
    /// True if the last message was not batched, so the current cycle is the publisher's natural one.
    is_measuring: bool,
    /// True if the unacknowledged messages followed a long pause.
    is_slow: bool,
    /// Number of consecutive cycles that were lengthened by a late ack.
    delayed: u8,
    respites: u8,
    measure_at_ms: u64,
    respite_until_ms: u64,
}

impl PublishPattern {
    /// Records the time of an ack.
    pub(super) fn on_answer(&mut self, now_ms: u64) {
        self.answer_ms = self.published_ms.map_or(0, |at_ms| span(at_ms, now_ms));
    }

    /// Records `new` publishes that follow `unanswered` unacknowledged ones. Returns the publisher's patience.
    pub(super) fn on_publishes(&mut self, now_ms: u64, unanswered: usize, new: usize) -> Patience {
        let Some(last_ms) = self.published_ms.replace(now_ms) else {
            return if new < BURST_MESSAGES { Patience::Unknown } else { Patience::Impatient };
        };
        let cycle = PublishCycle { answer_ms: std::mem::take(&mut self.answer_ms), next_ms: span(last_ms, now_ms) };
        if unanswered == 0 {
            self.is_slow = cycle.pause_ms() >= SLOW_PAUSE_MS;
        }
        if self.is_slow && unanswered + new < BURST_MESSAGES {
            return Patience::Patient;
        }
        if unanswered == 0 {
            self.learn(now_ms, cycle);
        }
        let is_due = now_ms >= self.measure_at_ms;
        if is_due {
            self.measure_at_ms = now_ms + MEASURE_INTERVAL_MS;
        }
        self.is_measuring = is_due || now_ms < self.respite_until_ms;
        // One longer pause from a normally prompt publisher is just a hiccup on its machine.
        let is_prompt = self.own_cycle.into_iter().chain([cycle]).any(|cycle| cycle.pause_ms() < PROMPT_PAUSE_MS);
        // When streaming, the gaps between reads reflect the broker's own work and say nothing about the publisher.
        let is_streaming = unanswered + new >= STREAM_MESSAGES;
        if self.is_measuring || is_prompt || is_streaming { Patience::Impatient } else { Patience::Patient }
    }

    /// Compares a cycle with the publisher's natural one.
    fn learn(&mut self, now_ms: u64, cycle: PublishCycle) {
        if self.is_measuring {
            self.own_cycle = Some(cycle);
        }
        let Some(own) = self.own_cycle else { return };
        let delay_ms = cycle.answer_ms.saturating_sub(own.answer_ms);
        let growth_ms = cycle.next_ms.saturating_sub(own.next_ms);
        let was_delayed = delay_ms >= MEASURABLE_DELAY_MS && growth_ms > delay_ms / 2;
        self.delayed = if was_delayed { self.delayed + 1 } else { 0 };
        if self.delayed == DELAYED_MAX {
            // If the publisher is delayed again soon after batching resumes, it was not a coincidence.
            let is_relapse = now_ms < self.respite_until_ms + RESPITE_MS.first;
            self.respites = if is_relapse { self.respites.saturating_add(1) } else { 0 };
            self.respite_until_ms = now_ms + RESPITE_MS.nth(self.respites.into());
            self.delayed = 0;
        }
    }
}

fn span(from_ms: u64, to_ms: u64) -> u32 {
    u32::try_from(to_ms.saturating_sub(from_ms)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const SYNC_MS: u64 = 10;
    const GATHER_MS: u64 = 150;

    /// Simulates a publisher for an hour against a batching store. `next_ms` computes the time of the next message from
    /// the times of the last message and its ack. Returns the message and sync counts.
    fn run(next_ms: impl Fn(u64, u64) -> u64) -> (u64, u64) {
        let mut pattern = PublishPattern::default();
        let mut now_ms = 0;
        let mut messages = 0;
        let mut syncs = 0;
        let mut unanswered = 0;
        let mut answer_ms = u64::MAX;
        while now_ms < HOUR_MS {
            let wait_ms = if pattern.on_publishes(now_ms, unanswered, 1) == Patience::Patient { GATHER_MS } else { 0 };
            answer_ms = answer_ms.min(now_ms + wait_ms + SYNC_MS);
            now_ms = next_ms(now_ms, answer_ms);
            messages += 1;
            unanswered += 1;
            if answer_ms <= now_ms {
                pattern.on_answer(answer_ms);
                unanswered = 0;
                answer_ms = u64::MAX;
                syncs += 1;
            }
        }
        (messages, syncs)
    }

    #[test]
    fn publisher_waiting_for_acks_keeps_its_rate() {
        for round_trip_ms in [0, 1, 5, 40, 300] {
            let (messages, _) = run(|_, answer_ms| answer_ms + round_trip_ms);
            let ideal = HOUR_MS / (SYNC_MS + round_trip_ms);
            assert!(messages * 1_000 >= ideal * 997, "{round_trip_ms} ms: {messages} of {ideal}");
        }
    }

    /// Regression: after each hiccup, the next message waited 150 ms. That cost a sixth of the rate on a fast disk.
    #[test]
    fn hiccup_does_not_enable_batching_for_prompt_publisher() {
        let pause_ms = |answer_ms: u64| if answer_ms % 1_000 == 500 { 10 } else { 0 };
        let (messages, _) = run(|_, answer_ms| answer_ms + pause_ms(answer_ms));
        assert_eq!(messages, HOUR_MS / SYNC_MS - HOUR_MS / 1_000);
    }

    /// Regression: if the broker took 3 ms to process one read of a burst, the rest of the burst waited for 150 ms.
    #[test]
    fn slow_reads_do_not_delay_pipelined_burst() {
        let mut pattern = PublishPattern::default();
        for read in 0..5 {
            assert_eq!(pattern.on_publishes(5 * read as u64, 600 * read, 600), Patience::Impatient, "read {read}");
        }
    }

    #[test]
    fn steady_publisher_shares_syncs_between_messages() {
        // A message that happens to arrive right after an ack gets its own sync.
        for period_ms in 15..25 {
            let (messages, syncs) = run(|sent_ms, _| sent_ms + period_ms);
            assert!(syncs * 3 < messages, "{period_ms} ms: {syncs} syncs for {messages} messages");
        }
    }

    #[test]
    fn timer_driven_publishers_are_batched() {
        for period_ms in [200, 1_000, 60_000] {
            let mut pattern = PublishPattern::default();
            let mut patient = 0;
            for now_ms in (0..1_000).map(|number| number * period_ms) {
                let is_patient = pattern.on_publishes(now_ms, 0, 1) == Patience::Patient;
                pattern.on_answer(now_ms + SYNC_MS + if is_patient { GATHER_MS } else { 0 });
                patient += u64::from(is_patient);
            }
            assert!(patient >= 990, "{period_ms} ms: {patient}");
        }
    }

    #[test]
    fn backlog_from_slow_publisher_is_not_delayed() {
        let mut pattern = PublishPattern::default();
        pattern.on_publishes(0, 0, 1);
        assert_eq!(pattern.on_publishes(1_000, 0, 3), Patience::Patient);
        assert_eq!(pattern.on_publishes(1_000, 3, 17), Patience::Impatient);
    }
}
