//! Frames that two nodes exchange.

use primer_core::time::ClusterTime;

use super::forwards::{Forward, Reply};
use crate::{
    id::{Mark, NodeId, Origin},
    routes::Audience,
    table::{Batch, Difference, Known},
};

/// Times of a frame's sender. Both are 0 in most heartbeats.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Times {
    /// Cluster time.
    pub cluster_time: ClusterTime,
    /// Milliseconds since 1970 by the wall clock.
    pub wall_ms: u64,
}

/// Frame between two nodes. `V` is the type of the rows' values, `C` of the messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame<V, C> {
    /// First frame of each side on a connection.
    Hello {
        /// Sender.
        origin: Origin,
        /// Rows that the sender has.
        known: Known,
        /// True if this is the answer to a hello.
        is_answer: bool,
        /// Times of the sender.
        times: Times,
    },
    /// All further frames of the sender come on this path. Frames on other paths are ignored until a switch with a
    /// higher number.
    Switch(u64),
    /// Last frame on the path that the switch with this number has replaced.
    Flush(u64),
    /// Answer to a flush: all frames before it have arrived.
    Flushed(u64),
    /// Only frame to a node that an operator has removed from the cluster. Concerns the driver alone.
    Removed,
    /// Sign of life.
    Beat {
        /// Number of times that the sender has received anything from the receiver. A change means that both directions
        /// work.
        heard: u64,
        /// Nodes that the sender knows and does not reach directly.
        misses: Vec<NodeId>,
        /// Times of the sender.
        times: Times,
        /// True if messages for the receiver wait for seconds at the sender.
        is_slow: bool,
        /// True for the reply to a heartbeat in a WAN, which gets no reply itself.
        is_reply: bool,
    },
    /// Frame for a node that its sender does not reach directly.
    Relay {
        /// Sender of the inner frame.
        from: Origin,
        /// Receiver of the inner frame. Term 0 stands for any term.
        to: Origin,
        /// Inner frame.
        frame: Box<Self>,
    },
    /// New rows of one node, which need not be the sender.
    Rows(Batch<V>),
    /// The sender has all rows of some origins, each up to a mark.
    Announce {
        /// The marks.
        marks: Vec<Mark>,
        /// True if no push of these rows is on its way, so that a receiver that lacks them asks at once.
        is_eager: bool,
    },
    /// Request to push the new rows of this writer from now on.
    Graft(NodeId),
    /// Request to push the rows of this writer no more.
    Prune(NodeId),
    /// Rows that the receiver lacks.
    Difference(Difference<V>),
    /// Request for a [`Difference`].
    Compare(Known),
    /// The sender has applied all rows of the receiver up to this number of the receiver's term. The sender uses these
    /// rows for all later messages.
    Knows(u64),
    /// Message that needs an answer.
    Forward(Forward<C>),
    /// Answer to messages with consecutive numbers.
    Answer {
        /// Number of the first message.
        first: u64,
        /// Number of the last message.
        last: u64,
        /// Result at the receiver.
        reply: Reply,
    },
    /// Message that needs no answer and is not repeated (QoS 0).
    Live(Audience, C),
    /// The same for nodes of another zone.
    Multicast(Multicast<C>),
}

/// Message that needs no answer, on its way to the nodes of one zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Multicast<C> {
    /// Node at which the message was published.
    pub from: Origin,
    /// Number of the frame at that node.
    pub number: u64,
    /// Nodes that get the message, each with its subscribers.
    pub receivers: Vec<(NodeId, Audience)>,
    /// The message.
    pub content: C,
}

impl<V, C> Frame<V, C> {
    /// Returns true for a message that needs no answer.
    pub const fn is_live(&self) -> bool {
        matches!(self, Self::Live(..) | Self::Multicast(_))
    }

    /// Returns true for a frame after which the sender's messages may come on another connection. The driver lets the
    /// host finish all earlier messages before it handles such a frame, and reads no other connection meanwhile.
    pub fn changes_path(&self) -> bool {
        match self {
            Self::Relay { frame, .. } => frame.changes_path(),
            _ => matches!(self, Self::Switch(_) | Self::Flush(_)),
        }
    }

    /// Returns true for any message, also a relayed one, and for the flush that has to stay behind it.
    pub(crate) fn is_message(&self) -> bool {
        match self {
            Self::Relay { frame, .. } => frame.is_message(),
            _ => self.is_live() || matches!(self, Self::Forward(_) | Self::Flush(_)),
        }
    }

    /// Returns the row that has to arrive before this frame of `sender`.
    pub(crate) fn row_before(&self, sender: Origin) -> Option<Mark> {
        let (origin, number) = match self {
            Self::Relay { from, frame, .. } => return frame.row_before(*from),
            Self::Forward(Forward { audience, .. }) | Self::Live(audience, _) => (sender, audience.after_row),
            Self::Multicast(Multicast { from, receivers, .. }) => {
                (*from, receivers.iter().map(|(_, audience)| audience.after_row).max()?)
            }
            _ => return None,
        };
        (number > 0).then_some(Mark { origin, number })
    }
}
