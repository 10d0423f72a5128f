//! State of the queues: the result of all committed changes. This module accesses no files.

pub(crate) mod intervals;
pub(crate) mod ledger;
pub(crate) mod packed_map;

use std::{collections::BTreeMap, ops::Range};

use self::{intervals::Intervals, packed_map::PackedMap};
use crate::{
    format::{
        change::{QueueId, Written},
        message::{beginning, split},
        record::Kind,
        varint::VarintReader,
    },
    limits::BODY_BYTES_MAX,
};

/// Maximum bytes of changes in one snapshot row. The rest of the row is for the part number.
const PICTURE_BYTES_MAX: usize = BODY_BYTES_MAX - 5;

/// State of one queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueState {
    /// Name from the definition of the queue.
    pub name: Box<[u8]>,
    /// Entries of the queue's owner.
    pub entries: PackedMap,
    /// Leased positions, with the tags of their leases.
    pub leases: BTreeMap<u64, u16>,
    floor: u64,
    gone: Intervals,
}

impl QueueState {
    /// Returns true unless the message at this position was removed. Also true for positions that were never used.
    #[must_use]
    pub fn holds(&self, position: u64) -> bool {
        position >= self.floor && !self.gone.contains(position)
    }

    /// Returns true unless all of these positions were removed.
    pub(crate) fn holds_any(&self, positions: &Range<u64>) -> bool {
        let first = positions.start.max(self.floor);
        let are_all_gone = || self.gone.overlapping(first, first).any(|(_, last)| last >= positions.end - 1);
        first < positions.end && !are_all_gone()
    }

    /// Returns the end of the positions from `first` on that are all removed, or all held without a lease. A leased
    /// position stands alone.
    #[must_use]
    pub fn alike_until(&self, first: u64) -> u64 {
        if first < self.floor {
            return self.floor;
        }
        let by_removal = match self.gone.overlapping(first, u64::MAX).next() {
            Some((begin, last)) if begin <= first => last.saturating_add(1),
            Some((begin, _)) => begin,
            None => u64::MAX,
        };
        let by_lease = self.leases.range(first..).next().map_or(u64::MAX, |(leased, _)| (first + 1).max(*leased));
        by_removal.min(by_lease)
    }

    /// Returns a position above all removed and leased ones.
    #[must_use]
    pub fn next_free(&self) -> u64 {
        let gone = self.gone.iter().last().map_or(0, |(_, last)| last + 1);
        let leased = self.leases.last_key_value().map_or(0, |(position, _)| position + 1);
        self.floor.max(gone).max(leased)
    }

    /// Returns the position below which all messages are removed.
    #[must_use]
    pub const fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the removed positions from the floor on.
    #[must_use]
    pub const fn gone(&self) -> &Intervals {
        &self.gone
    }
}

/// State of all queues.
#[derive(Debug, Clone, Default)]
pub struct StoreState {
    /// In boxes, because ascending numbers leave the nodes of the map half empty.
    queues: BTreeMap<QueueId, Box<QueueState>>,
    /// One above the highest queue number that was ever defined or dropped.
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
    /// Returns all queues with their numbers.
    pub fn queues(&self) -> impl Iterator<Item = (QueueId, &QueueState)> {
        self.queues.iter().map(|(id, queue)| (*id, &**queue))
    }

    /// Returns the queue with this number.
    #[must_use]
    pub fn queue(&self, id: QueueId) -> Option<&QueueState> {
        self.queues.get(&id).map(|queue| &**queue)
    }

    /// Returns true if the queue exists and still holds the message at this position.
    pub(crate) fn holds(&self, queue: QueueId, position: u64) -> bool {
        self.queues.get(&queue).is_some_and(|queue| queue.holds(position))
    }

    /// Returns a queue number that no change has used. The numbers of dropped queues stay reserved: the stream may
    /// still hold their messages, and no other queue may receive them.
    pub(crate) const fn next_id(&self) -> u32 {
        self.next_id
    }

    /// Applies a change. A change to a queue that does not exist has no effect.
    pub(crate) fn apply(&mut self, change: &Written<'_>) {
        if matches!(change, Written::Reset) {
            self.queues.clear();
            return;
        }
        if let Written::Define { queue, name } = change {
            self.next_id = self.next_id.max(queue.0.saturating_add(1));
            self.queues.insert(*queue, Box::new(QueueState { name: (*name).into(), ..QueueState::default() }));
            return;
        }
        if let Written::Drop { queue } = change {
            self.next_id = self.next_id.max(queue.0.saturating_add(1));
            self.queues.remove(queue);
            return;
        }
        let (Written::Put { queue: id, .. }
        | Written::Remove { queue: id, .. }
        | Written::Floor { queue: id, .. }
        | Written::Gone { queue: id, .. }
        | Written::Lease { queue: id, .. }) = change
        else {
            return;
        };
        let Some(queue) = self.queues.get_mut(id) else { return };
        match *change {
            Written::Put { key, value, .. } => queue.entries.insert(key, value),
            Written::Remove { key, .. } => {
                queue.entries.remove(key);
            }
            Written::Floor { position, .. } if position > queue.floor => {
                queue.floor = position;
                queue.gone.cut_below(position);
                queue.leases = queue.leases.split_off(&position);
            }
            Written::Gone { first, count, .. } if count > 0 => {
                let last = first.saturating_add(count - 1);
                if last >= queue.floor {
                    queue.gone.insert(first.max(queue.floor), last);
                }
                while let Some((leased, _)) = queue.leases.range(first..=last).next() {
                    let leased = *leased;
                    queue.leases.remove(&leased);
                }
            }
            Written::Lease { position, tag, .. } if queue.holds(position) => {
                queue.leases.insert(position, tag);
            }
            _ => {}
        }
    }

    /// Applies an encoded list of changes. Returns false if a change cannot be decoded. All changes before
    /// this point stay applied.
    #[must_use]
    pub(crate) fn apply_all(&mut self, body: &[u8]) -> bool {
        let mut reader = VarintReader::new(body);
        while !reader.is_empty() {
            let Some(change) = Written::decode(&mut reader) else { return false };
            self.apply(&change);
        }
        true
    }

    /// Returns the whole state as changes to an empty state, cut into parts that each fit into a row. Readers must join
    /// the parts before decoding.
    pub(crate) fn snapshot(&self) -> Vec<Vec<u8>> {
        let cut = |body: &Vec<u8>| body.chunks(PICTURE_BYTES_MAX).map(<[u8]>::to_vec).collect::<Vec<_>>();
        self.bodies(Bodies::default()).iter().flat_map(cut).collect()
    }

    /// Returns the whole state as changes that begin with a reset, for readers that already have an older state.
    pub(crate) fn restatement(&self) -> Vec<Vec<u8>> {
        let mut bodies = Bodies::default();
        bodies.add(&Written::Reset);
        self.bodies(bodies)
    }

    fn bodies(&self, mut bodies: Bodies) -> Vec<Vec<u8>> {
        for (id, queue) in self.queues() {
            bodies.add(&Written::Define { queue: id, name: &queue.name });
            if queue.floor > 0 {
                bodies.add(&Written::Floor { queue: id, position: queue.floor });
            }
            for (first, last) in queue.gone.iter() {
                bodies.add(&Written::Gone { queue: id, first, count: last - first + 1 });
            }
            for (position, tag) in &queue.leases {
                bodies.add(&Written::Lease { queue: id, position: *position, tag: *tag });
            }
            for (key, value) in queue.entries.iter() {
                bodies.add(&Written::Put { queue: id, key, value });
            }
        }
        bodies.all
    }
}

/// Encoded changes, grouped into row bodies. A body is longer than a row only if a single change is.
#[derive(Debug, Default)]
pub(crate) struct Bodies {
    pub(crate) all: Vec<Vec<u8>>,
}

impl Bodies {
    pub(crate) fn add(&mut self, change: &Written<'_>) {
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

/// Returns true if a sound row begins a record that a queue still holds. Also true for a head whose destinations go on
/// in the next row.
pub(crate) fn is_wanted(row: &[u8], state: &StoreState) -> bool {
    let Some(body) = beginning(row) else { return false };
    let mut is_held = false;
    let is_complete = split(body, |one| is_held = is_held || state.holds(one.queue, one.position)).is_some();
    is_held || (!is_complete && Kind::of(row) == Some(Kind::Head))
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
            Act::Define(q) => Written::Define { queue: QueueId(q), name: b"n" },
            Act::Drop(q) => Written::Drop { queue: QueueId(q) },
            Act::Put(q, k, v) => {
                key = [k];
                value = [v];
                Written::Put { queue: QueueId(q), key: &key, value: &value }
            }
            Act::Remove(q, k) => {
                key = [k];
                Written::Remove { queue: QueueId(q), key: &key }
            }
            Act::Floor(q, position) => Written::Floor { queue: QueueId(q), position },
            Act::Gone(q, first, count) => Written::Gone { queue: QueueId(q), first, count },
            Act::Lease(q, position, tag) => Written::Lease { queue: QueueId(q), position, tag },
        };
        state.apply(&change);
    }

    proptest! {
        #[test]
        #[ignore = "slow"]
        fn a_picture_makes_the_same_state_out_of_nothing(acts in proptest::collection::vec(act(), 0..120)) {
            let mut state = StoreState::default();
            acts.iter().for_each(|act| apply(&mut state, act));
            let mut copy = StoreState::default();
            prop_assert!(copy.apply_all(&state.snapshot().concat()));
            prop_assert_eq!(&copy, &state);
            copy.apply(&Written::Define { queue: QueueId(9), name: b"other" });
            for body in state.restatement() {
                prop_assert!(copy.apply_all(&body));
            }
            prop_assert_eq!(copy, state);
        }

        #[test]
        #[ignore = "slow"]
        fn what_is_gone_is_neither_held_nor_leased(acts in proptest::collection::vec(act(), 0..120)) {
            let mut state = StoreState::default();
            acts.iter().for_each(|act| apply(&mut state, act));
            for (_, queue) in state.queues() {
                prop_assert!(queue.leases.keys().all(|position| queue.holds(*position)));
            }
        }
    }

    #[test]
    fn a_large_picture_is_cut_into_rows() {
        let mut state = StoreState::default();
        state.apply(&Written::Define { queue: QueueId(1), name: b"n" });
        for key in 0..5_000_u32 {
            state.apply(&Written::Put { queue: QueueId(1), key: &key.to_be_bytes(), value: &[1; 100] });
        }
        state.apply(&Written::Put { queue: QueueId(1), key: b"longer than a row", value: &[1; 200_000] });
        let bodies = state.snapshot();
        assert!(bodies.len() > 5 && bodies.iter().all(|body| body.len() <= BODY_BYTES_MAX));
        let mut copy = StoreState::default();
        assert!(copy.apply_all(&bodies.concat()));
        assert_eq!(copy, state);
    }

    /// Regression: the number of a dropped queue was given to the next queue, together with the messages
    /// that remained in the stream.
    #[test]
    fn the_number_of_a_dropped_queue_is_not_used_again() {
        let mut state = StoreState::default();
        state.apply(&Written::Define { queue: QueueId(3), name: b"n" });
        state.apply(&Written::Drop { queue: QueueId(3) });
        assert_eq!(state.next_id(), 4);
    }
}
