//! Queue state: the result of applying all committed changes. This module performs no file I/O.

pub(crate) mod ledger;
pub(crate) mod packed_map;

use std::{collections::BTreeMap, ops::Range};

use primer_sets::{Bitmap, RangeSet};

use self::{
    ledger::{Ledger, Positions},
    packed_map::PackedMap,
};
use crate::{
    format::{
        change::{EncodedChange, QueueId},
        message::{beginning, split},
        record::RowKind,
        varint::VarintReader,
    },
    limits::BODY_BYTES_MAX,
};

/// Maximum bytes of changes in one snapshot row. The rest of the row holds the part number.
const SNAPSHOT_PART_BYTES_MAX: usize = BODY_BYTES_MAX - 5;

/// The state of one queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredQueueState {
    /// The name that the queue was defined with.
    pub name: Box<[u8]>,
    /// Entries set by the queue's owner.
    pub entries: PackedMap,
    /// Leased positions and their lease tags.
    pub leases: BTreeMap<u64, u16>,
    floor: u64,
    gone: RangeSet,
    /// The range of positions that had records when the newest segment was started.
    bounds: Range<u64>,
}

impl StoredQueueState {
    /// Returns true unless the message at this position was removed. Also true for positions that were never used.
    #[must_use]
    pub fn holds(&self, position: u64) -> bool {
        position >= self.floor && !self.gone.contains(position)
    }

    /// Returns false if every position within the bitmap's bounds was removed.
    pub(crate) fn holds_any(&self, positions: &Bitmap) -> bool {
        let first = positions.first().max(self.floor);
        let are_all_gone = || self.gone.within(first, positions.last()).next() == Some((first, positions.last()));
        first < positions.end() && !are_all_gone()
    }

    /// Returns the positions in a [`MessageRun`](crate::MessageRun) that were not removed.
    #[must_use]
    pub fn live_positions(&self, positions: &Bitmap) -> Bitmap {
        let mut held = positions.slice(self.floor..u64::MAX);
        held.subtract(&self.gone.intersection(&held));
        held
    }

    /// Returns a position above all removed and leased ones.
    #[must_use]
    pub fn next_free(&self) -> u64 {
        let gone = self.gone.run_up_to(u64::MAX).map_or(0, |(_, last)| last + 1);
        let leased = self.leases.last_key_value().map_or(0, |(position, _)| position + 1);
        self.floor.max(gone).max(leased)
    }

    /// Returns the position below which all messages have been removed.
    #[must_use]
    pub const fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the removed positions at or above the floor.
    #[must_use]
    pub const fn gone(&self) -> &RangeSet {
        &self.gone
    }
}

/// The state of all queues.
#[derive(Debug, Clone, Default)]
pub struct StoreState {
    /// Boxed, because inserting ascending IDs leaves the map's nodes half empty.
    queues: BTreeMap<QueueId, Box<StoredQueueState>>,
    /// One more than the highest queue ID ever defined or dropped.
    next_id: u32,
}

/// Compares only the queues.
impl PartialEq for StoreState {
    fn eq(&self, other: &Self) -> bool {
        self.queues == other.queues
    }
}

impl Eq for StoreState {}

impl StoreState {
    /// Returns all queues with their IDs.
    pub fn queues(&self) -> impl Iterator<Item = (QueueId, &StoredQueueState)> {
        self.queues.iter().map(|(id, queue)| (*id, &**queue))
    }

    /// Returns the queue with this ID.
    #[must_use]
    pub fn queue(&self, id: QueueId) -> Option<&StoredQueueState> {
        self.queues.get(&id).map(|queue| &**queue)
    }

    /// Returns true if the queue exists and still holds the message at this position.
    pub(crate) fn holds(&self, queue: QueueId, position: u64) -> bool {
        self.queues.get(&queue).is_some_and(|queue| queue.holds(position))
    }

    /// Returns a queue ID that no change has used. Dropped queues' IDs stay reserved, because the stream may still
    /// contain their messages, which must not end up in another queue.
    pub(crate) const fn next_id(&self) -> u32 {
        self.next_id
    }

    /// Applies a change. Changes to nonexistent queues have no effect.
    pub(crate) fn apply(&mut self, change: &EncodedChange<'_>) {
        if matches!(change, EncodedChange::Reset) {
            self.queues.clear();
            return;
        }
        if let EncodedChange::Define { queue, name } = change {
            self.next_id = self.next_id.max(queue.0.saturating_add(1));
            self.queues
                .insert(*queue, Box::new(StoredQueueState { name: (*name).into(), ..StoredQueueState::default() }));
            return;
        }
        if let EncodedChange::Drop { queue } = change {
            self.next_id = self.next_id.max(queue.0.saturating_add(1));
            self.queues.remove(queue);
            return;
        }
        let (EncodedChange::Put { queue: id, .. }
        | EncodedChange::Remove { queue: id, .. }
        | EncodedChange::Floor { queue: id, .. }
        | EncodedChange::Gone { queue: id, .. }
        | EncodedChange::Bounds { queue: id, .. }
        | EncodedChange::Lease { queue: id, .. }) = change
        else {
            return;
        };
        let Some(queue) = self.queues.get_mut(id) else { return };
        match *change {
            EncodedChange::Put { key, value, .. } => queue.entries.insert(key, value),
            EncodedChange::Remove { key, .. } => {
                queue.entries.remove(key);
            }
            EncodedChange::Floor { position, .. } if position > queue.floor => {
                queue.floor = position;
                queue.gone.remove(0, position - 1);
                queue.leases = queue.leases.split_off(&position);
            }
            EncodedChange::Gone { ref positions, .. } => {
                for (first, last) in positions.runs() {
                    queue.gone.insert(first.max(queue.floor), last);
                    while let Some((&leased, _)) = queue.leases.range(first..=last).next() {
                        queue.leases.remove(&leased);
                    }
                }
            }
            EncodedChange::Bounds { ref positions, .. } => queue.bounds = positions.clone(),
            EncodedChange::Lease { position, tag, .. } if queue.holds(position) => {
                queue.leases.insert(position, tag);
            }
            _ => {}
        }
    }

    /// Records the range of positions in which each queue has records, so that the next snapshot can show what a lost
    /// file contained.
    pub(crate) fn record_bounds(&mut self, ledger: &Ledger) {
        self.queues.iter_mut().for_each(|(id, queue)| queue.bounds = ledger.bounds(*id).unwrap_or_default());
    }

    /// Returns the held positions that have no record, even though the queue has or had records on both sides of them.
    pub(crate) fn lost(&self, ledger: &Ledger) -> Positions {
        let lost_of = |(id, queue): (QueueId, &StoredQueueState)| {
            let noted = Some(queue.bounds.clone()).filter(|bounds| !bounds.is_empty());
            let all =
                noted.into_iter().chain(ledger.bounds(id)).reduce(|a, b| a.start.min(b.start)..a.end.max(b.end))?;
            let mut lost = RangeSet::from(all.start.max(queue.floor)..all.end);
            let found = ledger.extents_from(id, 0).flat_map(|extent| extent.positions.runs());
            found.chain(queue.gone.iter()).for_each(|(first, last)| lost.remove(first, last));
            (!lost.is_empty()).then_some((id, lost))
        };
        self.queues().filter_map(lost_of).collect()
    }

    /// Applies an encoded list of changes. Returns false if one can't be decoded, in which case the earlier ones remain
    /// applied.
    #[must_use]
    pub(crate) fn apply_all(&mut self, body: &[u8]) -> bool {
        let mut reader = VarintReader::new(body);
        while !reader.is_empty() {
            let Some(change) = EncodedChange::decode(&mut reader) else { return false };
            self.apply(&change);
        }
        true
    }

    /// Encodes the whole state as changes to an empty state, split into parts that each fit in a row. Readers must
    /// concatenate the parts before decoding.
    pub(crate) fn snapshot(&self) -> Vec<Vec<u8>> {
        let cut = |body: &Vec<u8>| body.chunks(SNAPSHOT_PART_BYTES_MAX).map(<[u8]>::to_vec).collect::<Vec<_>>();
        self.bodies(RowBodies::default()).iter().flat_map(cut).collect()
    }

    /// Encodes the whole state as changes that start with a reset, for readers that already have an older state.
    pub(crate) fn restatement(&self) -> Vec<Vec<u8>> {
        let mut bodies = RowBodies::default();
        bodies.add(&EncodedChange::Reset);
        self.bodies(bodies)
    }

    fn bodies(&self, mut bodies: RowBodies) -> Vec<Vec<u8>> {
        for (id, queue) in self.queues() {
            bodies.add(&EncodedChange::Define { queue: id, name: &queue.name });
            if queue.floor > 0 {
                bodies.add(&EncodedChange::Floor { queue: id, position: queue.floor });
            }
            if !queue.bounds.is_empty() {
                bodies.add(&EncodedChange::Bounds { queue: id, positions: queue.bounds.clone() });
            }
            for positions in queue.gone.bitmaps() {
                bodies.add(&EncodedChange::Gone { queue: id, positions });
            }
            for (position, tag) in &queue.leases {
                bodies.add(&EncodedChange::Lease { queue: id, position: *position, tag: *tag });
            }
            for (key, value) in queue.entries.iter() {
                bodies.add(&EncodedChange::Put { queue: id, key, value });
            }
        }
        bodies.all
    }
}

/// Encoded changes, grouped into row bodies. A body is only longer than a row if a single change is.
#[derive(Debug, Default)]
pub(crate) struct RowBodies {
    pub(crate) all: Vec<Vec<u8>>,
}

impl RowBodies {
    pub(crate) fn add(&mut self, change: &EncodedChange<'_>) {
        if let Some(last) = self.all.last_mut() {
            let before = last.len();
            change.encode(last);
            if last.len() <= BODY_BYTES_MAX {
                return;
            }
            let rest = last.split_off(before);
            self.all.push(rest);
            return;
        }
        let mut first = Vec::new();
        change.encode(&mut first);
        self.all.push(first);
    }
}

/// Returns true if an intact row starts a record that a queue still holds. Also true for a head whose destinations
/// continue in the next row.
pub(crate) fn is_wanted(row: &[u8], state: &StoreState) -> bool {
    let Some(body) = beginning(row) else { return false };
    let mut is_held = false;
    let is_complete =
        split(body, |destination| is_held = is_held || state.holds(destination.queue, destination.position)).is_some();
    is_held || (!is_complete && RowKind::of(row) == Some(RowKind::Head))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Act {
        Define(u32),
        Drop(u32),
        Put(u32, u8, u8),
        Remove(u32, u8),
        Floor(u32, u64),
        Gone(u32, u64, u64),
        Lease(u32, u64, u16),
    }

    fn act() -> impl Strategy<Value = Act> {
        let queue = 0..3_u32;
        prop_oneof![
            1 => queue.clone().prop_map(Act::Define),
            1 => queue.clone().prop_map(Act::Drop),
            4 => (queue.clone(), 0..5_u8, any::<u8>()).prop_map(|(q, k, v)| Act::Put(q, k, v)),
            2 => (queue.clone(), 0..5_u8).prop_map(|(q, k)| Act::Remove(q, k)),
            2 => (queue.clone(), 0..40_u64).prop_map(|(q, p)| Act::Floor(q, p)),
            8 => (queue.clone(), 0..40_u64, 1..4_u64).prop_map(|(q, p, n)| Act::Gone(q, p, n)),
            8 => (queue, 0..40_u64, any::<u16>()).prop_map(|(q, p, t)| Act::Lease(q, p, t)),
        ]
    }

    fn apply(state: &mut StoreState, act: &Act) {
        let (key, value);
        let change = match *act {
            Act::Define(q) => EncodedChange::Define { queue: QueueId(q), name: b"n" },
            Act::Drop(q) => EncodedChange::Drop { queue: QueueId(q) },
            Act::Put(q, k, v) => {
                key = [k];
                value = [v];
                EncodedChange::Put { queue: QueueId(q), key: &key, value: &value }
            }
            Act::Remove(q, k) => {
                key = [k];
                EncodedChange::Remove { queue: QueueId(q), key: &key }
            }
            Act::Floor(q, position) => EncodedChange::Floor { queue: QueueId(q), position },
            Act::Gone(q, first, count) => {
                EncodedChange::Gone { queue: QueueId(q), positions: Bitmap::run(first, count) }
            }
            Act::Lease(q, position, tag) => EncodedChange::Lease { queue: QueueId(q), position, tag },
        };
        state.apply(&change);
    }

    proptest! {
        #[test]
        #[ignore = "slow"]
        fn snapshot_and_restatement_reproduce_state(acts in proptest::collection::vec(act(), 0..120)) {
            let mut state = StoreState::default();
            acts.iter().for_each(|act| apply(&mut state, act));
            let mut copy = StoreState::default();
            prop_assert!(copy.apply_all(&state.snapshot().concat()));
            prop_assert_eq!(&copy, &state);
            copy.apply(&EncodedChange::Define { queue: QueueId(9), name: b"other" });
            for body in state.restatement() {
                prop_assert!(copy.apply_all(&body));
            }
            prop_assert_eq!(copy, state);
        }

        #[test]
        #[ignore = "slow"]
        fn removed_positions_are_never_leased(acts in proptest::collection::vec(act(), 0..120)) {
            let mut state = StoreState::default();
            acts.iter().for_each(|act| apply(&mut state, act));
            for (_, queue) in state.queues() {
                prop_assert!(queue.leases.keys().all(|position| queue.holds(*position)));
            }
        }
    }

    #[test]
    fn large_snapshot_is_split_into_rows() {
        let mut state = StoreState::default();
        state.apply(&EncodedChange::Define { queue: QueueId(1), name: b"n" });
        for key in 0..5_000_u32 {
            state.apply(&EncodedChange::Put { queue: QueueId(1), key: &key.to_be_bytes(), value: &[1; 100] });
        }
        state.apply(&EncodedChange::Put { queue: QueueId(1), key: b"longer than a row", value: &[1; 200_000] });
        let bodies = state.snapshot();
        assert!(bodies.len() > 5 && bodies.iter().all(|body| body.len() <= BODY_BYTES_MAX));
        let mut copy = StoreState::default();
        assert!(copy.apply_all(&bodies.concat()));
        assert_eq!(copy, state);
    }

    /// Regression: a dropped queue's ID was reused for the next queue, which inherited the messages left in the stream.
    #[test]
    fn dropped_queue_id_is_not_reused() {
        let mut state = StoreState::default();
        state.apply(&EncodedChange::Define { queue: QueueId(3), name: b"n" });
        state.apply(&EncodedChange::Drop { queue: QueueId(3) });
        assert_eq!(state.next_id(), 4);
    }
}
