//! Prepares a commit: assigns sequence numbers, encodes changes as deltas, and updates the ledger.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    draft::{self, Draft},
    moves::{GatheredMoves, Moves},
};
use crate::{
    format::{
        change::{EncodedChange, Location, QueueId, RemovedPositions, StoreChange},
        cost::row_cost,
        message,
        record::{NumberedRow, RowKind, RowSeal},
        ticket::Ticket,
    },
    limits::BODY_BYTES_MAX,
    state::{RowBodies, StoreState, ledger::Ledger},
};

/// A message that will be written.
#[derive(Debug)]
struct PlacedMessage {
    ticket: Arc<Ticket>,
    sequence: u64,
    len: u32,
    rows: u32,
}

/// The rows of one commit.
#[derive(Debug, Default)]
pub(crate) struct PreparedCommit {
    drafts: Vec<Draft>,
    /// The rows to write for each draft, as sequence number, start and end in the draft's memory.
    places: Vec<Vec<(u64, usize, usize)>>,
    /// The rows that follow the messages: the deltas and the end of the commit.
    deltas: Vec<(u64, Vec<u8>)>,
    messages: Vec<PlacedMessage>,
    /// Positions that the changes remove.
    ended: Vec<RemovedPositions>,
    /// Tickets of removed messages that their owners have not released.
    unreleased: Vec<Arc<Ticket>>,
    moves: Moves,
    pub(crate) skipped: u64,
    /// True if a draft has [requested](Draft::sync_soon) an early sync.
    pub(crate) syncs_soon: bool,
    /// File space used by all rows, in bytes.
    pub(crate) cost: u64,
    /// The portion of `cost` used by the deltas.
    pub(crate) deltas_cost: u64,
    /// Total size of all message payloads, in bytes.
    pub(crate) payload_bytes: u64,
    /// The first sequence number. `next` is one past the last.
    pub(crate) first: u64,
    pub(crate) next: u64,
}

impl PreparedCommit {
    /// Numbers and seals the messages that still have destinations, and applies the changes to the state.
    pub(crate) fn new(mut drafts: Vec<Draft>, first: u64, seal: RowSeal, state: &mut StoreState) -> Self {
        let mut prepared = Self::empty(first);
        prepared.syncs_soon = drafts.iter().any(|draft| draft.syncs_soon && draft.is_wanted());
        let mut changes = Vec::new();
        let mut moves = GatheredMoves::default();
        drafts.iter_mut().for_each(|draft| moves.take(draft));
        moves.release_within(&drafts);
        for draft in &mut drafts {
            changes.append(&mut draft.changes);
            let places = prepared.place(draft, seal);
            prepared.places.push(places);
        }
        prepared.drafts = drafts;
        let bodies = prepared.condense(&changes, state).all;
        prepared.add_deltas(&bodies, seal);
        prepared.moves = moves.condense(state);
        prepared.add_moves(seal);
        prepared
    }

    /// Appends the changes that take effect only if the commit succeeds, after all other changes.
    pub(crate) fn add_moves(&mut self, seal: RowSeal) {
        let bodies = std::mem::take(&mut self.moves.bodies);
        self.add_deltas(&bodies, seal);
        self.moves.bodies = bodies;
    }

    /// Returns an empty commit that starts at this sequence number.
    pub(crate) fn empty(first: u64) -> Self {
        Self { first, next: first, ..Self::default() }
    }

    /// Adds encoded changes as delta rows. A body that doesn't fit in one row is split across several.
    pub(crate) fn add_deltas(&mut self, bodies: &[Vec<u8>], seal: RowSeal) {
        for body in bodies {
            let mut parts = body.chunks(BODY_BYTES_MAX).peekable();
            while let Some(part) = parts.next() {
                let kind = if parts.peek().is_some() { RowKind::More } else { RowKind::Delta };
                self.add_row(kind, part, seal);
            }
        }
    }

    /// Adds a row that is not part of a message.
    pub(crate) fn add_row(&mut self, kind: RowKind, body: &[u8], seal: RowSeal) {
        let row = seal.row(kind, self.next, body);
        self.cost += row_cost(row.len());
        if kind.is_delta() {
            self.deltas_cost += row_cost(row.len());
        }
        self.deltas.push((self.next, row));
        self.next += 1;
    }

    fn place(&mut self, draft: &mut Draft, seal: RowSeal) -> Vec<(u64, usize, usize)> {
        let mut places = Vec::with_capacity(draft.entries.len());
        let mut begin = 0;
        for entry in &draft.entries {
            let start = std::mem::replace(&mut begin, entry.end);
            if entry.ticket.take() == 0 {
                self.skipped += 1;
                continue;
            }
            let sequence = self.next;
            let mut at = start;
            for row in draft::rows(draft.memory.get_mut(start..entry.end).unwrap_or_default(), entry.rows) {
                seal.close(row, self.next);
                self.cost += row_cost(row.len());
                places.push((self.next, at, at + row.len()));
                at += row.len();
                self.next += 1;
            }
            self.payload_bytes += u64::from(entry.payload);
            let len = u32::try_from(entry.end - start).unwrap_or(u32::MAX);
            self.messages.push(PlacedMessage { ticket: Arc::clone(&entry.ticket), sequence, len, rows: entry.rows });
        }
        assert_eq!(begin, draft.memory.len(), "every byte of a draft must belong to a message");
        places
    }

    /// Reduces the changes to their net effect on each queue, applies the result to the state, and encodes it.
    fn condense(&mut self, changes: &[StoreChange], state: &mut StoreState) -> RowBodies {
        let mut bodies = RowBodies::default();
        let mut floors: BTreeMap<QueueId, u64> = BTreeMap::new();
        let mut gone: Vec<RemovedPositions> = Vec::new();
        let mut leases: BTreeMap<(QueueId, u64), u16> = BTreeMap::new();
        for change in changes {
            let written = match change {
                StoreChange::Define { queue, name } => EncodedChange::Define { queue: *queue, name },
                StoreChange::Drop(queue) => {
                    self.ended.push(RemovedPositions::all(*queue, 0..u64::MAX));
                    EncodedChange::Drop { queue: *queue }
                }
                StoreChange::Put { queue, key, value } | StoreChange::PutLater { queue, key, value } => {
                    EncodedChange::Put { queue: *queue, key, value }
                }
                StoreChange::Remove { queue, key } => EncodedChange::Remove { queue: *queue, key },
                StoreChange::Gone { queue, position, floor, at } => {
                    if let Location::With(ticket) = at {
                        self.unreleased.extend(ticket.written().is_none().then(|| Arc::clone(ticket)));
                    }
                    raise(&mut floors, *queue, *floor);
                    if position >= floor {
                        gone.push(RemovedPositions::one(*queue, *position, at.clone()));
                    }
                    continue;
                }
                StoreChange::AllGone { queue, positions, floor } => {
                    raise(&mut floors, *queue, *floor);
                    gone.push(RemovedPositions { queue: *queue, positions: positions.clone(), at: Location::Nowhere });
                    continue;
                }
                StoreChange::Lease { .. } if !change.is_wanted() => continue,
                StoreChange::Lease { queue, position, tag, .. } => {
                    leases.insert((*queue, *position), *tag);
                    continue;
                }
            };
            state.apply(&written);
            bodies.add(&written);
        }
        // Write floors first, then individual removals, then leases, so that no lease is written for a removed message.
        let mut write = |state: &mut StoreState, written: EncodedChange<'_>| {
            state.apply(&written);
            bodies.add(&written);
        };
        for (queue, position) in floors {
            if state.queue(queue).is_some_and(|known| known.floor() < position) {
                write(state, EncodedChange::Floor { queue, position });
                self.ended.push(RemovedPositions::all(queue, 0..position));
            }
        }
        gone.retain(|ended| state.queue(ended.queue).is_some_and(|queue| queue.holds_any(&ended.positions)));
        gone.sort_by_key(|ended| (ended.queue, ended.positions.first()));
        gone.dedup_by(|a, b| a.queue == b.queue && a.positions == b.positions);
        RemovedPositions::written(&gone).for_each(|written| write(state, written));
        self.ended.append(&mut gone);
        for ((queue, position), tag) in leases {
            if state.holds(queue, position) {
                write(state, EncodedChange::Lease { queue, position, tag });
            }
        }
        bodies
    }

    /// Returns true if there is nothing to write.
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.deltas.is_empty()
    }

    /// Returns the number of messages to write.
    pub(crate) fn messages(&self) -> u64 {
        self.messages.len() as u64
    }

    /// Returns the rows in sequence number order.
    pub(crate) fn rows(&self) -> impl Iterator<Item = NumberedRow<'_>> {
        assert_eq!(self.drafts.len(), self.places.len(), "every draft must have a row list");
        let messages = self.drafts.iter().zip(&self.places).flat_map(|(draft, places)| {
            places.iter().map(|(sequence, from, to)| (*sequence, draft.memory.get(*from..*to).unwrap_or_default()))
        });
        messages.chain(self.deltas.iter().map(|(sequence, row)| (*sequence, row.as_slice())))
    }

    /// Returns the rows that contain state changes.
    pub(crate) fn delta_rows(&self) -> impl Iterator<Item = &[u8]> {
        self.deltas.iter().map(|(_, row)| row.as_slice()).filter(|row| RowKind::of(row).is_some_and(RowKind::is_delta))
    }

    /// Completes a commit that was written to the segment `active` or to the journal, by updating the tickets, ledger
    /// and state.
    pub(crate) fn finish(&self, active: u64, ledger: &mut Ledger, state: &mut StoreState) {
        self.release(ledger);
        let mut rows = self.rows().map(|(_, row)| row);
        let mut held = Vec::new();
        for message in &self.messages {
            message.ticket.set_written(message.sequence, message.len);
            let mut message_rows = rows.by_ref().take(message.rows as usize);
            message::read_destinations(&mut message_rows, &mut held);
            message_rows.for_each(drop);
            held.retain(|(queue, position)| state.holds(*queue, *position));
            ledger.write(active, message.sequence, message.len, &held);
        }
        for body in &self.moves.bodies {
            // This commit encoded the body, so it is valid.
            let _ = state.apply_all(body);
        }
        for RemovedPositions { queue, positions, at } in &self.moves.ended {
            ledger.remove(*queue, positions, at.len());
            if let Location::With(ticket) = at {
                ticket.release_unwritten();
            }
        }
    }

    /// Withdraws a failed commit's messages. Its changes still apply.
    pub(crate) fn withdraw(&self, ledger: &mut Ledger) {
        self.messages.iter().for_each(|message| message.ticket.withdraw());
        self.release(ledger);
    }

    fn release(&self, ledger: &mut Ledger) {
        self.ended.iter().for_each(|ended| ledger.remove(ended.queue, &ended.positions, ended.at.len()));
        for ticket in &self.unreleased {
            ticket.release_unwritten(); // a message of a later group now has one destination less
        }
    }
}

fn raise(floors: &mut BTreeMap<QueueId, u64>, queue: QueueId, floor: u64) {
    let known = floors.entry(queue).or_default();
    *known = floor.max(*known);
}
