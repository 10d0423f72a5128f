//! Moves: changes that take effect only if their commit succeeds.
//!
//! Moves are the last rows of a commit, and the state applies them after the commit is durable. A snapshot made
//! earlier, or after a failure, does not contain them.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use super::draft::Draft;
use crate::{
    format::change::{Change, Ended, Location, Move, QueueId, Written},
    state::{Bodies, StoreState},
};

/// Moves of one commit.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// Encoded changes.
    pub(crate) bodies: Vec<Vec<u8>>,
    /// Positions that the moves remove.
    pub(crate) ended: Vec<Ended>,
}

/// Key of an entry, with its queue.
type Key = (QueueId, Box<[u8]>);

/// Moves of all drafts in a commit, before anything is written.
#[derive(Debug, Default)]
pub(crate) struct Gathered {
    gone: Vec<(QueueId, u64, Location)>,
    /// Entries to set, or to remove if the value is `None`.
    entries: BTreeMap<Key, Option<Box<[u8]>>>,
    dropped: Vec<QueueId>,
}

impl Gathered {
    /// Takes the moves of the next draft. Its changes override the moves of earlier drafts.
    pub(crate) fn take(&mut self, draft: &mut Draft) {
        if !self.entries.is_empty() {
            for change in &draft.changes {
                if let Change::Put { queue, key, .. } | Change::Remove { queue, key } = change {
                    self.entries.remove(&(*queue, key.clone()));
                }
            }
        }
        for change in draft.moves.drain(..) {
            match change {
                Move::Gone { queue, position, at } => self.gone.push((queue, position, at)),
                Move::Remove { queue, key } => {
                    self.entries.insert((queue, key), None);
                }
                Move::Put { queue, key, value } => {
                    self.entries.insert((queue, key), Some(value));
                }
                Move::Drop(queue) => self.dropped.push(queue),
            }
        }
    }

    /// Releases messages that the same commit also moves away, so that they are not written at all. Either both
    /// steps are durable or none.
    pub(crate) fn release_within(&mut self, drafts: &[Draft]) {
        let is_waiting = |at: &Location| matches!(at, Location::With(ticket) if ticket.written().is_none());
        if !self.gone.iter().any(|(_, _, at)| is_waiting(at)) {
            return;
        }
        let tickets = drafts.iter().flat_map(|draft| &draft.entries).map(|entry| Arc::as_ptr(&entry.ticket));
        let within: HashSet<_> = tickets.collect();
        for (_, _, at) in &mut self.gone {
            if let Location::With(ticket) = at
                && within.contains(&Arc::as_ptr(ticket))
                && ticket.release_unwritten()
            {
                *at = Location::Nowhere;
            }
        }
    }

    /// Encodes the moves, after all other changes of the commit were applied. Leaves out messages already removed.
    pub(crate) fn condense(self, state: &StoreState) -> Moves {
        let mut moves = Moves::default();
        let mut bodies = Bodies::default();
        let held = self.gone.into_iter().filter(|(queue, position, _)| state.holds(*queue, *position));
        moves.ended.extend(held.map(|(queue, position, at)| Ended::one(queue, position, at)));
        moves.ended.sort_by_key(|ended| (ended.queue, ended.positions.first()));
        moves.ended.dedup_by_key(|ended| (ended.queue, ended.positions.first()));
        Ended::written(&moves.ended).for_each(|written| bodies.add(&written));
        for ((queue, key), value) in &self.entries {
            let queue = *queue;
            bodies.add(&match value {
                Some(value) => Written::Put { queue, key, value },
                None => Written::Remove { queue, key },
            });
        }
        for queue in self.dropped {
            bodies.add(&Written::Drop { queue });
            moves.ended.push(Ended::all(queue, 0..u64::MAX));
        }
        moves.bodies = bodies.all;
        moves
    }
}
