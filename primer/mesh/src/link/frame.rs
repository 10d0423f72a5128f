//! The frames exchanged between nodes.

use primer_core::time::ClusterTime;

use super::forwards::{Forward, Reply};
use crate::{
    id::{Mark, NodeId, Origin},
    routes::Audience,
    table::{Batch, Difference, FeedDigest},
};

/// The sender's clock readings. Both are 0 in most heartbeats.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClockReadings {
    /// The sender's cluster time.
    pub cluster_time: ClusterTime,
    /// Wall-clock time in milliseconds since the Unix epoch.
    pub wall_ms: u64,
}

/// A frame sent between two nodes. `V` is the row value type, and `C` is the message type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame<V, C> {
    /// The first frame that each side sends on a connection.
    Hello {
        /// The sending node and its term.
        origin: Origin,
        /// The rows that the sender has.
        known: FeedDigest,
        /// True if this is a response to a hello.
        is_answer: bool,
        /// The sender's clock readings.
        times: ClockReadings,
    },
    /// All further frames from the sender arrive on this path. Frames on other paths are ignored until a switch with a
    /// higher number.
    Switch(u64),
    /// The last frame on the path that was replaced by the switch with this number.
    Flush(u64),
    /// Response to a flush: all frames before it have arrived.
    Flushed(u64),
    /// The only frame sent to a node that an operator has removed from the cluster. It is handled entirely by the
    /// driver.
    Removed,
    /// A heartbeat.
    Beat {
        /// How many times the sender has received anything from the receiver. A change proves that both directions
        /// work.
        heard: u64,
        /// Nodes that the sender knows about but cannot reach directly.
        misses: Vec<NodeId>,
        /// The sender's clock readings.
        times: ClockReadings,
        /// True if messages for the receiver are being delayed by seconds at the sender.
        is_slow: bool,
        /// True if this is a reply to a WAN heartbeat, and needs no reply itself.
        is_reply: bool,
    },
    /// A frame for a node that its sender cannot reach directly.
    Relay {
        /// Sender of the inner frame.
        from: Origin,
        /// Receiver of the inner frame. Term 0 matches any term.
        to: Origin,
        /// The frame being relayed.
        frame: Box<Self>,
    },
    /// New rows from one node, which is not necessarily the sender.
    Rows(Batch<V>),
    /// Announces that the sender has all rows from certain origins, each up to a mark.
    Announce {
        /// The last row that the sender has from each origin.
        marks: Vec<Mark>,
        /// True if these rows are not being pushed, so a receiver that is missing them should request them immediately.
        is_eager: bool,
    },
    /// Asks the receiver to start pushing this writer's new rows.
    Graft(NodeId),
    /// Asks the receiver to stop pushing this writer's rows.
    Prune(NodeId),
    /// Rows that the receiver is missing.
    Difference(Difference<V>),
    /// Requests a [`Difference`].
    Compare(FeedDigest),
    /// The sender has applied all of the receiver's rows up to this number in the receiver's term, and uses them for
    /// all later messages.
    Knows(u64),
    /// A message that needs a response.
    Forward(Forward<C>),
    /// The response to a run of consecutively numbered messages.
    Answer {
        /// Number of the first message.
        first: u64,
        /// Number of the last message.
        last: u64,
        /// The result on the receiving node.
        reply: Reply,
    },
    /// A message that needs no response and is never resent (QoS 0).
    Live(Audience, C),
    /// Like `Live`, but for nodes in another zone.
    Multicast(Multicast<C>),
}

/// A message that needs no response, in transit to the nodes in one zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Multicast<C> {
    /// The node on which the message was published.
    pub from: Origin,
    /// The frame's sequence number on that node.
    pub number: u64,
    /// The nodes that should receive the message, each with its subscribers.
    pub receivers: Vec<(NodeId, Audience)>,
    /// Topic and content.
    pub content: C,
}

impl<V, C> Frame<V, C> {
    /// Returns true for a message that needs no response.
    pub const fn is_live(&self) -> bool {
        matches!(self, Self::Live(..) | Self::Multicast(_))
    }

    /// Returns true if the sender's messages may arrive on a different connection after this frame. Before handling
    /// such a frame, the driver lets the host finish all earlier messages, and reads no other connection in the
    /// meantime.
    pub fn changes_path(&self) -> bool {
        match self {
            Self::Relay { frame, .. } => frame.changes_path(),
            _ => matches!(self, Self::Switch(_) | Self::Flush(_)),
        }
    }

    /// Returns true for any message, including a relayed one, and for a flush, which must not overtake messages.
    pub(crate) fn is_message(&self) -> bool {
        match self {
            Self::Relay { frame, .. } => frame.is_message(),
            _ => self.is_live() || matches!(self, Self::Forward(_) | Self::Flush(_)),
        }
    }

    /// Returns the row that must arrive before this frame from `sender` can be handled.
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
