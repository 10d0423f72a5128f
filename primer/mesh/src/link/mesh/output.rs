//! Actions for the driver, and events for the host.

use std::sync::Arc;

use super::{
    peer::{ConnectionId, PeerLiveness},
    value::MeshValue,
};
use crate::{
    id::{NodeId, Origin},
    link::{forwards::ForwardResult, frame::Frame},
    routes::Audience,
};

/// An action for the driver to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MeshOutput<V, C> {
    /// Connect to a node at the addresses in its [`member`](super::MembersView::member) row.
    Dial(NodeId),
    /// Connect to the configured address with this index.
    DialSeed(usize),
    /// Send a frame. A connection's frames arrive in order, or else the connection closes. If too many are queued, the
    /// driver may drop rows, relayed frames and messages that need no response.
    Send(ConnectionId, Frame<MeshValue<V>, C>),
    /// Close a connection.
    Close(ConnectionId),
    /// Call [`Mesh::resume`](super::Mesh::resume) from the task that reads the connection. This way, messages reach the
    /// host in order even if other connections run on other threads.
    Resume(ConnectionId),
    /// Pass an event to the host.
    Event(MeshEvent<V, C>),
}

/// An event for the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MeshEvent<V, C> {
    /// Another node has written or deleted one of the host's values.
    Changed {
        /// The key that changed.
        key: Arc<[u8]>,
        /// The new value, or `None` for a deletion.
        value: Option<V>,
    },
    /// All steady nodes know this node's rows up to this number. The number decreases when a node joins.
    Known(u64),
    /// A message has arrived. If it has a number, the host must [answer](super::Mesh::answer) it.
    Arrived {
        /// The sending node. This is the local node for a share group message whose members on another node are gone.
        from: Origin,
        /// The message's number, or `None` for QoS 0.
        number: Option<u64>,
        /// The local subscribers that should receive the message.
        audience: Audience,
        /// Topic and content.
        content: C,
    },
    /// A message was sent on to another node, for share groups that the first receiver cannot serve because it is lost,
    /// no longer has members, or rejected the message. Anyone waiting for the first response must also wait for this
    /// one.
    Redirected {
        /// The first receiver.
        from: NodeId,
        /// The message's number for that receiver.
        number: u64,
        /// The new receiver, and the message's number for it.
        sent: SentForward,
    },
    /// A node has responded to a message. A share group that no longer has members does not cause a rejection.
    Answered {
        /// The responding node.
        by: NodeId,
        /// The message's number.
        number: u64,
        /// Whether the message was accepted.
        answer: ForwardResult,
    },
    /// A node has become steady, quiet or lost. Publishers do not wait for responses from a node that is not steady;
    /// messages for it are kept and sent later.
    Presence(NodeId, PeerLiveness),
    /// A node is no longer in the cluster. Messages for it are dropped.
    Left(NodeId),
    /// Number of messages dropped because their node is unreachable or has left.
    Dropped(u64),
    /// Two processes have the same node ID (possibly this node's), because one runs on a copy of the other's store. The
    /// connection leads to the process that this node ignores. One of the two must restart with an empty store.
    Copied(NodeId, ConnectionId),
}

/// The result of sending a message to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SentForward {
    /// The receiving node.
    pub to: NodeId,
    /// The message's number. `None` if it needs no response, or if it was not sent because
    /// [`OUTGOING_BYTES_MAX`](crate::limits::OUTGOING_BYTES_MAX) or its tenant's share was reached.
    pub number: Option<u64>,
    /// True if the node is steady, in which case the publisher must wait for its response. For any other node, the host
    /// must store the message before acknowledging it.
    pub is_awaited: bool,
}
