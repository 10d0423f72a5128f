//! Drafts: records and changes that a publisher submits as one batch. They are encoded on the publisher's own thread.

use std::{sync::Arc, task::Waker};

use crate::{
    format::{
        change::{Move, QueueId, StoreChange},
        cost::row_cost,
        message::{self, Destination, NEVER_STEADY_MS},
        record::{self, HEADER_BYTES, RowKind},
        ticket::Ticket,
    },
    limits::PART_BYTES,
    options::Sync,
};

/// A record waiting for the writer. Its rows are contiguous in the draft's memory.
#[derive(Debug)]
pub(crate) struct DraftEntry {
    pub(crate) ticket: Arc<Ticket>,
    /// End of the last row in the draft's memory. The first row starts where the previous entry ends.
    pub(crate) end: usize,
    /// Number of rows.
    pub(crate) rows: u32,
    /// Size in bytes of the payload, which is the last part of the content.
    pub(crate) payload: u32,
    /// Number of destinations in the record.
    destinations: u32,
}

/// How well a publisher tolerates a delayed acknowledgement. The store doesn't batch messages if that would delay the
/// next one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Patience {
    /// The publisher waits for the acknowledgement before sending its next message.
    Impatient,
    /// The publisher's behavior is unknown. Its messages only wait for [`Options::gather`](crate::Options::gather).
    #[default]
    Unknown,
    /// The publisher sends on a timer, like a sensor.
    Patient,
}

/// Messages and changes that become durable together, in the order in which they were added.
#[derive(Debug, Default)]
pub struct Draft {
    pub(crate) memory: Vec<u8>,
    pub(crate) entries: Vec<DraftEntry>,
    pub(crate) changes: Vec<StoreChange>,
    pub(crate) moves: Vec<Move>,
    /// Total size of the changes and moves, in bytes.
    pub(crate) changes_len: usize,
    /// Requested durability, if any.
    pub(crate) sync: Option<Sync>,
    pub(crate) patience: Patience,
    /// True after [`sync_soon`](Self::sync_soon).
    pub(crate) syncs_soon: bool,
}

/// The queues that a message is stored for.
#[derive(Debug, Default, Clone)]
pub struct DraftDestinations {
    count: u32,
    bytes: Vec<u8>,
}

impl DraftDestinations {
    /// Adds a destination, which is a queue and the message's position in it. The store returns `note` along with the
    /// message.
    pub fn push(&mut self, queue: QueueId, position: u64, note: &[u8]) {
        /// Maximum encoded size of a queue ID, a position and a length.
        const HEAD_BYTES: usize = 20;
        self.count += 1;
        self.bytes.reserve(HEAD_BYTES + note.len());
        message::put_destination(&mut self.bytes, &Destination { queue, position, note });
    }

    /// Removes all destinations.
    pub fn clear(&mut self) {
        self.count = 0;
        self.bytes.clear();
    }

    /// Returns true if there are no destinations.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl Draft {
    /// Returns true if the draft has anything to write: a change, or a message that still has destinations.
    pub(crate) fn is_wanted(&self) -> bool {
        self.has_changes() || self.wanted_entries().next().is_some()
    }

    /// Returns true if the draft has only messages to write, and all of their destinations are expected to release them
    /// promptly.
    pub(crate) fn expects_prompt_release(&self) -> bool {
        let mut wanted = self.wanted_entries().peekable();
        wanted.peek().is_some()
            && wanted.all(|entry| entry.ticket.expected_releases() >= entry.destinations)
            && !self.has_changes()
    }

    /// Wakes `waker` when the newest wanted message is released. Returns false if there is none.
    pub(crate) fn watch(&self, waker: &Waker) -> bool {
        self.wanted_entries().next_back().is_some_and(|entry| entry.ticket.watch(waker))
    }

    fn has_changes(&self) -> bool {
        self.changes.iter().any(StoreChange::is_wanted) || !self.moves.is_empty()
    }

    fn wanted_entries(&self) -> impl DoubleEndedIterator<Item = &DraftEntry> {
        self.entries.iter().filter(|entry| !entry.ticket.is_unwanted())
    }

    /// Returns true if there is nothing to submit.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.changes.is_empty() && self.moves.is_empty()
    }

    /// Returns the length of the encoded messages in bytes.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.memory.len()
    }

    /// Returns the maximum file space that the messages occupy, in bytes.
    pub(crate) fn cost(&self) -> u64 {
        let longest = row_cost(HEADER_BYTES + PART_BYTES);
        let mut begin = 0;
        let cost = |entry: &DraftEntry| {
            let len = entry.end - std::mem::replace(&mut begin, entry.end);
            if entry.rows == 1 { row_cost(len) } else { longest * u64::from(entry.rows) }
        };
        self.entries.iter().map(cost).sum()
    }

    /// Withdraws the messages and the moves that depend on them, keeping the changes.
    pub(crate) fn withdraw_messages(&mut self) {
        self.moves.clear();
        self.entries.drain(..).for_each(|entry| entry.ticket.withdraw());
        self.memory.clear();
    }

    /// Withdraws the messages and removes all changes.
    pub(crate) fn refuse(&mut self) {
        self.withdraw_messages();
        self.changes.clear();
    }

    /// Withdraws the messages and the moves that depend on them. The changes remain valid and can still be submitted.
    pub fn withdraw(&mut self) {
        self.withdraw_messages();
    }

    /// Returns the approximate memory use in bytes.
    #[must_use]
    pub const fn weight(&self) -> usize {
        self.memory.len() + self.changes_len
    }

    /// Adds a state change.
    pub fn change(&mut self, change: StoreChange) {
        self.changes_len += change.len();
        self.changes.push(change);
    }

    /// Appends the contents of another draft. This draft alone determines when to sync, so the other's patience and
    /// [`sync_soon`](Self::sync_soon) are ignored.
    pub fn append(&mut self, other: Self) {
        let begin = self.memory.len();
        self.memory.extend_from_slice(&other.memory);
        self.entries.extend(other.entries.into_iter().map(|entry| DraftEntry { end: begin + entry.end, ..entry }));
        self.changes.extend(other.changes);
        self.moves.extend(other.moves);
        self.changes_len += other.changes_len;
        self.request_sync(other.sync);
    }

    /// Requests a durability level. The strictest of all requests and the store's own option applies.
    pub fn request_sync(&mut self, sync: Option<Sync>) {
        self.sync = self.sync.max(sync);
    }

    /// Requests a sync right after the write, even though no caller is waiting. Intended for copies of data that
    /// another node has acknowledged.
    pub const fn sync_soon(&mut self) {
        self.syncs_soon = true;
    }

    /// Sets the patience of the waiting publisher.
    pub const fn set_patience(&mut self, patience: Patience) {
        self.patience = patience;
    }

    /// Adds a change that only takes effect if the whole group becomes durable. After a failure, the data being moved
    /// is still in its old location.
    pub fn when_durable(&mut self, change: Move) {
        self.changes_len += change.len();
        self.moves.push(change);
    }

    /// Adds a message that doesn't belong to any user. The parts of `content` are concatenated when read back, and the
    /// last part counts as the payload. If `expires_steady_ms` is `None`, the message never expires.
    pub fn message(
        &mut self,
        ticket: Arc<Ticket>,
        destinations: &DraftDestinations,
        expires_steady_ms: Option<u64>,
        content: &[&[u8]],
    ) {
        self.message_from("", ticket, destinations, expires_steady_ms, content);
    }

    /// Like [`message`](Self::message), but for a message published by `user`. At the disk limit, the users with the
    /// most data lose their messages first.
    pub fn message_from(
        &mut self,
        user: &str,
        ticket: Arc<Ticket>,
        destinations: &DraftDestinations,
        expires_steady_ms: Option<u64>,
        content: &[&[u8]],
    ) {
        let expires_steady_ms = expires_steady_ms.unwrap_or(NEVER_STEADY_MS);
        let DraftDestinations { count, bytes: places } = destinations;
        let put_head = |out: &mut Vec<u8>| message::put_head(out, expires_steady_ms, user.as_bytes(), *count, places);
        let len_max = user.len() + places.len() + content.iter().map(|part| part.len()).sum::<usize>() + 32;
        let rows = if len_max <= PART_BYTES {
            self.memory.reserve(HEADER_BYTES + len_max);
            record::begin(&mut self.memory, RowKind::Message);
            put_head(&mut self.memory);
            content.iter().for_each(|part| self.memory.extend_from_slice(part));
            1
        } else {
            let mut head = Vec::new();
            put_head(&mut head);
            self.append_long_record(&[&[&head[..]], content].concat())
        };
        let payload = content.last().map_or(0, |part| part.len() as u32);
        self.entries.push(DraftEntry {
            ticket,
            end: self.memory.len(),
            rows,
            payload,
            destinations: destinations.count,
        });
    }

    /// Appends the concatenation of `parts` as one record, and returns its row count. All rows but the last are full,
    /// so their boundaries can be recovered.
    fn append_long_record(&mut self, parts: &[&[u8]]) -> u32 {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let rows = if len <= PART_BYTES { 1 } else { (len + 2).div_ceil(PART_BYTES) };
        // Growing incrementally would copy a large message several times, and could allocate twice its size.
        self.memory.reserve(rows * HEADER_BYTES + len + 2);
        let mut free = PART_BYTES;
        if rows == 1 {
            record::begin(&mut self.memory, RowKind::Message);
        } else {
            record::begin(&mut self.memory, RowKind::Head);
            self.memory.extend_from_slice(&((rows - 1) as u16).to_le_bytes());
            free -= 2;
        }
        for mut rest in parts.iter().copied() {
            while !rest.is_empty() {
                if free == 0 {
                    record::begin(&mut self.memory, RowKind::Chunk);
                    free = PART_BYTES;
                }
                let (now, later) = rest.split_at(free.min(rest.len()));
                self.memory.extend_from_slice(now);
                free -= now.len();
                rest = later;
            }
        }
        rows as u32
    }
}

/// Returns the rows of a record in a draft's memory. All rows but the last have the maximum length.
pub(crate) fn rows(memory: &mut [u8], rows: u32) -> impl Iterator<Item = &mut [u8]> {
    let longest = HEADER_BYTES + PART_BYTES;
    let size = if rows == 1 { memory.len().max(1) } else { longest };
    memory.chunks_mut(size)
}
