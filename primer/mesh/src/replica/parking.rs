//! Places for the new messages that arrive during a catch-up, and have to wait for older ones.
//!
//! The host keeps these messages behind its queue, in the order of their places. Places never change, because they are
//! in the host's store. There are two areas:
//!
//! ```text
//! queue ... room for fetched messages ... parked ... much more room ... deferred
//! ```
//!
//! A message is *deferred* if its sender has a backlog for this node, and *parked* otherwise. If a cut interrupts the
//! fetch of that backlog, the parked messages can go on, while the deferred ones still wait for their predecessors.

use std::{collections::BTreeMap, ops::Range};

use super::dots::{Dot, DotSet};
use crate::limits::{DEFERRAL_DISTANCE, PARKING_DISTANCE, PARKING_GAP_MAX};

/// One area of places.
#[derive(Debug, Default)]
pub(super) struct Parking {
    /// Messages in the area.
    dots: DotSet,
    /// First place that no message has taken or kept free.
    next: u64,
    /// Free places for the missing messages before a message: last number and first place, by first dot.
    free: BTreeMap<Dot, (u64, u64)>,
}

impl Parking {
    /// Creates an empty area that begins at a place.
    pub(super) fn at(first: u64) -> Self {
        Self { next: first, ..Self::default() }
    }

    /// Returns the place of a message; `None` for a message that goes before all in the area. `before` is the highest
    /// lower number of the actor that the replica has seen. `is_new` is false for a fetched message.
    pub(super) fn park(&mut self, dot: Dot, before: u64, is_new: bool) -> Option<u64> {
        let missing = (dot.number - before).saturating_sub(1);
        let is_behind = self.dots.run_up_to(dot).is_some();
        let free = self
            .free
            .range(dot.with(0)..=dot)
            .next_back()
            .filter(|(_, (last, _))| dot.number <= *last && !self.dots.contains(dot));
        let free = free.map(|(first, (_, place))| place + (dot.number - first.number));
        let fits = free.is_some() || self.last_of(dot).is_none();
        if !(is_behind || fits && (is_new || missing > 0)) {
            return None;
        }
        self.dots.insert(dot);
        if free.is_some() {
            return free;
        }
        if (1..=PARKING_GAP_MAX).contains(&missing) && self.has_room() {
            self.free.insert(dot.with(before + 1), (dot.number - 1, self.next));
            self.next += missing;
        }
        self.next += 1;
        Some(self.next - 1)
    }

    /// Empties the area of the parked messages, and begins it again further on. Returns the places in between, which
    /// the queue may use; `None`, without a change, if the area would come near the deferred messages.
    pub(super) fn release(&mut self) -> Option<Range<u64>> {
        if !self.has_room() {
            return None;
        }
        let room = self.next..self.next + PARKING_DISTANCE;
        *self = Self::at(room.end);
        Some(room)
    }

    pub(super) const fn dots(&self) -> &DotSet {
        &self.dots
    }

    /// Returns the highest number in the area that has the actor of `dot`.
    pub(super) fn last_of(&self, dot: Dot) -> Option<u64> {
        self.dots.run_up_to(dot.with(u64::MAX)).map(|(_, last)| last)
    }

    /// Returns true while places may be left free. The second half of an area is only for messages, which never
    /// fill it.
    const fn has_room(&self) -> bool {
        self.next % DEFERRAL_DISTANCE < DEFERRAL_DISTANCE / 2
    }
}
