//! Stored messages as memory knows them: one [`Span`] stands for many neighbours
//! (docs/design/storage.md#long-backlogs).
//!
//! A span keeps sums and bounds. The [`Stub`] of a single message is derived from these, so it has the mean size, and
//! a [`Tolerance`] for its place and its deadline. The record in the store has the exact values.

use std::ops::Range;

use super::Position;
use crate::{
    limits::{SPAN_BYTES_MAX, SPAN_EXPIRY_MS_MAX, SPAN_REFERENCES_MAX},
    message::hastened,
};

/// Reference to a message in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stub {
    /// Position in the queue.
    pub position: Position,
    /// Lowest place in the store that the message can have, in the store's own numbering.
    pub reference: u64,
    /// Length in the store, in bytes.
    pub len: u32,
    /// Bytes that the message is charged with.
    pub cost: u32,
    /// Latest deadline that the message can have, in the node's milliseconds.
    pub expires_at_ms: u64,
    /// Distance of the true values from these bounds.
    pub tolerance: Tolerance,
}

/// Greatest distance between the bounds in a [`Stub`] and the true values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tolerance {
    /// Number of places behind [`Stub::reference`].
    pub references: u16,
    /// Time before [`Stub::expires_at_ms`].
    pub expiry_ms: u16,
}

/// Messages that may be joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergeKey {
    /// Those with equal costs and deadlines. All statistics of the queue stay exact.
    Equal,
    /// Those with any costs and with near deadlines.
    Similar,
}

/// Stored messages with consecutive positions.
///
/// Invariant: the message with the index `i` has at least the reference `all.reference + i`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// First position, sums of the sizes, and bounds for all messages.
    pub all: Stub,
    /// Number of messages, at least 1.
    pub count: u16,
}

impl Tolerance {
    /// Tolerance of exact values.
    pub const NONE: Self = Self { references: 0, expiry_ms: 0 };
}

impl Stub {
    /// Creates the stub of a message whose reference and length in the store are known.
    #[must_use]
    pub const fn exact(position: Position, (reference, len): (u64, u32), cost: u32, expires_at_ms: u64) -> Self {
        Self { position, reference, len, cost, expires_at_ms, tolerance: Tolerance::NONE }
    }

    /// Returns the deadline of the message, given the one in its record. The stub's bounds come first, because they
    /// follow corrections of the clock.
    #[must_use]
    pub fn deadline_ms(&self, recorded_ms: u64) -> u64 {
        recorded_ms.clamp(self.earliest_expiry_ms(), self.expires_at_ms)
    }

    const fn earliest_expiry_ms(&self) -> u64 {
        self.expires_at_ms.saturating_sub(self.tolerance.expiry_ms as u64)
    }
}

impl MergeKey {
    /// Returns the merge key for a queue of so many messages.
    pub(crate) const fn for_len(len: usize) -> Self {
        if len > crate::limits::EXACT_MESSAGES_MAX { Self::Similar } else { Self::Equal }
    }
}

impl From<Stub> for Span {
    fn from(stub: Stub) -> Self {
        Self { all: stub, count: 1 }
    }
}

impl Span {
    /// Appends the next messages, unless the result would be too large or too vague. Returns true on success.
    pub(crate) fn join(&mut self, next: &Self, merge_key: MergeKey) -> bool {
        self.joined(next, merge_key).map(|both| *self = both).is_some()
    }

    /// Brings the deadlines nearer.
    pub(crate) const fn hasten_expiry(&mut self, by_ms: i64) {
        self.all.expires_at_ms = hastened(self.all.expires_at_ms, by_ms);
    }

    pub(crate) const fn positions(&self) -> Range<u64> {
        self.all.position.0..self.all.position.0 + self.count as u64
    }

    /// Returns the messages at some of the span's positions. The sums of adjacent parts add up to those of the span.
    pub(crate) fn part(&self, positions: Range<u64>) -> Self {
        let own = self.positions();
        let is_part = own.start <= positions.start && positions.start < positions.end && positions.end <= own.end;
        assert!(is_part, "a part has some messages of its span");
        let from = positions.start - own.start;
        let to = positions.end - own.start;
        let share = |sum: u32| {
            let before = |index: u64| u64::from(sum) * index / u64::from(self.count);
            (before(to) - before(from)) as u32
        };
        let all = Stub {
            position: Position(positions.start),
            reference: self.all.reference + from,
            len: share(self.all.len),
            cost: share(self.all.cost),
            ..self.all
        };
        Self { all, count: (to - from) as u16 }
    }

    /// Returns the message at one of the span's positions.
    pub(crate) fn stub(&self, position: u64) -> Stub {
        self.part(position..position + 1).all
    }

    pub(crate) fn stubs(self) -> impl Iterator<Item = Stub> {
        self.positions().map(move |position| self.stub(position))
    }

    /// Returns the positions of the messages that may be stored before `reference`.
    pub(crate) fn stored_before(&self, reference: u64) -> Range<u64> {
        let first = self.all.position.0;
        first..first + reference.saturating_sub(self.all.reference).min(self.count.into())
    }

    /// Calls `show` with the probable reference and the length of each message, until it returns false.
    pub(crate) fn show_each(&self, show: &mut impl FnMut(u64, u32) -> bool) {
        let spread = |index: u64| u64::from(self.all.tolerance.references) * index / u64::from(self.count.max(2) - 1);
        (0..).zip(self.stubs()).all(|(index, stub)| show(stub.reference + spread(index), stub.len));
    }

    fn joined(&self, next: &Self, merge_key: MergeKey) -> Option<Self> {
        let [own, other] = [self.all, next.all];
        let has_same_cost =
            u64::from(own.cost) * u64::from(next.count) == u64::from(other.cost) * u64::from(self.count);
        let is_equal = has_same_cost && own.expires_at_ms == other.expires_at_ms;
        if self.positions().end != other.position.0 || (merge_key == MergeKey::Equal && !is_equal) {
            return None;
        }
        // Reference that the first message would have if the next ones reached back to it.
        let other_reference = other.reference.checked_sub(self.count.into())?;
        let reference = own.reference.min(other_reference);
        let own_last = own.reference + u64::from(own.tolerance.references);
        let other_last = other_reference + u64::from(other.tolerance.references);
        let expires_at_ms = own.expires_at_ms.max(other.expires_at_ms);
        let earliest_ms = own.earliest_expiry_ms().min(other.earliest_expiry_ms());
        let at_most = |value: u64, max: u16| u16::try_from(value).ok().filter(|value| *value <= max);
        let tolerance = Tolerance {
            references: at_most(own_last.max(other_last) - reference, SPAN_REFERENCES_MAX)?,
            expiry_ms: at_most(expires_at_ms - earliest_ms, SPAN_EXPIRY_MS_MAX)?,
        };
        let len = own.len.checked_add(other.len)?;
        let cost = own.cost.checked_add(other.cost).filter(|cost| *cost <= SPAN_BYTES_MAX)?;
        let all = Stub { position: own.position, reference, len, cost, expires_at_ms, tolerance };
        Some(Self { all, count: self.count.checked_add(next.count)? })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::message::NEVER_MS;

    fn stub(position: u64, reference: u64, cost: u32, expires_at_ms: u64) -> Stub {
        Stub::exact(Position(position), (reference, cost), cost, expires_at_ms)
    }

    proptest! {
        #[test]
        fn a_span_bounds_each_of_its_messages_and_keeps_their_sum(
            messages in prop::collection::vec((0..6_000_u64, 1..900_u32, 0..90_000_u64), 1..40),
        ) {
            let exact: Vec<Stub> =
                (0..).zip(messages).map(|(position, (at, cost, expiry))| stub(position, at, cost, expiry)).collect();
            let mut spans: Vec<Span> = Vec::new();
            for stub in &exact {
                if !spans.last_mut().is_some_and(|last| last.join(&Span::from(*stub), MergeKey::Similar)) {
                    spans.push(Span::from(*stub));
                }
            }
            let derived: Vec<Stub> = spans.into_iter().flat_map(Span::stubs).collect();
            let cost = |stubs: &[Stub]| stubs.iter().map(|stub| stub.cost).sum::<u32>();
            prop_assert_eq!((derived.len(), cost(&derived)), (exact.len(), cost(&exact)));
            for (derived, exact) in derived.iter().zip(&exact) {
                let references = derived.reference..=derived.reference + u64::from(derived.tolerance.references);
                prop_assert!(references.contains(&exact.reference));
                prop_assert_eq!(derived.deadline_ms(exact.expires_at_ms), exact.expires_at_ms);
            }
        }
    }

    #[test]
    fn a_message_that_expires_never_joins_one_that_does_not() {
        let mut span = Span::from(stub(0, 1, 5, NEVER_MS));
        assert!(!span.join(&stub(1, 2, 5, 9_000).into(), MergeKey::Similar));
        assert!(span.join(&stub(1, 2, 5, NEVER_MS).into(), MergeKey::Equal));
    }
}
