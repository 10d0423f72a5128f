//! Moves: changes that take effect only if their commit succeeds.
//!
//! Moves are the last rows in a commit, and are applied to the state once the commit is durable. A snapshot taken
//! before then, or after a failure, doesn't contain them.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use super::draft::Draft;
use crate::{
    format::change::{EncodedChange, Location, Move, QueueId, RemovedPositions, StoreChange},
    state::{RowBodies, StoreState},
};

/// The moves in one commit.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// Encoded changes.
    pub(crate) bodies: Vec<Vec<u8>>,
    /// Positions that the moves remove.
    pub(crate) ended: Vec<RemovedPositions>,
}

/// An entry's queue and key.
type EntryKey = (QueueId, Box<[u8]>);

/// The moves from all drafts in a commit, before anything is written.
#[derive(Debug, Default)]
pub(crate) struct GatheredMoves {
    gone: Vec<(QueueId, u64, Location)>,
    /// Entries to set, or to remove if the value is `None`.
    entries: BTreeMap<EntryKey, Option<Box<[u8]>>>,
    dropped: Vec<QueueId>,
}

impl GatheredMoves {
    /// Collects the next draft's moves. Its changes override the moves from earlier drafts.
    pub(crate) fn take(&mut self, draft: &mut Draft) {
        if !self.entries.is_empty() {
            for change in &draft.changes {
                if let StoreChange::Put { queue, key, .. } | StoreChange::Remove { queue, key } = change {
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

    /// Releases messages that the same commit also moves away, so that they are never written. Either both steps are
    /// durable or neither is.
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

    /// Encodes the moves after the commit's other changes have been applied. Skips messages that were already removed.
    pub(crate) fn condense(self, state: &StoreState) -> Moves {
        let mut moves = Moves::default();
        let mut bodies = RowBodies::default();
        let held = self.gone.into_iter().filter(|(queue, position, _)| state.holds(*queue, *position));
        moves.ended.extend(held.map(|(queue, position, at)| RemovedPositions::one(queue, position, at)));
        moves.ended.sort_by_key(|ended| (ended.queue, ended.positions.first()));
        moves.ended.dedup_by_key(|ended| (ended.queue, ended.positions.first()));
        RemovedPositions::written(&moves.ended).for_each(|written| bodies.add(&written));
        for ((queue, key), value) in &self.entries {
            let queue = *queue;
            bodies.add(&match value {
                Some(value) => EncodedChange::Put { queue, key, value },
                None => EncodedChange::Remove { queue, key },
            });
        }
        for queue in self.dropped {
            bodies.add(&EncodedChange::Drop { queue });
            moves.ended.push(RemovedPositions::all(queue, 0..u64::MAX));
        }
        moves.bodies = bodies.all;
        moves
    }
}
