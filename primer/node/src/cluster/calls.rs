//! Calls: the one way in which a node gets a result from another node (docs/design/cluster.md#calls).
//!
//! A call and its reply each have a body of bytes, and keep their order among the messages of their sender. A [`Call`]
//! gives both a type, in JSON. The wait for a reply ends when the other node falls silent or restarts.

use std::{collections::BTreeMap, pin::Pin, sync::Arc};

use primer_mesh::{log::wire::Bytes, membership::ObservedMember};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::oneshot;

use super::NodeId;

/// Request that a node answers from its own state, whether it comes from that node or from another one.
///
/// [`Channels::serve_call`](super::Channels::serve_call) lets a node answer the others, and `Backend::gather` asks.
pub trait Call: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// Name of the call, which begins with `$cluster/`.
    const CHANNEL: &'static str;

    /// Part of a node that answers.
    type State: Send + Sync + 'static;

    /// Reply of one node.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Returns the reply of the local node; `None` if it cannot reply now, and so counts as missing.
    fn answer(self, state: &Arc<Self::State>) -> impl Future<Output = Option<Self::Reply>> + Send;
}

/// Replies of nodes to one call.
#[derive(Debug)]
pub struct Replies<R> {
    /// Replies, each with the name of its node.
    pub by_node: Vec<(String, R)>,
    /// Nodes that are silent or slow, or do not serve the call.
    pub missing: Vec<String>,
}

impl<R> Default for Replies<R> {
    fn default() -> Self {
        Self { by_node: Vec::new(), missing: Vec::new() }
    }
}

/// Reason why a call has no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoReply {
    /// The node is silent, or too much waits for it. The call never arrives.
    Unsent,
    /// The node has fallen silent without confirming the call. It has probably not got it, but still may.
    Unconfirmed,
    /// The node has got the call, and has fallen silent since, or cannot reply.
    Unanswered,
}

/// Function that begins to answer the body of a call; `None` if it cannot.
pub(super) type CallHandler = dyn Fn(Bytes) -> Option<Replying> + Send + Sync;

pub(super) type Replying = Pin<Box<dyn Future<Output = Option<Vec<u8>>> + Send>>;

/// Calls of this node that wait for their replies, by number.
pub(super) type Callers = BTreeMap<u64, Caller>;

#[derive(Debug)]
pub(super) struct Caller {
    pub(crate) node: NodeId,
    pub(crate) term: u64,
    pub(crate) reply: oneshot::Sender<Bytes>,
}

impl Caller {
    pub(super) fn may_get_reply(&self, members: &[ObservedMember]) -> bool {
        !self.reply.is_closed() && steady_term(members, self.node) == Some(self.term)
    }
}

pub(super) fn steady_term(members: &[ObservedMember], node: NodeId) -> Option<u64> {
    let member = members.iter().find(|member| member.candidate.node == node && member.is_steady)?;
    Some(member.candidate.term)
}
