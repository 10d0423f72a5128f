//! State changes, in their submitted and encoded forms.
//!
//! An encoded change is an opcode followed by its fields. Numbers are LEB128, and byte strings are length-prefixed:
//!
//! ```text
//! 1 define  queue, name            creates the queue; an earlier queue with this number is dropped
//! 2 drop    queue                  drops the queue with its positions, leases and entries
//! 3 put     queue, key, value      sets an entry of the queue's owner
//! 4 remove  queue, key             removes an entry
//! 5 floor   queue, position        removes all positions below this one
//! 6 gone    queue, first, n        removes n positions, starting with the first
//! 7 lease   queue, position, tag   leases the message to a consumer, under this tag
//! 8 reset                          drops all queues; the following changes rebuild the state
//! 9 holes   queue, bitmap          removes the positions of a bitmap
//! 10 bounds queue, first, end      notes between which positions the queue has records; only in snapshots
//! ```

use std::{ops::Range, sync::Arc};

use primer_sets::Bitmap;

use super::{
    ticket::Ticket,
    varint::{self, VarintReader},
};

/// Identifies a queue within a store. IDs are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u32);

/// Where a message's record is stored.
#[derive(Debug, Clone)]
pub enum Location {
    /// In the record with this sequence number and length.
    At {
        /// The record's sequence number.
        sequence: u64,
        /// The record's length in bytes.
        len: u32,
    },
    /// In the record that the ticket will point to once the message is written.
    With(Arc<Ticket>),
    /// Tracked by a ticket that was released before the write. Other destinations may still need the message written.
    Released(Arc<Ticket>),
    /// Not stored, because the message was never submitted or is not being written.
    Nowhere,
}

impl Location {
    /// Returns the length of the record, if it is written.
    pub(crate) fn len(&self) -> Option<u32> {
        match self {
            Self::At { len, .. } => Some(*len),
            Self::With(ticket) | Self::Released(ticket) => ticket.written().map(|(_, len)| len),
            Self::Nowhere => None,
        }
    }
}

/// Positions that a queue no longer holds.
#[derive(Debug)]
pub(crate) struct RemovedPositions {
    pub(crate) queue: QueueId,
    pub(crate) positions: Bitmap,
    /// The location, if this is a single message.
    pub(crate) at: Location,
}

impl RemovedPositions {
    pub(crate) const fn one(queue: QueueId, position: u64, at: Location) -> Self {
        Self { queue, positions: Bitmap::run(position, 1), at }
    }

    pub(crate) fn all(queue: QueueId, positions: Range<u64>) -> Self {
        Self { queue, positions: positions.into(), at: Location::Nowhere }
    }

    /// Converts ascending positions to changes: one per run, and one per bitmap with holes.
    pub(crate) fn written(ended: &[Self]) -> impl Iterator<Item = EncodedChange<'static>> {
        let is_continued = |a: &Bitmap, b: &Bitmap| a.end() == b.first() && !a.has_holes() && !b.has_holes();
        let runs = ended.chunk_by(move |a, b| a.queue == b.queue && is_continued(&a.positions, &b.positions));
        runs.filter_map(|run| {
            let positions = match run {
                [single] => single.positions.clone(),
                _ => (run.first()?.positions.first()..run.last()?.positions.end()).into(),
            };
            Some(EncodedChange::Gone { queue: run.first()?.queue, positions })
        })
    }
}

/// A state change, as submitted.
#[derive(Debug, Clone)]
pub enum StoreChange {
    /// Creates a queue.
    Define {
        /// The new queue's ID.
        queue: QueueId,
        /// The queue's name, chosen by the owner.
        name: Box<[u8]>,
    },
    /// Drops a queue and its messages.
    Drop(QueueId),
    /// Sets an entry in a queue.
    Put {
        /// The queue that the entry belongs to.
        queue: QueueId,
        /// The key to set.
        key: Box<[u8]>,
        /// The new value.
        value: Box<[u8]>,
    },
    /// Like [`StoreChange::Put`], but for an entry that isn't worth a write of its own. The change waits in memory for
    /// the next commit with other data, and is lost if the process is killed before then.
    PutLater {
        /// The queue that the entry belongs to.
        queue: QueueId,
        /// The key to set.
        key: Box<[u8]>,
        /// The new value.
        value: Box<[u8]>,
    },
    /// Removes an entry from a queue.
    Remove {
        /// The queue that the entry belongs to.
        queue: QueueId,
        /// The key to remove.
        key: Box<[u8]>,
    },
    /// Removes the message at a position from a queue.
    Gone {
        /// The queue that holds the message.
        queue: QueueId,
        /// The message's position in the queue.
        position: u64,
        /// All messages below this position are removed as well.
        floor: u64,
        /// Where the message is stored.
        at: Location,
    },
    /// Removes several written messages from a queue.
    AllGone {
        /// The queue that holds the messages.
        queue: QueueId,
        /// The messages' positions in the queue.
        positions: Bitmap,
        /// All messages below this position are removed as well.
        floor: u64,
    },
    /// Leases the message at a position to a consumer.
    Lease {
        /// The queue that holds the message.
        queue: QueueId,
        /// The message's position in the queue.
        position: u64,
        /// The lease's tag, chosen by the owner.
        tag: u16,
        /// The ticket, if the message hasn't been written yet. If it never is, the lease is omitted.
        ticket: Option<Arc<Ticket>>,
    },
}

/// A change that only takes effect if its draft becomes durable. Used to move data, so that the old copy is only
/// removed once the new one is durable.
#[derive(Debug, Clone)]
pub enum Move {
    /// Removes the message at a position from a queue.
    Gone {
        /// The queue that holds the message.
        queue: QueueId,
        /// The message's position in the queue.
        position: u64,
        /// Where the message is stored. Its ticket is only released after the commit, because the commit may fail.
        at: Location,
    },
    /// Removes an entry from a queue, unless a later draft has set it again.
    Remove {
        /// The queue that the entry belongs to.
        queue: QueueId,
        /// The key to remove.
        key: Box<[u8]>,
    },
    /// Sets an entry in a queue, unless a later draft has changed it.
    Put {
        /// The queue that the entry belongs to.
        queue: QueueId,
        /// The key to set.
        key: Box<[u8]>,
        /// The new value.
        value: Box<[u8]>,
    },
    /// Drops a queue.
    Drop(QueueId),
}

impl Move {
    /// Returns the maximum length of the encoded change in bytes.
    pub(crate) fn len(&self) -> usize {
        let own = match self {
            Self::Remove { key, .. } => key.len(),
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Gone { .. } | Self::Drop(_) => 0,
        };
        own + 16
    }
}

const RESET: u8 = 8;

impl StoreChange {
    /// Returns false if the change isn't worth a write of its own, such as one about a message that has no record.
    pub(crate) fn is_wanted(&self) -> bool {
        match self {
            Self::Lease { ticket: Some(ticket), .. } | Self::Gone { at: Location::Released(ticket), .. } => {
                !ticket.is_unwanted()
            }
            Self::PutLater { .. } => false,
            _ => true,
        }
    }

    /// Returns the maximum length of the encoded change in bytes.
    pub(crate) fn len(&self) -> usize {
        let own = match self {
            Self::Define { name, .. } => name.len(),
            Self::Put { key, value, .. } | Self::PutLater { key, value, .. } => key.len() + value.len(),
            Self::Remove { key, .. } => key.len(),
            Self::AllGone { positions, .. } => positions.heap_bytes(),
            Self::Drop(_) | Self::Gone { .. } | Self::Lease { .. } => 0,
        };
        own + 16
    }
}

/// A change in its encoded form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum EncodedChange<'a> {
    Define { queue: QueueId, name: &'a [u8] },
    Drop { queue: QueueId },
    Put { queue: QueueId, key: &'a [u8], value: &'a [u8] },
    Remove { queue: QueueId, key: &'a [u8] },
    Floor { queue: QueueId, position: u64 },
    Gone { queue: QueueId, positions: Bitmap },
    Lease { queue: QueueId, position: u64, tag: u16 },
    Bounds { queue: QueueId, positions: Range<u64> },
    Reset,
}

impl<'a> EncodedChange<'a> {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (code, queue) = match self {
            Self::Define { queue, .. } => (1, queue),
            Self::Drop { queue } => (2, queue),
            Self::Put { queue, .. } => (3, queue),
            Self::Remove { queue, .. } => (4, queue),
            Self::Floor { queue, .. } => (5, queue),
            Self::Gone { queue, positions } => (if positions.has_holes() { 9 } else { 6 }, queue),
            Self::Lease { queue, .. } => (7, queue),
            Self::Bounds { queue, .. } => (10, queue),
            Self::Reset => return out.push(RESET),
        };
        out.push(code);
        varint::put(out, u64::from(queue.0));
        match self {
            Self::Define { name, .. } => varint::put_bytes(out, name),
            Self::Drop { .. } | Self::Reset => {}
            Self::Put { key, value, .. } => {
                varint::put_bytes(out, key);
                varint::put_bytes(out, value);
            }
            Self::Remove { key, .. } => varint::put_bytes(out, key),
            Self::Floor { position, .. } => varint::put(out, *position),
            Self::Gone { positions, .. } if positions.has_holes() => varint::put_bitmap(out, positions),
            Self::Gone { positions, .. } => {
                varint::put(out, positions.first());
                varint::put(out, positions.len());
            }
            Self::Bounds { positions, .. } => {
                varint::put(out, positions.start);
                varint::put(out, positions.end);
            }
            Self::Lease { position, tag, .. } => {
                varint::put(out, *position);
                varint::put(out, u64::from(*tag));
            }
        }
    }

    pub(crate) fn decode(reader: &mut VarintReader<'a>) -> Option<Self> {
        let code = reader.byte()?;
        if code == RESET {
            return Some(Self::Reset);
        }
        let queue = QueueId(reader.small()?);
        Some(match code {
            1 => Self::Define { queue, name: reader.bytes()? },
            2 => Self::Drop { queue },
            3 => Self::Put { queue, key: reader.bytes()?, value: reader.bytes()? },
            4 => Self::Remove { queue, key: reader.bytes()? },
            5 => Self::Floor { queue, position: reader.number()? },
            6 => Self::Gone { queue, positions: Bitmap::from_parts(reader.number()?, reader.number()?, &[])? },
            9 => Self::Gone { queue, positions: reader.bitmap()? },
            10 => Self::Bounds { queue, positions: reader.number()?..reader.number()? },
            7 => {
                let position = reader.number()?;
                Self::Lease { queue, position, tag: u16::try_from(reader.number()?).ok()? }
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_round_trip() {
        let queue = QueueId(300);
        let all = [
            EncodedChange::Define { queue, name: b"client" },
            EncodedChange::Drop { queue },
            EncodedChange::Put { queue, key: b"k", value: b"" },
            EncodedChange::Remove { queue, key: b"k" },
            EncodedChange::Floor { queue, position: u64::MAX },
            EncodedChange::Gone { queue, positions: Bitmap::run(7, 1) },
            EncodedChange::Gone { queue, positions: Bitmap::from_parts(0, 3, &5_u64.to_le_bytes()).expect("valid") },
            EncodedChange::Lease { queue, position: 7, tag: 65_535 },
            EncodedChange::Bounds { queue, positions: 7..300 },
            EncodedChange::Reset,
        ];
        let mut bytes = Vec::new();
        all.iter().for_each(|change| change.encode(&mut bytes));
        let mut reader = VarintReader::new(&bytes);
        for change in all {
            assert_eq!(EncodedChange::decode(&mut reader), Some(change));
        }
        assert!(reader.is_empty());
        assert_eq!(EncodedChange::decode(&mut VarintReader::new(&[99, 1])), None);
    }
}
