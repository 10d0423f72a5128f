//! Frame headers, encoded as Protocol Buffers.
//!
//! Zeros and empty lists take up no bytes. Tags of removed fields are never reused.

use std::collections::BTreeMap;

use prost::Message;

use crate::table::SavedWriter;

/// The highest row number seen from an origin.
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
    /// Zeros that pad the frame to the size of a large packet, so that a path that drops large packets is never used.
    #[prost(bytes = "vec", tag = "15")]
    pub(super) padding: Vec<u8>,
}

/// Header of the frames that carry a single number: switch, flush and knows.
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

/// A row. If `node` is 0, the node and term are the same as in the previous row. If `number` is 0, the number is the
/// previous row's plus one.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct RowHead {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    /// Absent for a deletion.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub(super) value: Option<Vec<u8>>,
    #[prost(uint64, tag = "3")]
    pub(super) cluster_ms: u64,
    /// The writer named in the stamp, or 0 if it is the row's own node.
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

/// One origin's row numbers, delta-encoded.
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

/// Selects the subscribers on the receiving node. The message itself is the frame's content.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct MessageHead {
    /// The message number, or 0 if no answer is expected.
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(uint64, tag = "2")]
    pub(super) after: u64,
    #[prost(uint64, tag = "3")]
    pub(super) oldest: u64,
    /// True if the message is only for share groups.
    #[prost(bool, tag = "4")]
    pub(super) is_for_groups_only: bool,
    #[prost(string, repeated, tag = "5")]
    pub(super) groups: Vec<String>,
    /// True if the receiver must not forward the message to another node.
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
    /// Number of subsequent messages that have the same answer.
    #[prost(uint64, tag = "3")]
    pub(super) more: u64,
    /// Reason code for a rejection, or 0 if the message was accepted.
    #[prost(uint32, tag = "2")]
    pub(super) reason: u32,
    #[prost(message, repeated, tag = "4")]
    pub(super) returned: Vec<ReturnedHead>,
}

/// A share group that did not accept the message.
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
