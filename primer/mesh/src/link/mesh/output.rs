//! Actions for the driver, and events for the host.

use std::sync::Arc;

use super::{
    peer::{ConnectionId, Presence},
    value::Value,
};
use crate::{
    id::{NodeId, Origin},
    link::{forwards::Answer, frame::Frame},
    routes::Audience,
};

/// Action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output<V, C> {
    /// Connect to a node at its addresses, which are in its [`member`](super::Mesh::member) row.
    Dial(NodeId),
    /// Connect to the configured address with this index.
    DialSeed(usize),
    /// Send a frame. The frames of a connection arrive in order, or the connection ends. If too many wait, the driver
    /// may drop rows, relayed frames and messages without an answer.
    Send(ConnectionId, Frame<Value<V>, C>),
    /// Close a connection.
    Close(ConnectionId),
    /// Call [`Mesh::resume`](super::Mesh::resume) from the task that reads the connection. Messages then reach the host
    /// in their order, also if other connections have other threads.
    Resume(ConnectionId),
    /// Tell the host.
    Event(Event<V, C>),
}

/// Event for the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event<V, C> {
    /// Another node has written or deleted a value of the host.
    Changed {
        /// The key.
        key: Arc<[u8]>,
        /// The value; `None` for a deletion.
        value: Option<V>,
    },
    /// All steady nodes know the rows of this node up to this number. The number falls when a node joins.
    Known(u64),
    /// A message has arrived. If it has a number, the host must [answer](super::Mesh::answer) it.
    Arrived {
        /// Node that has sent the message. It is this node for a message for a share group whose members at another
        /// node are gone.
        from: Origin,
        /// Number of the message; `None` for QoS 0.
        number: Option<u64>,
        /// Subscribers of this node that get the message.
        audience: Audience,
        /// The message.
        content: C,
    },
    /// A message was sent to a further node, for share groups that the first receiver cannot serve: it is lost, has no
    /// members any more, or has refused the message. Whoever waits for the first answer waits for this one as well.
    Redirected {
        /// First receiver.
        from: NodeId,
        /// Number of the message there.
        number: u64,
        /// Further receiver, and number of the message there.
        sent: Sent,
    },
    /// A node has answered a message. A share group that has no members any more is no reason for a refusal.
    Answered {
        /// The node.
        by: NodeId,
        /// Number of the message.
        number: u64,
        /// The answer.
        answer: Answer,
    },
    /// A node has become steady, quiet or lost. Publishers do not wait for the answers of a node that is not steady.
    /// Its messages are kept and sent later.
    Presence(NodeId, Presence),
    /// A node is not in the cluster any more. Messages for it are dropped.
    Left(NodeId),
    /// Number of messages that were dropped because their node is away or has left.
    Dropped(u64),
    /// Two processes have the identifier of a node, which can be this one, because the store of one is a copy. The
    /// connection leads to the process that does not count here. One of the two must begin with an empty store.
    Copied(NodeId, ConnectionId),
}

/// Message for another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sent {
    /// The node.
    pub to: NodeId,
    /// Number of the message; `None` for a message that needs no answer, and if
    /// [`OUTGOING_BYTES_MAX`](crate::limits::OUTGOING_BYTES_MAX) or the share of its tenant was reached, and the
    /// message was not sent.
    pub number: Option<u64>,
    /// True if the node is steady, so that the publisher has to wait for the answer. The host must store messages for
    /// other nodes before it acknowledges them.
    pub is_awaited: bool,
}
