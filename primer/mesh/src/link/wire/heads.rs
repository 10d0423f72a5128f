//! Heads of the frames, in the encoding of Protocol Buffers.
//!
//! A number of 0 and an empty list take no bytes. The tags of removed fields are not used again.

use std::collections::BTreeMap;

use prost::Message;

use crate::table::SavedWriter;

/// Number up to which the rows of an origin were seen.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct SeenHead {
    #[prost(fixed64, tag = "1")]
    pub(super) node: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) number: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct KnownHead {
    #[prost(message, repeated, tag = "1")]
    pub(super) seen: Vec<SeenHead>,
    #[prost(message, repeated, tag = "2")]
    pub(super) forgotten: Vec<SeenHead>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct HelloHead {
    #[prost(fixed64, tag = "1")]
    pub(super) node: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(message, optional, tag = "3")]
    pub(super) known: Option<KnownHead>,
    #[prost(bool, tag = "4")]
    pub(super) is_answer: bool,
    #[prost(uint64, tag = "5")]
    pub(super) cluster_ms: u64,
    #[prost(uint64, tag = "6")]
    pub(super) wall_ms: u64,
    /// Zeros that make the frame as long as a large packet, so that a path that loses large packets is never used.
    #[prost(bytes = "vec", tag = "15")]
    pub(super) padding: Vec<u8>,
}

/// Head of the frames with one number: switch, flush, knows.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct NumberHead {
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct BeatHead {
    #[prost(uint64, tag = "1")]
    pub(super) heard: u64,
    #[prost(fixed64, repeated, tag = "2")]
    pub(super) misses: Vec<u64>,
    #[prost(uint64, tag = "3")]
    pub(super) cluster_ms: u64,
    #[prost(uint64, tag = "4")]
    pub(super) wall_ms: u64,
    #[prost(bool, tag = "5")]
    pub(super) is_slow: bool,
    #[prost(bool, tag = "6")]
    pub(super) is_reply: bool,
}

/// The inner frame follows as the content.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct RelayHead {
    #[prost(fixed64, tag = "1")]
    pub(super) from: u64,
    #[prost(uint64, tag = "2")]
    pub(super) from_term: u64,
    #[prost(fixed64, tag = "3")]
    pub(super) to: u64,
    #[prost(uint64, tag = "4")]
    pub(super) to_term: u64,
}

/// Row. With `node` 0, node and term are those of the row before. With `number` 0, the number is one higher than there.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct RowHead {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    /// The value; missing for a deletion.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub(super) value: Option<Vec<u8>>,
    #[prost(uint64, tag = "3")]
    pub(super) cluster_ms: u64,
    /// Writer by the stamp; 0 for the node of the row.
    #[prost(fixed64, tag = "4")]
    pub(super) stamp_node: u64,
    #[prost(fixed64, tag = "5")]
    pub(super) node: u64,
    #[prost(uint64, tag = "6")]
    pub(super) term: u64,
    #[prost(uint64, tag = "7")]
    pub(super) number: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct RowsHead {
    #[prost(fixed64, tag = "1")]
    pub(super) node: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) after: u64,
    #[prost(message, repeated, tag = "4")]
    pub(super) rows: Vec<RowHead>,
}

/// Numbers of the rows of one origin, each as the distance from the one before.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct MarksHead {
    #[prost(fixed64, tag = "1")]
    pub(super) node: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(uint64, repeated, tag = "3")]
    pub(super) numbers: Vec<u64>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ListHead {
    #[prost(message, repeated, tag = "1")]
    pub(super) marks: Vec<MarksHead>,
    #[prost(message, repeated, tag = "2")]
    pub(super) seen: Vec<SeenHead>,
    #[prost(uint64, tag = "3")]
    pub(super) forgotten_cluster_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct DifferenceHead {
    #[prost(message, repeated, tag = "1")]
    pub(super) rows: Vec<RowHead>,
    #[prost(message, optional, tag = "2")]
    pub(super) known: Option<KnownHead>,
    #[prost(bool, tag = "3")]
    pub(super) has_more: bool,
    #[prost(uint64, tag = "4")]
    pub(super) forgotten_cluster_ms: u64,
    #[prost(message, optional, tag = "5")]
    pub(super) list: Option<ListHead>,
    #[prost(message, repeated, tag = "6")]
    pub(super) writers: Vec<SavedWriter>,
    #[prost(btree_map = "fixed32, uint64", tag = "7")]
    pub(super) restored: BTreeMap<u32, u64>,
}

/// Subscribers at the receiver that get a message. The content of the frame is the message.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct MessageHead {
    /// Number of the message; 0 for a message without an answer.
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(uint64, tag = "2")]
    pub(super) after: u64,
    #[prost(uint64, tag = "3")]
    pub(super) oldest: u64,
    /// True if only share groups get the message.
    #[prost(bool, tag = "4")]
    pub(super) is_for_groups_only: bool,
    #[prost(string, repeated, tag = "5")]
    pub(super) groups: Vec<String>,
    /// True if the receiver must not pass the message on to another node.
    #[prost(bool, tag = "6")]
    pub(super) is_final: bool,
    #[prost(bytes = "vec", optional, tag = "7")]
    pub(super) addressees: Option<Vec<u8>>,
    #[prost(uint64, tag = "8")]
    pub(super) after_row: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct AnswerHead {
    #[prost(uint64, tag = "1")]
    pub(super) first: u64,
    /// Number of further messages with the same answer.
    #[prost(uint64, tag = "3")]
    pub(super) more: u64,
    /// Reason code of a refusal; 0 for an accepted message.
    #[prost(uint32, tag = "2")]
    pub(super) reason: u32,
    #[prost(message, repeated, tag = "4")]
    pub(super) returned: Vec<ReturnedHead>,
}

/// Share group that has not taken a message.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ReturnedHead {
    #[prost(string, tag = "1")]
    pub(super) group: String,
    #[prost(uint32, tag = "2")]
    pub(super) reason: u32,
}

/// Value of a route.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ReadersHead {
    #[prost(message, repeated, tag = "1")]
    pub(super) scopes: Vec<ScopeHead>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ScopeHead {
    #[prost(message, repeated, tag = "1")]
    pub(super) rules: Vec<RuleHead>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct RuleHead {
    #[prost(bool, tag = "1")]
    pub(super) allows: bool,
    #[prost(string, tag = "2")]
    pub(super) filter: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct AnnounceHead {
    #[prost(message, repeated, tag = "1")]
    pub(super) marks: Vec<SeenHead>,
    #[prost(bool, tag = "2")]
    pub(super) is_eager: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct EdgeHead {
    #[prost(fixed64, tag = "1")]
    pub(super) writer: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct MulticastHead {
    #[prost(fixed64, tag = "1")]
    pub(super) from: u64,
    #[prost(uint64, tag = "2")]
    pub(super) from_term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) number: u64,
    #[prost(message, repeated, tag = "4")]
    pub(super) receivers: Vec<ReceiverHead>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ReceiverHead {
    #[prost(fixed64, tag = "1")]
    pub(super) node: u64,
    #[prost(message, required, tag = "2")]
    pub(super) audience: MessageHead,
}
