//! Preparation of a commit: assigns sequence numbers, encodes changes as deltas, and updates the ledger.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    draft::{self, Draft},
    moves::{Gathered, Moves},
};
use crate::{
    format::{
        change::{Change, Ended, Location, QueueId, Written},
        cost::row_cost,
        message,
        record::{Kind, Numbered, Seal},
        ticket::Ticket,
    },
    limits::BODY_BYTES_MAX,
    state::{Bodies, StoreState, ledger::Ledger},
};

/// A message that will be written.
#[derive(Debug)]
struct Placed {
    ticket: Arc<Ticket>,
    sequence: u64,
    len: u32,
    rows: u32,
}

/// The rows of one commit.
#[derive(Debug, Default)]
pub(crate) struct Prepared {
    drafts: Vec<Draft>,
    /// Rows to write, by draft: sequence number, start and end in the draft's memory.
    places: Vec<Vec<(u64, usize, usize)>>,
    /// Rows after the messages: deltas, and the end of the commit.
    deltas: Vec<(u64, Vec<u8>)>,
    messages: Vec<Placed>,
    /// Positions that the changes remove.
    ended: Vec<Ended>,
    /// Tickets of removed messages that their owners have not released.
    unreleased: Vec<Arc<Ticket>>,
    moves: Moves,
    pub(crate) skipped: u64,
    /// True if a draft has [asked](Draft::sync_soon) for an early sync.
    pub(crate) syncs_soon: bool,
    /// Bytes of a file that all rows take.
    pub(crate) cost: u64,
    /// Part of `cost` that the deltas take.
    pub(crate) deltas_cost: u64,
    /// Bytes of the payloads of all messages.
    pub(crate) payload_bytes: u64,
    /// First sequence number; `next` is one above the last.
    pub(crate) first: u64,
    pub(crate) next: u64,
}

impl Prepared {
    /// Numbers and seals the messages that still have destinations, and applies the changes to the state.
    pub(crate) fn new(mut drafts: Vec<Draft>, first: u64, seal: Seal, state: &mut StoreState) -> Self {
        let mut prepared = Self::empty(first);
        prepared.syncs_soon = drafts.iter().any(|draft| draft.syncs_soon && draft.is_wanted());
        let mut changes = Vec::new();
        let mut moves = Gathered::default();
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
    pub(crate) fn add_moves(&mut self, seal: Seal) {
        let bodies = std::mem::take(&mut self.moves.bodies);
        self.add_deltas(&bodies, seal);
        self.moves.bodies = bodies;
    }

    /// Returns an empty commit that starts at this sequence number.
    pub(crate) fn empty(first: u64) -> Self {
        Self { first, next: first, ..Self::default() }
    }

    /// Adds encoded changes as delta rows. A body that is longer than a row takes several rows.
    pub(crate) fn add_deltas(&mut self, bodies: &[Vec<u8>], seal: Seal) {
        for body in bodies {
            let mut parts = body.chunks(BODY_BYTES_MAX).peekable();
            while let Some(part) = parts.next() {
                let kind = if parts.peek().is_some() { Kind::More } else { Kind::Delta };
                self.add_row(kind, part, seal);
            }
        }
    }

    /// Adds a row that is no part of a message.
    pub(crate) fn add_row(&mut self, kind: Kind, body: &[u8], seal: Seal) {
        let row = seal.row(kind, self.next, body);
        self.cost += row_cost(row.len());
        if kind.is_delta() {
            self.deltas_cost += row_cost(row.len());
        }
        self.deltas.push((self.next, row));
        self.next += 1;
    }

    fn place(&mut self, draft: &mut Draft, seal: Seal) -> Vec<(u64, usize, usize)> {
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
            self.messages.push(Placed { ticket: Arc::clone(&entry.ticket), sequence, len, rows: entry.rows });
        }
        assert_eq!(begin, draft.memory.len(), "each byte of a draft belongs to a message");
        places
    }

    /// Reduces the changes to their net effect on each queue, applies the result to the state, and encodes it.
    fn condense(&mut self, changes: &[Change], state: &mut StoreState) -> Bodies {
        let mut bodies = Bodies::default();
        let mut floors: BTreeMap<QueueId, u64> = BTreeMap::new();
        let mut gone: Vec<Ended> = Vec::new();
        let mut leases: BTreeMap<(QueueId, u64), u16> = BTreeMap::new();
        for change in changes {
            let written = match change {
                Change::Define { queue, name } => Written::Define { queue: *queue, name },
                Change::Drop(queue) => {
                    self.ended.push(Ended::all(*queue, 0..u64::MAX));
                    Written::Drop { queue: *queue }
                }
                Change::Put { queue, key, value } | Change::PutLater { queue, key, value } => {
                    Written::Put { queue: *queue, key, value }
                }
                Change::Remove { queue, key } => Written::Remove { queue: *queue, key },
                Change::Gone { queue, position, floor, at } => {
                    if let Location::With(ticket) = at {
                        self.unreleased.extend(ticket.written().is_none().then(|| Arc::clone(ticket)));
                    }
                    raise(&mut floors, *queue, *floor);
                    if position >= floor {
                        gone.push(Ended::one(*queue, *position, at.clone()));
                    }
                    continue;
                }
                Change::AllGone { queue, positions, floor } => {
                    raise(&mut floors, *queue, *floor);
                    gone.push(Ended { queue: *queue, positions: positions.clone(), at: Location::Nowhere });
                    continue;
                }
                Change::Lease { .. } if !change.is_wanted() => continue,
                Change::Lease { queue, position, tag, .. } => {
                    leases.insert((*queue, *position), *tag);
                    continue;
                }
            };
            state.apply(&written);
            bodies.add(&written);
        }
        // Floors come before single removals, and both before leases, so that no lease of a removed message is written.
        let mut write = |state: &mut StoreState, written: Written<'_>| {
            state.apply(&written);
            bodies.add(&written);
        };
        for (queue, position) in floors {
            if state.queue(queue).is_some_and(|known| known.floor() < position) {
                write(state, Written::Floor { queue, position });
                self.ended.push(Ended::all(queue, 0..position));
            }
        }
        gone.retain(|ended| state.queue(ended.queue).is_some_and(|queue| queue.holds_any(&ended.positions)));
        gone.sort_by_key(|ended| (ended.queue, ended.positions.first()));
        gone.dedup_by(|a, b| a.queue == b.queue && a.positions == b.positions);
        Ended::written(&gone).for_each(|written| write(state, written));
        self.ended.append(&mut gone);
        for ((queue, position), tag) in leases {
            if state.holds(queue, position) {
                write(state, Written::Lease { queue, position, tag });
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

    /// Returns the rows in ascending order of their sequence numbers.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Numbered<'_>> {
        assert_eq!(self.drafts.len(), self.places.len(), "each draft has a list of its rows");
        let messages = self.drafts.iter().zip(&self.places).flat_map(|(draft, places)| {
            places.iter().map(|(sequence, from, to)| (*sequence, draft.memory.get(*from..*to).unwrap_or_default()))
        });
        messages.chain(self.deltas.iter().map(|(sequence, row)| (*sequence, row.as_slice())))
    }

    /// Returns the rows with changes of state.
    pub(crate) fn delta_rows(&self) -> impl Iterator<Item = &[u8]> {
        self.deltas.iter().map(|(_, row)| row.as_slice()).filter(|row| Kind::of(row).is_some_and(Kind::is_delta))
    }

    /// Completes a commit that was written to the segment `active` or to the journal: updates the tickets, the ledger
    /// and the state.
    pub(crate) fn finish(&self, active: u64, ledger: &mut Ledger, state: &mut StoreState) {
        self.release(ledger);
        let mut rows = self.rows().map(|(_, row)| row);
        let mut held = Vec::new();
        for message in &self.messages {
            message.ticket.set_written(message.sequence, message.len);
            let mut its_rows = rows.by_ref().take(message.rows as usize);
            message::read_places(&mut its_rows, &mut held);
            its_rows.for_each(drop);
            held.retain(|(queue, position)| state.holds(*queue, *position));
            ledger.write(active, message.sequence, message.len, &held);
        }
        for body in &self.moves.bodies {
            // The body was encoded by this commit, and so is valid.
            let _ = state.apply_all(body);
        }
        for Ended { queue, positions, at } in &self.moves.ended {
            ledger.remove(*queue, positions, at.len());
            if let Location::With(ticket) = at {
                ticket.release_unwritten();
            }
        }
    }

    /// Withdraws the messages of a failed commit. Its changes still count.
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
