//! IDs for nodes and for the rows that they write.

use core::fmt;

use primer_core::time::ClusterTime;

/// A unique node ID, generated at random when the node's store is created. A node that starts with an empty data
/// directory gets a new ID.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A node during one term. A node starts a new term whenever it cannot know the last row number that it used, such as
/// after a crash, so rows from different terms are never confused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The node's ID.
    pub node: NodeId,
    /// A term that the node has never used before. It is higher than any earlier term that the node remembers.
    pub term: u64,
}

/// Uniquely identifies a row by its origin and its sequence number there, starting at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mark {
    /// The node and term that wrote the row.
    pub origin: Origin,
    /// The row's sequence number within its origin.
    pub number: u64,
}

/// The time and writer of a write. If a key has two values, the one with the higher stamp wins on every node.
///
/// Stamps are totally ordered, so nodes that keep the highest one converge regardless of the order in which writes
/// arrive. A new stamp is always higher than that of the value it replaces. Concurrent writes are ordered by cluster
/// time ([`Feed::time`](crate::table::Feed::time)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// When the write happened.
    pub time: ClusterTime,
    /// The writer, which breaks ties. Bits 16 to 31 also count its writes within one millisecond.
    pub node: NodeId,
}

/// The bits in a stamp's node field that count writes to one key within a millisecond.
const COUNTER: u64 = 0xFFFF_0000;

impl Stamp {
    /// Returns true if `node` made the write.
    #[must_use]
    pub const fn is_by(self, node: NodeId) -> bool {
        (self.node.0 ^ node.0) & !COUNTER == 0
    }

    /// Returns this stamp if it is higher than `last`, or else a stamp from the same writer that is just above `last`.
    ///
    /// A writer that overwrites its own value increments a counter within the millisecond. Otherwise, the stamps of a
    /// key with 50,000 writes per second would run ahead of the clock, and beat later writes on the other side of a
    /// partition.
    #[must_use]
    pub fn after(self, last: Self) -> Self {
        if self > last {
            self
        } else if last.is_by(self.node) && last.node.0 & COUNTER != COUNTER {
            Self { time: last.time, node: NodeId(last.node.0 + (1 << COUNTER.trailing_zeros())) }
        } else {
            Self { time: last.time.plus_ms(1), node: self.node }
        }
    }

    /// Returns the writer's last possible stamp in this millisecond. This marks the deletion of a retained message that
    /// subscribers are not notified of, since a deletion has no value in which to record that.
    #[must_use]
    pub const fn quiet(self) -> Self {
        Self { time: self.time, node: NodeId(self.node.0 | COUNTER) }
    }

    /// Returns true for a [quiet](Self::quiet) stamp.
    #[must_use]
    pub const fn is_quiet(self) -> bool {
        self.node.0 & COUNTER == COUNTER
    }

    /// Encodes the stamp: u64 milliseconds, u64 node (little-endian).
    #[must_use]
    pub fn to_bytes(self) -> [u8; 16] {
        let mut bytes = [0; 16];
        let (time, node) = bytes.split_at_mut(8);
        time.copy_from_slice(&self.time.to_le_bytes());
        node.copy_from_slice(&self.node.0.to_le_bytes());
        bytes
    }

    /// Decodes a stamp from the start of `bytes`. Returns it and the remaining bytes.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (time, rest) = bytes.split_first_chunk()?;
        let (node, rest) = rest.split_first_chunk()?;
        Some((Self { time: ClusterTime::from_le_bytes(*time), node: NodeId(u64::from_le_bytes(*node)) }, rest))
    }
}
