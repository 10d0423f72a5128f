//! Calls: the one way in which a node gets a result from another node (docs/design/cluster.md#calls).
//!
//! A call and its reply each have a body of bytes, and keep their order among the messages of their sender. A [`Call`]
//! gives both a type, in JSON. The wait for a reply ends when the other node falls silent or restarts.

use std::{collections::BTreeMap, pin::Pin, sync::Arc, time::Duration};

use primer_mesh::{
    channel::{CallReply, CallRequest},
    log::wire::Bytes,
    membership::ObservedMember,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::oneshot;

use super::{Channels, Cluster, Confirmation, Encoded, MESH_TICK_MS, NodeId};
use crate::system::{random, spawn};

/// Request that a node answers from its own state, whether it comes from that node or from another one.
///
/// [`Channels::serve_call`] lets a node answer the others, and `Backend::gather` asks.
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

type Replying = Pin<Box<dyn Future<Output = Option<Vec<u8>>> + Send>>;

/// Calls of this node that wait for their replies, by number.
pub(super) type Callers = BTreeMap<u64, Caller>;

#[derive(Debug)]
pub(super) struct Caller {
    node: NodeId,
    term: u64,
    reply: oneshot::Sender<Bytes>,
}

impl Caller {
    pub(super) fn may_get_reply(&self, members: &[ObservedMember]) -> bool {
        !self.reply.is_closed() && steady_term(members, self.node) == Some(self.term)
    }
}

fn steady_term(members: &[ObservedMember], node: NodeId) -> Option<u64> {
    let member = members.iter().find(|member| member.candidate.node == node && member.is_steady)?;
    Some(member.candidate.term)
}

impl Channels {
    /// Sets the handler of a call, under the terms of [`serve`](Self::serve). Each future runs as a task of its own.
    /// The handler and the future return `None` if the node cannot reply.
    pub fn serve_bytes<F>(&self, name: &'static str, handle: impl Fn(Bytes) -> Option<F> + Send + Sync + 'static)
    where
        F: Future<Output = Option<Vec<u8>>> + Send + 'static,
    {
        let handler = move |body| -> Option<Replying> { Some(Box::pin(handle(body)?)) };
        self.calls.write().insert(name, Arc::new(handler));
    }

    /// Answers a typed call of other nodes, for as long as `state` lives. They have checked the rights of their caller.
    pub fn serve_call<C: Call>(&self, state: &Arc<C::State>) {
        let state = Arc::downgrade(state);
        self.serve_bytes(C::CHANNEL, move |json| {
            let call: C = serde_json::from_slice(&json).ok()?;
            let state = state.upgrade()?;
            Some(async move { serde_json::to_vec(&call.answer(&state).await?).ok() })
        });
    }

    pub(super) fn handle_call(&self, cluster: &Cluster, CallRequest { from, term, number, name, body }: CallRequest) {
        if steady_term(cluster.membership().members(), cluster.node()) != Some(term) {
            return;
        }
        let handler = self.calls.read().get(&*name).cloned();
        let replying = handler.and_then(|handler| handler(body));
        let cluster = cluster.clone();
        spawn(async move {
            let body = async { replying?.await }.await.map(Bytes::from);
            let reply = Encoded::new(&CallReply { number, body }).parcel().content.message;
            // The caller waits for as long as the link works, even if that is too full for a while.
            let is_awaited =
                || !cluster.has_ended() && steady_term(cluster.membership().members(), NodeId(from)).is_some();
            while !cluster.send_reply(NodeId(from), &reply) && is_awaited() {
                tokio::time::sleep(Duration::from_millis(MESH_TICK_MS)).await;
            }
        });
    }
}

/// # Calls to other nodes
impl Cluster {
    /// Calls the handler `name` at a node, and returns its reply. Waits for as long as that node answers heartbeats.
    ///
    /// # Errors
    /// See [`NoReply`].
    pub async fn call_bytes(&self, node: NodeId, name: &str, body: impl Into<Bytes>) -> Result<Bytes, NoReply> {
        let (arrival, reply) = self.begin_call(node, name, body.into()).ok_or(NoReply::Unsent)?;
        let has_arrived = || arrival.is_complete() && !arrival.is_unanswered();
        reply.await.map_err(|_| if has_arrived() { NoReply::Unanswered } else { NoReply::Unconfirmed })
    }

    /// Does the same for a typed call.
    pub async fn call<C: Call>(&self, node: NodeId, call: &C) -> Option<C::Reply> {
        let json = serde_json::to_vec(call).ok()?;
        serde_json::from_slice(&self.call_bytes(node, C::CHANNEL, json).await.ok()?).ok()
    }

    fn begin_call(
        &self,
        node: NodeId,
        name: &str,
        body: Bytes,
    ) -> Option<(Arc<Confirmation>, oneshot::Receiver<Bytes>)> {
        let term = steady_term(self.membership().members(), node)?;
        let number = random();
        let request = Encoded::new(&CallRequest { from: self.node().0, term, number, name: name.to_owned(), body });
        // Under the lock, so that neither the reply nor a stop comes before the caller is listed.
        self.0.act_now(|endpoint, _| {
            if self.has_ended() {
                return None;
            }
            let arrival = endpoint.try_send_to(node, request.parcel())?;
            let (reply, receiver) = oneshot::channel();
            self.0.callers.lock().insert(number, Caller { node, term, reply });
            Some((arrival, receiver))
        })
    }

    pub(super) fn handle_reply(&self, CallReply { number, body }: CallReply) {
        let caller = self.0.callers.lock().remove(&number);
        if let Some((caller, body)) = caller.zip(body) {
            // The caller may have given up.
            let _ = caller.reply.send(body);
        }
    }
}
