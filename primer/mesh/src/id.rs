//! Identifiers of nodes, and of the rows that nodes write.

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

/// A node during one term. A node begins a new term whenever it cannot know the last number that it has used, as after
/// a crash. Rows of different terms are therefore never confused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The node.
    pub node: NodeId,
    /// Term, which the node has never had before. It is higher than the earlier terms that the node remembers.
    pub term: u64,
}

/// Mark of a row: the origin, and the row's number there, from 1. No two rows have the same mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mark {
    /// Origin of the row.
    pub origin: Origin,
    /// Number of the row.
    pub number: u64,
}

/// Time and writer of a write. Of two values for one key, the value with the higher stamp is valid on every node.
///
/// Stamps are totally ordered, so nodes that keep the highest one agree in whatever order the writes arrive. A new
/// stamp is above the stamp of the value that it replaces. Between writes that do not know of each other, the cluster
/// time decides ([`Feed::time`](crate::table::Feed::time)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// Time of the write.
    pub time: ClusterTime,
    /// Writer, which decides between equal times. The bits 16 to 31 also count its writes within one millisecond.
    pub node: NodeId,
}

/// Bits of a stamp's node that count the writes to one key within a millisecond.
const COUNTER: u64 = 0xFFFF_0000;

impl Stamp {
    /// Returns true if `node` has made the write.
    #[must_use]
    pub const fn is_by(self, node: NodeId) -> bool {
        (self.node.0 ^ node.0) & !COUNTER == 0
    }

    /// Returns this stamp if it is above `last`, and otherwise a stamp of the same writer just above `last`.
    ///
    /// A writer that follows itself counts within the millisecond. The stamps of a key with 50,000 writes a second
    /// would otherwise run ahead of the time, and beat later writes on the other side of a cut.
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

    /// Returns the last stamp that the writer has in this millisecond. It marks the deletion of a retained message of
    /// which subscribers are not told, because a deletion has no value that could say so.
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

    /// Decodes a stamp at the beginning of `bytes`. Returns the stamp and the rest.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (time, rest) = bytes.split_first_chunk()?;
        let (node, rest) = rest.split_first_chunk()?;
        Some((Self { time: ClusterTime::from_le_bytes(*time), node: NodeId(u64::from_le_bytes(*node)) }, rest))
    }
}
