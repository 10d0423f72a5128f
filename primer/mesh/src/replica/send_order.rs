//! Order in which a replica sends its messages to the client.
//!
//! Faults can leave the messages in the host's queue in any order. The order is therefore decided at the last moment,
//! and from the dots, which outlive every restart: a message goes after all earlier messages of its actor. Among the
//! messages that may go, the lowest position goes first.
//!
//! Dots say nothing about a publisher that has changed its node. For its sake, a catch-up *parks* new messages: they
//! get positions behind a reserve for the fetched ones, and wait until the catch-up has ended. Spare copies wait as
//! well: only a holder knows their places among the messages of other nodes, so they are fetched with those.

use std::{collections::BTreeMap, ops::Range};

use super::dots::{Dot, DotSet};
use crate::limits::PARKING_DISTANCE;

/// Messages that the client has not got yet.
#[derive(Debug, Default)]
pub(super) struct SendOrder {
    unsent: DotSet,
    /// Position up to which the queue has been searched for a message that may go.
    cursor: u64,
    /// Unsent messages below the cursor, with their positions.
    held_back: BTreeMap<Dot, u64>,
    /// Free positions before the parked messages.
    reserve: Option<Range<u64>>,
    /// Unsent [spare copies](super::Supply::Spare) that no catch-up has dealt with.
    spares: DotSet,
    /// True if the host's store says that there are spare copies.
    has_stored_spares: bool,
    /// True if the last search has found only messages that have to wait.
    is_blocked: bool,
    /// True if something has changed since the last search.
    has_changed: bool,
}

impl SendOrder {
    /// Creates an order without messages, whose search goes on at a position.
    pub(super) fn at(cursor: u64) -> Self {
        Self { cursor, ..Self::default() }
    }

    /// Returns the position from which [`at`](Self::at) makes this order again; `None` if there is more to it.
    pub(super) fn cursor_if_empty(&self) -> Option<u64> {
        let has_messages = !self.unsent.is_empty() || !self.held_back.is_empty() || self.has_spares();
        (!has_messages && self.reserve.is_none() && !self.has_stored_spares).then_some(self.cursor)
    }

    /// Returns the position for a new message during a catch-up. `end` is the end of the queue.
    pub(super) fn park(&mut self, end: u64) -> u64 {
        self.reserve.get_or_insert(end..end + PARKING_DISTANCE).end.max(end)
    }

    /// Returns the position for a fetched message: before the parked ones, if there is room.
    pub(super) fn place_fetched(&mut self, end: u64) -> u64 {
        self.reserve.as_mut().and_then(Iterator::next).unwrap_or(end)
    }

    /// Lets the parked messages go.
    pub(super) fn end_parking(&mut self) {
        self.reserve = None;
        self.spares = DotSet::default();
        self.has_changed = true;
    }

    /// Returns the position for a spare copy.
    pub(super) fn place_spare(&mut self, dot: Dot, end: u64) -> u64 {
        self.spares.insert(dot);
        self.place_fetched(end)
    }

    /// Ends the wait of a spare copy for its fetched twin. Returns false if the message is no such copy.
    pub(super) fn take_spare(&mut self, dot: Dot) -> bool {
        let is_spare = self.spares.contains(dot);
        self.spares.remove(dot);
        self.has_changed |= is_spare;
        is_spare
    }

    pub(super) fn has_spares(&self) -> bool {
        !self.spares.is_empty()
    }

    /// Returns the spare copies if the first one has come, or the last one has gone, since the last call.
    pub(super) fn take_unstored_spares(&mut self) -> Option<&DotSet> {
        let has_spares = self.has_spares();
        let has_changed = std::mem::replace(&mut self.has_stored_spares, has_spares) != has_spares;
        has_changed.then_some(&self.spares)
    }

    /// Makes spare copies of the unsent messages that the node of `first` has numbered from that one on.
    pub(super) fn restore_spares(&mut self, first: Dot) {
        self.has_stored_spares = true;
        for (start, last) in self.unsent.runs() {
            if start.is_of_same_node(first) && start.actor >= first.actor {
                self.spares.insert_run(start.max(first), last);
            }
        }
    }

    /// Returns the messages among `seen` that a catch-up need not fetch.
    pub(super) fn without_spares(&self, seen: &DotSet) -> DotSet {
        seen.without(&self.spares)
    }

    /// Records that a gap may have to be judged anew.
    pub(super) const fn handle_change(&mut self) {
        self.has_changed = true;
    }

    /// Returns the lowest position that a fetched message may still get, if that is not the end of the queue.
    pub(super) fn first_reserved(&self) -> Option<u64> {
        self.reserve.as_ref().map(|reserve| reserve.start)
    }

    pub(super) fn insert(&mut self, position: u64, dot: Dot) {
        self.unsent.insert(dot);
        self.has_changed = true;
        if position < self.cursor {
            self.held_back.insert(dot, position);
        }
    }

    /// Records that a message is sent or gone. Returns true if it was unsent.
    pub(super) fn remove(&mut self, dot: Dot) -> bool {
        let was_unsent = self.unsent.contains(dot);
        self.unsent.remove(dot);
        self.spares.remove(dot);
        self.held_back.remove(&dot);
        self.is_blocked &= !self.held_back.is_empty();
        self.has_changed = true;
        was_unsent
    }

    /// Makes messages unsent again.
    pub(super) fn take_back(&mut self, dots: &DotSet) {
        self.unsent.add(dots);
        self.rewind();
    }

    /// Forgets the search, whose next round begins at the front of the queue.
    pub(super) fn rewind(&mut self) {
        self.cursor = 0;
        self.held_back.clear();
        self.is_blocked = false;
    }

    /// Returns the position of the next message to send.
    ///
    /// `first_from` returns the first unsent message of the queue from a position on. A message without a dot is for
    /// this node alone, and never waits. `follows_gap` says whether an earlier message of the actor is missing.
    /// Spare copies wait while the replica `is_catching_up`.
    pub(super) fn next(
        &mut self,
        is_catching_up: bool,
        first_from: impl Fn(u64) -> Option<(u64, Option<Dot>)>,
        mut follows_gap: impl FnMut(Dot) -> bool,
    ) -> Option<u64> {
        self.is_blocked = false;
        self.has_changed = false;
        let mut must_wait = |dot| is_catching_up && self.spares.contains(dot) || follows_gap(dot);
        let free = self.oldest_held_back().filter(|(dot, position)| self.has_turn(*dot, *position) && !must_wait(*dot));
        if let Some(position) = free.map(|(_, position)| position).min() {
            return Some(position);
        }
        while let Some((position, dot)) = first_from(self.cursor) {
            let Some(waiting) = dot.filter(|dot| !self.has_turn(*dot, position) || must_wait(*dot)) else {
                return Some(position);
            };
            self.held_back.insert(waiting, position);
            self.cursor = position + 1;
        }
        self.is_blocked = !self.held_back.is_empty();
        None
    }

    /// Returns true if the client could take a message, and all have to wait.
    pub(super) const fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Returns true if the client waits, and another search may find a message.
    pub(super) const fn may_unblock(&self) -> bool {
        self.is_blocked && self.has_changed
    }

    /// Returns the number of messages that have had to wait, and are still unsent.
    pub(super) fn held_back_len(&self) -> usize {
        self.held_back.len()
    }

    /// Returns true unless the message is parked, or an unsent message has to go first.
    fn has_turn(&self, dot: Dot, position: u64) -> bool {
        let is_parked = self.reserve.as_ref().is_some_and(|reserve| position >= reserve.end);
        let is_oldest =
            self.unsent.run_up_to(dot.with(dot.number.saturating_sub(1))).is_none_or(|(first, _)| first == dot);
        // A publisher that outlives a restart of its node goes on with a new actor.
        let follows_restart =
            self.oldest_held_back().any(|(other, _)| other.actor < dot.actor && other.is_of_same_node(dot));
        !is_parked && is_oldest && !follows_restart
    }

    /// Returns the oldest held-back message of each actor.
    fn oldest_held_back(&self) -> impl Iterator<Item = (Dot, u64)> {
        let of_next_actor = |(dot, _): &(&Dot, &u64)| {
            self.held_back.range(Dot { actor: dot.actor.checked_add(1)?, number: 0 }..).next()
        };
        std::iter::successors(self.held_back.first_key_value(), of_next_actor).map(|(dot, position)| (*dot, *position))
    }
}

/// Returns the order in which the messages at some ascending positions were sent: that of the positions, except that
/// the messages of each actor take their places in the order of their numbers.
#[must_use]
pub fn in_sending_order(positions: &[u64], dot_of: impl Fn(u64) -> Option<Dot>) -> Vec<u64> {
    let mut unplaced: BTreeMap<Dot, u64> = positions.iter().filter_map(|at| Some((dot_of(*at)?, *at))).collect();
    let mut oldest_of_actor = |dot: Dot| {
        let (&oldest, _) = unplaced.range(dot.with(0)..=dot.with(u64::MAX)).next()?;
        unplaced.remove(&oldest)
    };
    positions.iter().map(|at| dot_of(*at).and_then(&mut oldest_of_actor).unwrap_or(*at)).collect()
}
