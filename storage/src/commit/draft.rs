//! Drafts: records and changes that a publisher submits in one batch. The publisher's own thread encodes them.

use std::{sync::Arc, task::Waker};

use crate::{
    format::{
        change::{Change, Move, QueueId},
        cost::row_cost,
        message::{self, Destination, NEVER_STEADY_MS},
        record::{self, HEADER_BYTES, Kind},
        ticket::Ticket,
    },
    limits::PART_BYTES,
    options::Sync,
};

/// A record that waits for the writer. Its rows are adjacent in the draft's memory.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) ticket: Arc<Ticket>,
    /// End of the last row in the draft's memory. The first row begins at the end of the previous entry.
    pub(crate) end: usize,
    /// Number of rows.
    pub(crate) rows: u32,
    /// Bytes of the payload, the last part of the content.
    pub(crate) payload: u32,
    /// Number of destinations in the record.
    destinations: u32,
}

/// Tolerance of a publisher for a later answer. The store does not gather messages if the next message would be
/// delayed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Patience {
    /// The publisher waits for the answer before the next message.
    Impatient,
    /// Nothing is known. Such messages wait only for [`Options::gather`](crate::Options::gather).
    #[default]
    Unknown,
    /// The publisher publishes by a timer, like a sensor.
    Patient,
}

/// Messages and changes that become durable together, in the order in which they were added.
#[derive(Debug, Default)]
pub struct Draft {
    pub(crate) memory: Vec<u8>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) changes: Vec<Change>,
    pub(crate) moves: Vec<Move>,
    /// Bytes of the changes and moves.
    pub(crate) changes_len: usize,
    /// Requested durability, if any.
    pub(crate) sync: Option<Sync>,
    pub(crate) patience: Patience,
    /// True after [`sync_soon`](Self::sync_soon).
    pub(crate) syncs_soon: bool,
}

/// Destinations of a message.
#[derive(Debug, Default, Clone)]
pub struct Destinations {
    count: u32,
    bytes: Vec<u8>,
}

impl Destinations {
    /// Adds a destination: a queue, and the position of the message in the queue. The store returns the note
    /// together with the message.
    pub fn push(&mut self, queue: QueueId, position: u64, note: &[u8]) {
        /// Maximum bytes of a queue, a position and a length.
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
    /// Returns true if the draft has anything to write: a change, or a message with remaining destinations.
    pub(crate) fn is_wanted(&self) -> bool {
        self.has_changes() || self.wanted_entries().next().is_some()
    }

    /// Returns true if the draft has only messages to write, and all destinations are prompt.
    pub(crate) fn is_fleeting(&self) -> bool {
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
        self.changes.iter().any(Change::is_wanted) || !self.moves.is_empty()
    }

    fn wanted_entries(&self) -> impl DoubleEndedIterator<Item = &Entry> {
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

    /// Returns the maximum bytes of a file that the messages take.
    pub(crate) fn cost(&self) -> u64 {
        let longest = row_cost(HEADER_BYTES + PART_BYTES);
        let mut begin = 0;
        let cost = |entry: &Entry| {
            let len = entry.end - std::mem::replace(&mut begin, entry.end);
            if entry.rows == 1 { row_cost(len) } else { longest * u64::from(entry.rows) }
        };
        self.entries.iter().map(cost).sum()
    }

    /// Withdraws the messages and the moves that depend on them. The changes stay.
    pub(crate) fn refuse_messages(&mut self) {
        self.moves.clear();
        self.entries.drain(..).for_each(|entry| entry.ticket.withdraw());
        self.memory.clear();
    }

    /// Withdraws the messages and removes all changes.
    pub(crate) fn refuse(&mut self) {
        self.refuse_messages();
        self.changes.clear();
    }

    /// Withdraws the messages and the moves that depend on them. The changes stay valid and can be submitted.
    pub fn withdraw(&mut self) {
        self.refuse_messages();
    }

    /// Returns the approximate memory use in bytes.
    #[must_use]
    pub const fn weight(&self) -> usize {
        self.memory.len() + self.changes_len
    }

    /// Adds a change of state.
    pub fn change(&mut self, change: Change) {
        self.changes_len += change.len();
        self.changes.push(change);
    }

    /// Appends the content of another draft. This draft alone decides the time of the sync: the other's patience and
    /// [`sync_soon`](Self::sync_soon) do not count.
    pub fn append(&mut self, other: Self) {
        let begin = self.memory.len();
        self.memory.extend_from_slice(&other.memory);
        self.entries.extend(other.entries.into_iter().map(|entry| Entry { end: begin + entry.end, ..entry }));
        self.changes.extend(other.changes);
        self.moves.extend(other.moves);
        self.changes_len += other.changes_len;
        self.asks_for(other.sync);
    }

    /// Requests a durability. The strictest of all requests and the store's option counts.
    pub fn asks_for(&mut self, sync: Option<Sync>) {
        self.sync = self.sync.max(sync);
    }

    /// Asks for a sync right after the write, without a waiting caller. Meant for copies of data acknowledged by
    /// another node.
    pub const fn sync_soon(&mut self) {
        self.syncs_soon = true;
    }

    /// Sets the patience of the waiting publisher.
    pub const fn set_patience(&mut self, patience: Patience) {
        self.patience = patience;
    }

    /// Adds a change that takes effect only if the whole group becomes durable. After a failure, the data to be moved
    /// is still in its old place.
    pub fn when_durable(&mut self, change: Move) {
        self.changes_len += change.len();
        self.moves.push(change);
    }

    /// Adds a message that belongs to no user. The parts of `content` are returned as one piece; the last part counts
    /// as the payload. Without `expires_steady_ms`, the message does not expire.
    pub fn message(
        &mut self,
        ticket: Arc<Ticket>,
        destinations: &Destinations,
        expires_steady_ms: Option<u64>,
        content: &[&[u8]],
    ) {
        self.message_from("", ticket, destinations, expires_steady_ms, content);
    }

    /// Like [`message`](Self::message), for a message that a user has published. At the disk limit, the users with the
    /// most bytes lose their messages first.
    pub fn message_from(
        &mut self,
        user: &str,
        ticket: Arc<Ticket>,
        destinations: &Destinations,
        expires_steady_ms: Option<u64>,
        content: &[&[u8]],
    ) {
        let expires_steady_ms = expires_steady_ms.unwrap_or(NEVER_STEADY_MS);
        let Destinations { count, bytes: places } = destinations;
        let put_head = |out: &mut Vec<u8>| message::put_head(out, expires_steady_ms, user.as_bytes(), *count, places);
        let len_max = user.len() + places.len() + content.iter().map(|part| part.len()).sum::<usize>() + 32;
        let rows = if len_max <= PART_BYTES {
            self.memory.reserve(HEADER_BYTES + len_max);
            record::begin(&mut self.memory, Kind::Message);
            put_head(&mut self.memory);
            content.iter().for_each(|part| self.memory.extend_from_slice(part));
            1
        } else {
            let mut head = Vec::new();
            put_head(&mut head);
            self.long_record(&[&[&head[..]], content].concat())
        };
        let payload = content.last().map_or(0, |part| part.len() as u32);
        self.entries.push(Entry { ticket, end: self.memory.len(), rows, payload, destinations: destinations.count });
    }

    /// Appends the concatenation of `parts` as one record, and returns its number of rows. All rows but the last are
    /// full, so that their boundaries can be found again.
    fn long_record(&mut self, parts: &[&[u8]]) -> u32 {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let rows = if len <= PART_BYTES { 1 } else { (len + 2).div_ceil(PART_BYTES) };
        // Growing step by step would copy a large message several times, and could leave twice its size allocated.
        self.memory.reserve(rows * HEADER_BYTES + len + 2);
        let mut free = PART_BYTES;
        if rows == 1 {
            record::begin(&mut self.memory, Kind::Message);
        } else {
            record::begin(&mut self.memory, Kind::Head);
            self.memory.extend_from_slice(&((rows - 1) as u16).to_le_bytes());
            free -= 2;
        }
        for mut rest in parts.iter().copied() {
            while !rest.is_empty() {
                if free == 0 {
                    record::begin(&mut self.memory, Kind::Chunk);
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
