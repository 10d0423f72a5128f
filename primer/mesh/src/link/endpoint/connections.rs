//! Target and state of a connection to another node, and the check of its frames.

use super::NodeFrame;
use crate::{id::NodeId, link::frame::Frame};

/// Target of a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// A member, at the addresses in its row.
    Node(NodeId),
    /// Configured address with this index.
    Seed(usize),
}

/// State of a connection, as its task has to know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// The task goes on.
    Open,
    /// The task has to call [`Mesh::resume`](crate::link::mesh::Mesh::resume), and then goes on.
    MustResume,
    /// The task has to end.
    Closed,
}

/// Reason to end a connection because of its frames. None of them was used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadFrames {
    /// The hello names another node than the transport has proven.
    #[error("node ID in the peer's hello does not match its key")]
    Impostor,
    /// An operator has removed the local node.
    #[error("this node was removed from the cluster")]
    Removed,
}

impl BadFrames {
    /// Checks the frames of a connection to `node`.
    ///
    /// # Errors
    /// The connection has to end.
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
