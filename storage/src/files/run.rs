//! Runs: neighboring messages in a queue that are restored together at startup, without reading their records
//! (docs/design/storage.md#summaries).

use primer_sets::{Bitmap, RunLane};

use crate::{
    format::{change::QueueId, cost::scaled, message::StoredMessageView},
    limits::{RUN_CONTENT_BYTES_MAX, RUN_MESSAGES_MAX, RUN_SLACK_MAX},
};

/// The owner's callback that returns the metadata of a message in the named queue, or `None` if startup needs the whole
/// message. The result for a given message must never change.
pub type MetaReader = fn(&[u8], &StoredMessageView<'_>) -> Option<MessageMeta>;

/// Messages reported to the owner at startup.
#[derive(Debug, Clone, Copy)]
pub enum ScanItem<'a> {
    /// One whole message. A leased message is always reported whole.
    Message(StoredMessageView<'a>),
    /// Messages described only by their metadata. Other runs and whole messages may fill a run's holes, so runs are
    /// reported in no particular order.
    Run(&'a MessageRun),
    /// [Message IDs](MessageMeta::message_id) by position, reported before the runs that contain those positions. Some
    /// may have been reported already.
    MessageIds(QueueId, &'a RunLane<(u64, u64)>),
}

/// Everything that startup needs to know about a message that stays on disk, apart from its location and size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MessageMeta {
    /// The message's priority in its queue.
    pub priority: u8,
    /// ID of the user who published the message, or 0 for none.
    pub tenant: u32,
    /// The message's writer and sequence number in a cluster.
    pub message_id: Option<(u64, u64)>,
    /// Expiry in steady milliseconds.
    pub expires_steady_ms: Option<u64>,
}

/// Messages with the same priority at nearby positions in a queue. The fields don't depend on the order of the
/// messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageRun {
    /// The queue that holds the messages.
    pub queue: QueueId,
    /// The messages' positions. Never empty.
    pub positions: Bitmap,
    /// Lower bound for the first record's sequence number. The bound increases by one with each position.
    pub sequence: u64,
    /// How far each record's sequence number may exceed its lower bound, as in a [`LoadRequest`](crate::LoadRequest).
    pub slack: u32,
    /// Total length of the records, in bytes.
    pub len: u32,
    /// Total length of the contents, in bytes.
    pub content_len: u32,
    /// The priority shared by all of the messages.
    pub priority: u8,
    /// The [publisher](MessageMeta::tenant) of all of the messages, or 0 if there are several.
    pub tenant: u32,
    /// The latest expiry in steady milliseconds, or `None` if any message never expires.
    pub expires_steady_ms: Option<u64>,
}

impl MessageRun {
    /// Creates a run containing one message.
    #[must_use]
    pub fn of(stored: &StoredMessageView<'_>, meta: MessageMeta) -> Self {
        let StoredMessageView { queue, position, sequence, len, .. } = *stored;
        let MessageMeta { priority, tenant, expires_steady_ms, .. } = meta;
        let content_len = u32::try_from(stored.content.len()).unwrap_or(u32::MAX);
        let positions = Bitmap::run(position, 1);
        Self { queue, positions, sequence, slack: 0, len, content_len, priority, tenant, expires_steady_ms }
    }

    /// Returns the lower bound for the sequence number of the record at `position`.
    #[must_use]
    pub const fn sequence_at(&self, position: u64) -> u64 {
        self.sequence + (position - self.positions.first())
    }

    /// Returns the messages at a non-empty subset of the positions. Their sizes are estimated from the mean.
    #[must_use]
    pub fn part(&self, positions: Bitmap) -> Self {
        let share = |sum: u32| scaled(sum.into(), positions.len(), self.positions.len()) as u32;
        let sequence = self.sequence_at(positions.first());
        Self { sequence, len: share(self.len), content_len: share(self.content_len), positions, ..*self }
    }

    /// Adds the message from a [single-message run](Self::of). Returns `None` and changes nothing if the message is too
    /// far away or the run would get too large.
    pub(crate) fn add(&mut self, single: &Self) -> Option<()> {
        let position = single.positions.first();
        let fits = self.positions.len() < RUN_MESSAGES_MAX && self.positions.is_near(&single.positions);
        if !fits || self.positions.contains(position) {
            return None;
        }
        let first = position.min(self.positions.first());
        let own = self.sequence.checked_sub(self.positions.first() - first)?;
        let other = single.sequence.checked_sub(position - first)?;
        let slack = (own + u64::from(self.slack)).max(other) - own.min(other);
        let slack = u32::try_from(slack).ok().filter(|slack| *slack <= RUN_SLACK_MAX)?;
        let len = self.len.checked_add(single.len)?;
        self.content_len =
            self.content_len.checked_add(single.content_len).filter(|len| *len <= RUN_CONTENT_BYTES_MAX)?;
        self.positions.add(&single.positions);
        self.sequence = own.min(other);
        self.slack = slack;
        self.len = len;
        self.tenant = if self.tenant == single.tenant { self.tenant } else { 0 };
        self.expires_steady_ms = latest(self.expires_steady_ms, single.expires_steady_ms);
        Some(())
    }
}

/// Returns the later of two expiry times, where `None` means never.
pub(crate) fn latest(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    Some(a?.max(b?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn run_bounds_messages_added_in_any_order(
            positions in prop::sample::subsequence(Vec::from_iter(0..600_u64), 1..60).prop_shuffle(),
            steps in prop::collection::vec((1..300_000_u64, 1..3_u32, prop::option::of(0..70_000_u64)), 60),
        ) {
            let mut runs: Vec<MessageRun> = Vec::new();
            let mut singles = Vec::new();
            let mut sequence = 0;
            for (position, (distance, tenant, expires_steady_ms)) in positions.into_iter().zip(steps) {
                sequence += distance;
                let queue = QueueId(1);
                let stored = StoredMessageView {
                    queue, position, sequence, len: 9, expires_steady_ms, user: &[], note: &[], content: &[],
                };
                let meta = MessageMeta { tenant, expires_steady_ms, ..MessageMeta::default() };
                let single = MessageRun::of(&stored, meta);
                if runs.last_mut().and_then(|run| run.add(&single)).is_none() {
                    runs.push(single.clone());
                }
                singles.push(single);
            }
            prop_assert_eq!(runs.iter().map(|run| run.positions.len()).sum::<u64>(), singles.len() as u64);
            for single in singles {
                let run = runs.iter().find(|run| run.positions.contains(single.positions.first())).expect("its run");
                let part = run.part(single.positions);
                prop_assert!((part.sequence..=part.sequence + u64::from(part.slack)).contains(&single.sequence));
                prop_assert!([0, single.tenant].contains(&part.tenant));
                prop_assert_eq!(latest(part.expires_steady_ms, single.expires_steady_ms), part.expires_steady_ms);
            }
        }
    }
}
