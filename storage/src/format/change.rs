//! Changes of state, in their submitted and in their encoded form.
//!
//! An encoded change is an operation code and its fields. Numbers are LEB128, and bytes follow their length:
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

/// Number of a queue in a store. No number is used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u32);

/// Location of the record of a message.
#[derive(Debug, Clone)]
pub enum Location {
    /// In the record with this sequence number and length.
    At {
        /// Sequence number of the record.
        sequence: u64,
        /// Length of the record in bytes.
        len: u32,
    },
    /// In the record that the ticket names once the message is written.
    With(Arc<Ticket>),
    /// With a ticket released before the write. Other destinations may still want the message written.
    Released(Arc<Ticket>),
    /// Nowhere: the message was never submitted or is not written.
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
pub(crate) struct Ended {
    pub(crate) queue: QueueId,
    pub(crate) positions: Bitmap,
    /// Location of a single message.
    pub(crate) at: Location,
}

impl Ended {
    pub(crate) const fn one(queue: QueueId, position: u64, at: Location) -> Self {
        Self { queue, positions: Bitmap::run(position, 1), at }
    }

    pub(crate) fn all(queue: QueueId, positions: Range<u64>) -> Self {
        Self { queue, positions: positions.into(), at: Location::Nowhere }
    }

    /// Returns the changes for positions in ascending order: one for each run, and one for each bitmap with holes.
    pub(crate) fn written(ended: &[Self]) -> impl Iterator<Item = Written<'static>> {
        let is_continued = |a: &Bitmap, b: &Bitmap| a.end() == b.first() && !a.has_holes() && !b.has_holes();
        let runs = ended.chunk_by(move |a, b| a.queue == b.queue && is_continued(&a.positions, &b.positions));
        runs.filter_map(|run| {
            let positions = match run {
                [single] => single.positions.clone(),
                _ => (run.first()?.positions.first()..run.last()?.positions.end()).into(),
            };
            Some(Written::Gone { queue: run.first()?.queue, positions })
        })
    }
}

/// A change of state, as submitted.
#[derive(Debug, Clone)]
pub enum Change {
    /// Creates a queue.
    Define {
        /// Number of the queue.
        queue: QueueId,
        /// Name of the queue, chosen by the owner.
        name: Box<[u8]>,
    },
    /// Drops a queue with its messages.
    Drop(QueueId),
    /// Sets an entry of a queue.
    Put {
        /// Queue of the entry.
        queue: QueueId,
        /// Key of the entry.
        key: Box<[u8]>,
        /// Value of the entry.
        value: Box<[u8]>,
    },
    /// Like [`Change::Put`], for an entry not worth a separate write. The change waits in memory for the next commit
    /// with other data, and is lost if the process is killed before.
    PutLater {
        /// Queue of the entry.
        queue: QueueId,
        /// Key of the entry.
        key: Box<[u8]>,
        /// Value of the entry.
        value: Box<[u8]>,
    },
    /// Removes an entry of a queue.
    Remove {
        /// Queue of the entry.
        queue: QueueId,
        /// Key of the entry.
        key: Box<[u8]>,
    },
    /// Removes the message at a position from a queue.
    Gone {
        /// Queue of the message.
        queue: QueueId,
        /// Position of the message in the queue.
        position: u64,
        /// Position below which all messages are removed as well.
        floor: u64,
        /// Location of the message.
        at: Location,
    },
    /// Removes several written messages from a queue.
    AllGone {
        /// Queue of the messages.
        queue: QueueId,
        /// Positions of the messages in the queue.
        positions: Bitmap,
        /// Position below which all messages are removed as well.
        floor: u64,
    },
    /// Leases the message at a position to a consumer.
    Lease {
        /// Queue of the message.
        queue: QueueId,
        /// Position of the message in the queue.
        position: u64,
        /// Tag of the lease, chosen by the owner.
        tag: u16,
        /// Ticket of a message not written yet. If the message is never written, the lease is left out.
        ticket: Option<Arc<Ticket>>,
    },
}

/// A change that takes effect only if its draft becomes durable. Used to move data: the old copy is removed only
/// if the new one is durable.
#[derive(Debug, Clone)]
pub enum Move {
    /// Removes the message at a position from a queue.
    Gone {
        /// Queue of the message.
        queue: QueueId,
        /// Position of the message in the queue.
        position: u64,
        /// Location of the message. Its ticket is released after the commit, because the commit may fail.
        at: Location,
    },
    /// Removes an entry of a queue, unless a later draft has set the entry again.
    Remove {
        /// Queue of the entry.
        queue: QueueId,
        /// Key of the entry.
        key: Box<[u8]>,
    },
    /// Sets an entry of a queue, unless a later draft has changed the entry.
    Put {
        /// Queue of the entry.
        queue: QueueId,
        /// Key of the entry.
        key: Box<[u8]>,
        /// Value of the entry.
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

impl Change {
    /// Returns false if the change is not worth a separate write, like a change about a message without a record.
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
pub(crate) enum Written<'a> {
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

impl<'a> Written<'a> {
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
    fn changes_come_back() {
        let queue = QueueId(300);
        let all = [
            Written::Define { queue, name: b"client" },
            Written::Drop { queue },
            Written::Put { queue, key: b"k", value: b"" },
            Written::Remove { queue, key: b"k" },
            Written::Floor { queue, position: u64::MAX },
            Written::Gone { queue, positions: Bitmap::run(7, 1) },
            Written::Gone { queue, positions: Bitmap::from_parts(0, 3, &5_u64.to_le_bytes()).expect("valid") },
            Written::Lease { queue, position: 7, tag: 65_535 },
            Written::Bounds { queue, positions: 7..300 },
            Written::Reset,
        ];
        let mut bytes = Vec::new();
        all.iter().for_each(|change| change.encode(&mut bytes));
        let mut reader = VarintReader::new(&bytes);
        for change in all {
            assert_eq!(Written::decode(&mut reader), Some(change));
        }
        assert!(reader.is_empty());
        assert_eq!(Written::decode(&mut VarintReader::new(&[99, 1])), None);
    }
}
