//! The commit delay, during which the writer collects more messages.
//!
//! Every commit writes tens of kilobytes of overhead, so fewer, larger commits reduce disk wear. Publishers that wait
//! for acknowledgements tend to split into two halves: one half queues up while the other's messages are being
//! committed, so each commit is only half its potential size. Delaying until the acknowledged publishers send again
//! merges the halves. If they don't, the delay only wastes time. The writer therefore tries a delay occasionally, and
//! keeps delaying as long as the groups grow. A delay never lasts longer than needed to make the overhead a small
//! fraction of the commit.

use std::time::Duration;

use crate::limits::{
    COMMIT_DELAY_MAX, COMMIT_DELAY_MESSAGES_MIN, COMMIT_DELAY_PROBE_EVERY, GROUP_BYTES_TARGET, GROUP_MESSAGES_MAX,
};

/// The commit delay policy. This is a pure state machine with no clock or I/O.
#[derive(Debug, Default)]
pub(crate) struct CommitDelay {
    /// True if the last delay made its group larger.
    pays: bool,
    since_probe: u32,
    /// Number of messages at the start of the current delay.
    before: Option<usize>,
}

/// The messages waiting for the next commit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingLoad {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
}

/// A delay that ends when `messages` are pending or `patience` has elapsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DelayPlan {
    pub(crate) messages: usize,
    pub(crate) patience: Duration,
}

impl CommitDelay {
    /// Returns the delay for the next commit, if any. `in_flight_messages` is the number of messages that the last
    /// commit acknowledged, plus the messages that arrived in the meantime. `last_commit` is the duration of that
    /// commit.
    pub(crate) fn plan(
        &mut self,
        waiting: PendingLoad,
        in_flight_messages: usize,
        last_commit: Duration,
    ) -> Option<DelayPlan> {
        self.since_probe += 1;
        let is_worthwhile = in_flight_messages >= COMMIT_DELAY_MESSAGES_MIN
            && (self.pays || self.since_probe >= COMMIT_DELAY_PROBE_EVERY);
        // Don't hold up the commit for stragglers.
        let wanted = (in_flight_messages - in_flight_messages / 16).min(waiting.enough()).min(GROUP_MESSAGES_MAX);
        // Never delay a commit that contains only changes, because the next messages may not arrive until those are
        // acknowledged.
        if !is_worthwhile || waiting.messages == 0 || wanted < larger(waiting.messages) {
            return None;
        }
        self.since_probe = 0;
        self.before = Some(waiting.messages);
        Some(DelayPlan { messages: wanted, patience: (last_commit * 2).min(COMMIT_DELAY_MAX) })
    }

    /// Records the outcome of a delay, given the number of messages now pending.
    pub(crate) fn learn(&mut self, messages: usize) {
        if let Some(before) = self.before.take() {
            self.pays = messages >= larger(before);
        }
    }
}

impl PendingLoad {
    /// Returns how many messages of this size make up a sufficiently large group.
    fn enough(self) -> usize {
        GROUP_BYTES_TARGET.saturating_mul(self.messages).checked_div(self.bytes).unwrap_or(usize::MAX)
    }
}

/// Returns the minimum group size at which a delay has paid off.
fn larger(messages: usize) -> usize {
    messages + (messages / 4).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: Duration = Duration::from_millis(1);

    const fn waiting(messages: usize) -> PendingLoad {
        PendingLoad { messages, bytes: messages * 250 }
    }

    /// Returns the average number of messages per commit, and the number of delays in 1,000 commits. Each publisher has
    /// one message in flight. `come_back` determines whether acknowledged publishers return within the delay.
    fn group_size(publishers: usize, come_back: bool) -> (usize, usize) {
        let mut commit_delay = CommitDelay::default();
        let mut there = publishers / 2;
        let mut answered = publishers - publishers / 2;
        let mut total = 0;
        let mut waits = 0;
        for _ in 0..1000 {
            if let Some(plan) = commit_delay.plan(waiting(there), there + answered, COMMIT) {
                waits += 1;
                if come_back {
                    answered -= plan.messages - there;
                    there = plan.messages;
                }
            }
            commit_delay.learn(there);
            total += there;
            // Previously acknowledged publishers send again during the commit.
            std::mem::swap(&mut there, &mut answered);
            if there == 0 {
                there = answered;
                answered = 0;
            }
        }
        (total / 1000, waits)
    }

    #[test]
    fn delay_merges_alternating_publishers_into_one_group() {
        let (size, _) = group_size(100, true);
        assert!(size >= 90, "{size}");
    }

    #[test]
    fn delay_is_only_probed_when_publishers_do_not_return() {
        let (size, waits) = group_size(100, false);
        assert_eq!(size, 50);
        assert!(waits <= 1000 / COMMIT_DELAY_PROBE_EVERY as usize, "{waits}");
    }

    #[test]
    fn single_pending_message_waits_for_returning_publishers() {
        let mut commit_delay = CommitDelay { pays: true, ..CommitDelay::default() };
        assert_eq!(commit_delay.plan(waiting(1), 100, COMMIT).map(|plan| plan.messages), Some(94));
    }

    /// With QoS 2, a publisher only sends its next message after its PUBREL is answered.
    #[test]
    fn changes_without_messages_are_never_delayed() {
        let mut commit_delay = CommitDelay { pays: true, ..CommitDelay::default() };
        assert_eq!(commit_delay.plan(waiting(0), 100, COMMIT), None);
    }

    #[test]
    fn few_publishers_are_never_delayed() {
        let mut commit_delay = CommitDelay::default();
        assert!((0..1000).all(|_| commit_delay.plan(waiting(1), COMMIT_DELAY_MESSAGES_MIN - 1, COMMIT).is_none()));
    }

    #[test]
    fn large_group_is_not_delayed() {
        let mut commit_delay = CommitDelay { pays: true, ..CommitDelay::default() };
        let large = GROUP_BYTES_TARGET / 250;
        assert_eq!(
            commit_delay.plan(waiting(large - 100), 2000, COMMIT),
            None,
            "a seventh more is not worth waiting for"
        );
        assert_eq!(commit_delay.plan(waiting(large / 2), 2000, COMMIT).map(|plan| plan.messages), Some(large));
        let large_messages = PendingLoad { messages: 20, bytes: 20 * 50_000 };
        assert_eq!(commit_delay.plan(large_messages, 100, COMMIT), None);
    }

    #[test]
    fn delay_scales_with_commit_time_up_to_max() {
        let patience = |commit| {
            let mut commit_delay = CommitDelay { pays: true, ..CommitDelay::default() };
            commit_delay.plan(waiting(50), 100, commit).map(|plan| plan.patience)
        };
        assert_eq!(patience(COMMIT), Some(2 * COMMIT));
        assert_eq!(patience(Duration::from_secs(1)), Some(COMMIT_DELAY_MAX));
    }
}
