//! The target and state of a connection to another node, and validation of its frames.

use super::NodeFrame;
use crate::{id::NodeId, link::frame::Frame};

/// Destination for a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DialTarget {
    /// A member, reached at the addresses in its row.
    Node(NodeId),
    /// The configured seed address with this index.
    Seed(usize),
}

/// A connection's state, as reported to its task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerLinkState {
    /// The task should continue.
    Open,
    /// The task must call [`Mesh::resume`](crate::link::mesh::Mesh::resume) and then continue.
    MustResume,
    /// The task must exit.
    Closed,
}

/// Why a connection must be closed because of its frames. None of the frames were processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The hello names a different node from the one that the transport authenticated.
    #[error("node ID in the peer's hello does not match its key")]
    Impostor,
    /// An operator has removed the local node.
    #[error("this node was removed from the cluster")]
    Removed,
}

impl FrameError {
    /// Validates frames received on a connection to `node`.
    ///
    /// # Errors
    /// Returns an error if the connection must be closed.
    pub fn check(node: NodeId, frames: &[NodeFrame]) -> Result<(), Self> {
        if frames.iter().any(|frame| matches!(frame, Frame::Hello { origin, .. } if origin.node != node)) {
            return Err(Self::Impostor);
        }
        if frames.iter().any(|frame| matches!(frame, Frame::Removed)) {
            return Err(Self::Removed);
        }
        Ok(())
    }
}
