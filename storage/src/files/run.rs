//! Runs: neighbours in a queue that a start shows together, without reading their records
//! (docs/design/storage.md#summaries).

use std::ops::Range;

use crate::{
    format::{change::QueueId, cost::scaled, message::Stored},
    limits::{RUN_CONTENT_BYTES_MAX, RUN_EXPIRY_SLACK_MS_MAX, RUN_MESSAGES_MAX, RUN_SLACK_MAX},
};

/// Function of the owner that returns the metadata of a message in the queue with the given name, or `None` if a start
/// needs the whole message. The answer for a message must never change.
pub type MetaReader = fn(&[u8], &Stored<'_>) -> Option<MessageMeta>;

/// Messages that a start shows to the owner.
#[derive(Debug, Clone, Copy)]
pub enum ScanItem<'a> {
    /// One whole message. A message with a lease is always whole.
    Message(Stored<'a>),
    /// Messages that have metadata.
    Run(Run),
}

/// All that a start needs of a message that stays on the disk, beside its place and size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MessageMeta {
    /// Priority, which is the same for all messages of a run.
    pub priority: u8,
    /// Number of the user who has published the message. 0 for nobody, and for a run of several users.
    pub tenant: u32,
    /// Writer and number of the message in a cluster. The numbers of a run count up from this one.
    pub message_id: Option<(u64, u64)>,
    /// Expiry in steady milliseconds; the latest one of a run.
    pub expires_steady_ms: Option<u64>,
}

/// Messages at consecutive positions of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    /// Queue that holds the messages.
    pub queue: QueueId,
    /// Position of the first message.
    pub position: u64,
    /// Number of messages, at least 1.
    pub count: u16,
    /// Lowest sequence number that the first record can have. That of each further record is one higher.
    pub sequence: u64,
    /// Number of further sequence numbers that each record can have, as in a [`Want`](crate::Want).
    pub slack: u16,
    /// Length of the records together, in bytes.
    pub len: u32,
    /// Length of the contents together, in bytes.
    pub content_len: u32,
    /// Metadata of the messages.
    pub meta: MessageMeta,
    /// Time from the earliest expiry to the latest.
    pub expiry_slack_ms: u16,
}

impl Run {
    /// Creates the run of one message.
    #[must_use]
    pub fn of(stored: &Stored<'_>, meta: MessageMeta) -> Self {
        let Stored { queue, position, sequence, len, .. } = *stored;
        let content_len = u32::try_from(stored.content.len()).unwrap_or(u32::MAX);
        Self { queue, position, count: 1, sequence, slack: 0, len, content_len, meta, expiry_slack_ms: 0 }
    }

    /// Returns the positions of the messages.
    #[must_use]
    pub const fn positions(&self) -> Range<u64> {
        self.position..self.position + self.count as u64
    }

    /// Returns the messages at some of the run's positions. They count with the mean size.
    ///
    /// # Panics
    /// Panics if `positions` is empty, or not within those of the run.
    #[must_use]
    pub fn part(&self, positions: Range<u64>) -> Self {
        let is_part = self.position <= positions.start && positions.end <= self.positions().end;
        assert!(is_part && !positions.is_empty(), "a part has some messages of its run");
        let skipped = positions.start - self.position;
        let count = positions.end - positions.start;
        let share = |sum: u32| scaled(sum.into(), count, self.count.into()) as u32;
        let message_id = self.meta.message_id.map(|(writer, number)| (writer, number + skipped));
        Self {
            position: positions.start,
            count: count as u16,
            sequence: self.sequence + skipped,
            len: share(self.len),
            content_len: share(self.content_len),
            meta: MessageMeta { message_id, ..self.meta },
            ..*self
        }
    }

    /// Returns the run with one more message, whose record is a later one. Returns `None` if the message does not
    /// follow the run, or if the run would be too large or too vague.
    pub(crate) fn followed_by(&self, next: &Self) -> Option<Self> {
        let count = u64::from(self.count);
        let next_id = self.meta.message_id.map(|(writer, number)| (writer, number.saturating_add(count)));
        let follows = next.position == self.positions().end && next.meta.message_id == next_id;
        if !follows || next.meta.priority != self.meta.priority {
            return None;
        }
        let at_most = |value: u64, max: u16| u16::try_from(value).ok().filter(|value| *value <= max);
        let expiry_slack_ms = match (self.meta.expires_steady_ms, next.meta.expires_steady_ms) {
            (None, None) => 0,
            (Some(own), Some(other)) => own.max(other) - other.min(own - u64::from(self.expiry_slack_ms)),
            _ => return None,
        };
        let tenant = if self.meta.tenant == next.meta.tenant { self.meta.tenant } else { 0 };
        let expires_steady_ms = self.meta.expires_steady_ms.max(next.meta.expires_steady_ms);
        Some(Self {
            count: at_most(count + 1, RUN_MESSAGES_MAX)?,
            slack: at_most(next.sequence.checked_sub(self.sequence + count)?, RUN_SLACK_MAX)?,
            len: self.len.checked_add(next.len)?,
            content_len: self.content_len.checked_add(next.content_len).filter(|len| *len <= RUN_CONTENT_BYTES_MAX)?,
            meta: MessageMeta { tenant, expires_steady_ms, ..self.meta },
            expiry_slack_ms: at_most(expiry_slack_ms, RUN_EXPIRY_SLACK_MS_MAX)?,
            ..*self
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_run_describes_each_of_its_messages(
            steps in prop::collection::vec((1..3_000_u64, 0..20_u8, 0..70_000_u64), 1..60),
        ) {
            let mut singles: Vec<Run> = Vec::new();
            let mut sequence = 0;
            for (position, (distance, shape, expiry)) in (0..).zip(steps) {
                sequence += distance;
                let queue = QueueId(1);
                let stored =
                    Stored { queue, position, sequence, len: 9, expires_steady_ms: None, note: &[], content: &[] };
                let meta = MessageMeta {
                    priority: u8::from(shape == 0),
                    tenant: 1 + u32::from(shape == 1),
                    message_id: Some((u64::from(shape == 2), position + u64::from(shape == 3))),
                    expires_steady_ms: (shape != 4).then_some(expiry),
                };
                singles.push(Run::of(&stored, meta));
            }
            let mut runs = vec![singles[0]];
            for single in &singles[1..] {
                let last = runs.pop().expect("a first run");
                runs.extend(last.followed_by(single).map_or(vec![last, *single], |longer| vec![longer]));
            }
            let parts = runs.iter().flat_map(|run| run.positions().map(|at| run.part(at..at + 1)));
            prop_assert_eq!(parts.clone().count(), singles.len());
            for (part, Run { sequence, meta, .. }) in parts.zip(singles) {
                prop_assert!((part.sequence..=part.sequence + u64::from(part.slack)).contains(&sequence));
                prop_assert_eq!((part.meta.priority, part.meta.message_id), (meta.priority, meta.message_id));
                prop_assert!([0, meta.tenant].contains(&part.meta.tenant));
                let earliest = part.meta.expires_steady_ms.map(|latest| latest - u64::from(part.expiry_slack_ms));
                prop_assert!((earliest..=part.meta.expires_steady_ms).contains(&meta.expires_steady_ms));
            }
        }
    }
}
