//! The in-memory representation of stored messages: one [`StoredSpan`] covers many neighboring messages
//! (docs/design/storage.md#long-backlogs).
//!
//! A span keeps totals and bounds that are independent of message order. A single message's [`Stub`] is derived from
//! these, so it carries the mean size and the latest deadline. The exact values are in the store's record.

use primer_sets::Bitmap;

use super::Position;
use crate::limits::{INEXACT_SPAN_PART, SPAN_BYTES_MAX, SPAN_SLACK_MAX};

/// A reference to a message in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stub {
    /// Position in the queue.
    pub position: Position,
    /// Lower bound on the message's location in the store, in the store's own numbering.
    pub reference: u64,
    /// How far past `reference` the message may be located.
    pub slack: u32,
    /// Length in the store, in bytes.
    pub len: u32,
    /// Bytes charged for the message.
    pub cost: u32,
    /// Upper bound on the message's expiry time, in milliseconds on the node's clock.
    pub expires_at_ms: u64,
}

/// Stored messages at nearby positions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredSpan {
    /// The messages' positions. Never empty, and no wider than [`Bitmap::WIDTH_MAX`].
    pub positions: Bitmap,
    /// Lower bound on the first message's location in the store. The bound increases by one with each position.
    pub reference: u64,
    /// How far past its lower bound each message may be located.
    pub slack: u32,
    /// Total length in the store, in bytes.
    pub len: u32,
    /// Total bytes charged for the messages.
    pub cost: u32,
    /// Latest expiry time of any message, in milliseconds on the node's clock.
    pub expires_at_ms: u64,
}

impl Stub {
    /// Creates a stub for a message whose exact reference and stored length are known.
    #[must_use]
    pub const fn exact(position: Position, (reference, len): (u64, u32), cost: u32, expires_at_ms: u64) -> Self {
        Self { position, reference, slack: 0, len, cost, expires_at_ms }
    }
}

impl From<Stub> for StoredSpan {
    fn from(Stub { position, reference, slack, len, cost, expires_at_ms }: Stub) -> Self {
        Self { positions: Bitmap::run(position.0, 1), reference, slack, len, cost, expires_at_ms }
    }
}

impl StoredSpan {
    /// Returns the stub for one of the span's positions. The sizes of all stubs add up to the span's totals.
    #[must_use]
    pub fn stub(&self, position: u64) -> Stub {
        let (rank, count) = (self.positions.rank(position), self.positions.len());
        let share = |sum: u32| (u64::from(sum) * (rank + 1) / count - u64::from(sum) * rank / count) as u32;
        Stub {
            position: Position(position),
            reference: self.reference + (position - self.positions.first()),
            slack: self.slack,
            len: share(self.len),
            cost: share(self.cost),
            expires_at_ms: self.expires_at_ms,
        }
    }

    /// Returns the messages at or after a position.
    pub(crate) fn stubs_from(self, from: u64) -> impl Iterator<Item = Stub> {
        let mut next = from;
        std::iter::from_fn(move || {
            let position = self.positions.first_from(next)?;
            next = position + 1;
            Some(self.stub(position))
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.positions.len() as usize
    }

    /// Splits the span into the messages at `positions` and the rest. Their sizes add up to the span's totals.
    pub(crate) fn partition(&self, positions: &Bitmap) -> (Option<Self>, Option<Self>) {
        let selected = self.positions.intersection(positions);
        let mut rest = self.positions.clone();
        rest.subtract(&selected);
        let share = |sum: u32| (u64::from(sum) * selected.len() / self.positions.len()) as u32;
        let (len, cost) = (share(self.len), share(self.cost));
        let part = |positions: Bitmap, len: u32, cost: u32| {
            let reference = self.reference + (positions.first_from(0)? - self.positions.first());
            Some(Self { positions, reference, len, cost, ..*self })
        };
        (part(selected, len, cost), part(rest, self.len - len, self.cost - cost))
    }

    /// Splits the span into the messages before `position` and the rest.
    pub(crate) fn split_at(&self, position: u64) -> (Option<Self>, Option<Self>) {
        self.partition(&(0..position).into())
    }

    /// Appends a later span, unless the result would be too large or too imprecise for a backlog of `backlog_len`
    /// messages. Returns true on success.
    pub(crate) fn join(&mut self, next: &Self, backlog_len: usize) -> bool {
        self.try_join(next, backlog_len).is_some()
    }

    fn try_join(&mut self, next: &Self, backlog_len: usize) -> Option<()> {
        let (count, next_count) = (self.positions.len(), next.positions.len());
        let has_same_cost = u64::from(self.cost) * next_count == u64::from(next.cost) * count;
        let is_exact = has_same_cost && self.expires_at_ms == next.expires_at_ms;
        let is_near = next.positions.last() - self.positions.first() < Bitmap::WIDTH_MAX;
        if !is_near || (!is_exact && count + next_count > (backlog_len / INEXACT_SPAN_PART) as u64) {
            return None;
        }
        // Extrapolate the next span's reference back to this span's first position.
        let next_reference = next.reference.checked_sub(next.positions.first() - self.positions.first())?;
        let reference = self.reference.min(next_reference);
        let highest = (self.reference + u64::from(self.slack)).max(next_reference + u64::from(next.slack));
        let slack = u32::try_from(highest - reference).ok().filter(|slack| *slack <= SPAN_SLACK_MAX)?;
        let len = self.len.checked_add(next.len)?;
        self.cost = self.cost.checked_add(next.cost).filter(|cost| *cost <= SPAN_BYTES_MAX)?;
        self.positions.add(&next.positions);
        self.reference = reference;
        self.slack = slack;
        self.len = len;
        self.expires_at_ms = self.expires_at_ms.max(next.expires_at_ms);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn span_bounds_each_message_and_keeps_total_cost(
            messages in prop::collection::vec((1..300_u64, 0..3_000_000_u64, 1..900_u32, 0..90_000_u64), 1..40),
            cut in 0..6_000_u64,
        ) {
            let mut position = 0;
            let exact: Vec<Stub> = messages.into_iter().map(|(step, reference, cost, expires_at_ms)| {
                position += step;
                Stub::exact(Position(position), (reference, cost), cost, expires_at_ms)
            }).collect();
            let mut spans: Vec<StoredSpan> = Vec::new();
            for stub in &exact {
                if !spans.last_mut().is_some_and(|last| last.join(&StoredSpan::from(*stub), usize::MAX)) {
                    spans.push(StoredSpan::from(*stub));
                }
            }
            let parts = spans.iter().flat_map(|span| <[_; 2]>::from(span.split_at(cut))).flatten();
            let derived: Vec<Stub> = parts.flat_map(|span| span.stubs_from(0)).collect();
            let cost = |stubs: &[Stub]| stubs.iter().map(|stub| stub.cost).sum::<u32>();
            prop_assert_eq!((derived.len(), cost(&derived)), (exact.len(), cost(&exact)));
            for (derived, exact) in derived.iter().zip(&exact) {
                prop_assert_eq!(derived.position, exact.position);
                prop_assert!((derived.reference..=derived.reference + u64::from(derived.slack)).contains(&exact.reference));
                prop_assert!(derived.expires_at_ms >= exact.expires_at_ms);
            }
        }
    }

    #[test]
    fn short_backlog_keeps_exact_deadlines() {
        let stub = |position, expires_at_ms| {
            StoredSpan::from(Stub::exact(Position(position), (position, 5), 5, expires_at_ms))
        };
        assert!(!stub(0, 8_000).join(&stub(1, 9_000), 2 * INEXACT_SPAN_PART - 1));
        assert!(stub(0, 8_000).join(&stub(1, 9_000), 2 * INEXACT_SPAN_PART));
        assert!(stub(0, 9_000).join(&stub(1, 9_000), 2));
    }
}
