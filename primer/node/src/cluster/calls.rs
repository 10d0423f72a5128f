//! Calls, which are the only way for a node to get a result from another node (docs/design/cluster.md#calls).
//!
//! A call and its reply each carry a body of bytes, and stay in order with their sender's other messages. A [`Call`]
//! adds types to both, encoded as JSON. The wait for a reply ends if the other node goes silent or restarts.

use std::{collections::BTreeMap, pin::Pin, sync::Arc};

use primer_mesh::{log::wire::Bytes, membership::ObservedMember};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::oneshot;

use super::NodeId;

/// A request that a node answers from its own state, whether it was made locally or by another node.
///
/// [`Channels::serve_call`](super::Channels::serve_call) makes a node answer the others, and `Backend::gather` sends
/// the request.
pub trait Call: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// The call's name, which starts with `$cluster/`.
    const CHANNEL: &'static str;

    /// The node state that is used to answer the call.
    type State: Send + Sync + 'static;

    /// One node's reply.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Returns the local node's reply, or `None` if it cannot reply right now and should be reported as missing.
    fn answer(self, state: &Arc<Self::State>) -> impl Future<Output = Option<Self::Reply>> + Send;
}

/// The nodes' replies to one call.
#[derive(Debug)]
pub struct Replies<R> {
    /// The replies, each with its node's name.
    pub by_node: Vec<(String, R)>,
    /// Nodes that are silent, are slow, or do not serve the call.
    pub missing: Vec<String>,
}

impl<R> Default for Replies<R> {
    fn default() -> Self {
        Self { by_node: Vec::new(), missing: Vec::new() }
    }
}

/// Why a call received no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoReply {
    /// The node is silent, or too much is queued for it. The call will never arrive.
    Unsent,
    /// The node went silent without confirming the call. It probably has not received it, but still might.
    Unconfirmed,
    /// The node received the call, but has since gone silent or cannot reply.
    Unanswered,
}

/// A function that starts answering a call's body, or returns `None` if it cannot.
pub(super) type CallHandler = dyn Fn(Bytes) -> Option<ReplyFuture> + Send + Sync;

pub(super) type ReplyFuture = Pin<Box<dyn Future<Output = Option<Vec<u8>>> + Send>>;

/// This node's calls that are waiting for replies, by number.
pub(super) type PendingCalls = BTreeMap<u64, PendingCall>;

#[derive(Debug)]
pub(super) struct PendingCall {
    pub(crate) node: NodeId,
    pub(crate) term: u64,
    pub(crate) reply: oneshot::Sender<Bytes>,
}

impl PendingCall {
    pub(super) fn may_get_reply(&self, members: &[ObservedMember]) -> bool {
        !self.reply.is_closed() && steady_term(members, self.node) == Some(self.term)
    }
}

pub(super) fn steady_term(members: &[ObservedMember], node: NodeId) -> Option<u64> {
    let member = members.iter().find(|member| member.candidate.node == node && member.is_steady)?;
    Some(member.candidate.term)
}
