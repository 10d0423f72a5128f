//! Connections to other nodes, from the attempt to dial to their end.

use std::task::Waker;

use super::{Endpoint, NodeFrame};
use crate::{frame::Frame, id::NodeId, limits::DIALS_MAX, mesh::ConnectionId};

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
    /// The task has to call [`Mesh::resume`](crate::mesh::Mesh::resume), and then goes on.
    MustResume,
    /// The task has to end.
    Closed,
}

/// Reason to end a connection because of its frames. None of them was used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadFrames {
    /// The hello names another node than the transport has proven.
    #[error("the other node uses the identifier of a third one")]
    Impostor,
    /// An operator has removed the local node.
    #[error("this node was removed from the cluster")]
    Removed,
}

impl<W: Clone> Endpoint<W> {
    /// Begins an attempt to connect, and returns the addresses to try; `None` if too many attempts are on their way.
    pub fn begin_dial(&mut self, target: Target, seeds: &[String]) -> Option<Vec<String>> {
        let attempts = self.dialling.entry(target).or_insert(0);
        if *attempts >= DIALS_MAX {
            return None;
        }
        *attempts += 1;
        Some(match target {
            Target::Seed(seed) => seeds.get(seed).cloned().into_iter().collect(),
            Target::Node(node) => self.member(node).map(|member| member.addresses.clone()).unwrap_or_default(),
        })
    }

    /// Ends an attempt to connect, whatever its result.
    ///
    /// # Panics
    /// Panics if no attempt has begun.
    pub fn end_dial(&mut self, target: Target) {
        let attempts = self.dialling.get_mut(&target).filter(|attempts| **attempts > 0);
        *attempts.expect("each attempt ends once") -= 1;
    }

    /// Adds a connection to `node` at `address`. `dialled` is the target if the local node has opened it.
    pub fn handle_opened(
        &mut self,
        now_ms: u64,
        node: NodeId,
        address: String,
        dialled: Option<Target>,
    ) -> ConnectionId {
        self.last_connection += 1;
        let connection = ConnectionId(self.last_connection);
        let seed = match dialled {
            Some(Target::Seed(seed)) => Some(seed),
            Some(Target::Node(_)) | None => None,
        };
        self.outflow.open(connection, address);
        self.mesh.handle_handshake(now_ms, node);
        self.mesh.handle_opened(now_ms, connection, dialled.is_some(), seed);
        connection
    }

    /// Handles the frames that `bytes` bytes have completed.
    pub fn handle_frames(&mut self, now_ms: u64, connection: ConnectionId, bytes: usize, frames: Vec<NodeFrame>) {
        self.mesh.handle_bytes(now_ms, connection, bytes);
        for frame in frames {
            self.mesh.handle_frame(now_ms, connection, frame);
        }
    }

    /// Moves about `bytes_max` of the bytes that wait for a connection to `out`, which is empty. If none wait, `waker`
    /// is signalled when some do.
    ///
    /// # Panics
    /// Panics if `out` has bytes.
    pub fn poll_transmit(
        &mut self,
        clock_ms: u64,
        connection: ConnectionId,
        out: &mut Vec<u8>,
        bytes_max: usize,
        waker: &Waker,
    ) -> LinkState {
        assert!(out.is_empty(), "the task has written all earlier bytes");
        let Some(must_resume) = self.outflow.take(clock_ms, connection, out, bytes_max, waker) else {
            return LinkState::Closed;
        };
        self.check_busy_period();
        if must_resume { LinkState::MustResume } else { LinkState::Open }
    }

    /// Removes a connection whose task has ended.
    pub fn handle_closed(&mut self, connection: ConnectionId) {
        if self.outflow.close(connection) {
            self.mesh.handle_closed(connection);
        }
    }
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
