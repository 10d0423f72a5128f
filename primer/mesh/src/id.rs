//! Identifiers of nodes, and of the rows that nodes write.

use core::fmt;

/// Identifier of a node: a random number that is created with the node's store. A node with an empty disk is a new
/// node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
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
    /// Term, higher than every earlier term of the node.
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

/// Time of a write. Of two values for one key, the value with the higher stamp is valid on every node.
///
/// Stamps are totally ordered, so nodes that keep the highest one agree in whatever order the writes arrive. A new
/// stamp is above every stamp that its node has seen, whatever the clocks say. Only between writes that do not know of
/// each other do the wall clocks decide: a clock that is ahead can then make the earlier write win, at all nodes alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// Milliseconds since 1970 by the clock of the writer, but always higher than the stamp of the replaced value.
    pub unix_ms: u64,
    /// Writer, which decides between equal times.
    pub node: NodeId,
}

impl Stamp {
    /// Encodes the stamp: u64 milliseconds since 1970, u64 node (little-endian).
    #[must_use]
    pub fn to_bytes(self) -> [u8; 16] {
        let mut bytes = [0; 16];
        let (unix_ms, node) = bytes.split_at_mut(8);
        unix_ms.copy_from_slice(&self.unix_ms.to_le_bytes());
        node.copy_from_slice(&self.node.0.to_le_bytes());
        bytes
    }

    /// Decodes a stamp at the beginning of `bytes`. Returns the stamp and the rest.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (unix_ms, rest) = bytes.split_first_chunk()?;
        let (node, rest) = rest.split_first_chunk()?;
        Some((Self { unix_ms: u64::from_le_bytes(*unix_ms), node: NodeId(u64::from_le_bytes(*node)) }, rest))
    }
}
