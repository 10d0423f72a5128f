//! Requests over [typed channels](primer_mesh::channel): their handlers, and waiting for their responses.
//!
//! Rows travel by other paths, so a request can overtake them. A request that depends on a row must first wait for
//! [`Cluster::routes_known`].

use std::{collections::BTreeMap, fmt::Debug, sync::Arc, time::Duration};

use parking_lot::RwLock;
use primer_core::message::Message;
use primer_mesh::{
    channel::{CallReply, CallRequest, EncodedRequest, PeerRequest},
    id::NodeId,
    log::wire::Bytes,
};

use super::{
    Cluster, MESH_TICK_MS, ReplyTo,
    calls::{Call, CallHandler, ReplyFuture, steady_term},
};
use crate::system::spawn;

/// A handle for confirming one request. The sender waits until it is confirmed or this node goes silent.
#[derive(Debug)]
#[must_use = "the sender keeps waiting unless the request is confirmed"]
pub struct Responder {
    cluster: Cluster,
    to: Option<ReplyTo>,
}

impl Responder {
    /// Notifies the sender that its request has been carried out.
    pub fn confirm(self) {
        self.cluster.answer(self.to.map(|to| (to, Ok(()))).as_slice());
    }
}

/// A function that decodes and handles a request.
type Handler = dyn Fn(&[u8], Responder) + Send + Sync;

/// A node's request and call handlers, by name.
#[derive(Default)]
pub struct Channels {
    requests: RwLock<BTreeMap<&'static str, Arc<Handler>>>,
    pub(super) calls: RwLock<BTreeMap<&'static str, Arc<CallHandler>>>,
}

impl Debug for Channels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.requests.read().keys()).entries(self.calls.read().keys()).finish()
    }
}

impl Channels {
    /// Sets a channel's handler. The handler runs on the connection's task and must return quickly. It must not own a
    /// handle to the node, or the node would never be freed.
    pub fn serve<R: PeerRequest>(&self, handle: impl Fn(R, Responder) + Send + Sync + 'static) {
        let handler = move |bytes: &[u8], responder: Responder| match decode(bytes) {
            Some(request) => handle(request, responder),
            None => responder.confirm(),
        };
        self.requests.write().insert(R::CHANNEL, Arc::new(handler));
    }

    /// Passes another node's request to its handler.
    pub(crate) fn dispatch(&self, cluster: &Cluster, request: &Message, reply_to: Option<ReplyTo>) {
        let responder = Responder { cluster: cluster.clone(), to: reply_to };
        let bytes = request.payload();
        let handler = self.requests.read().get(request.topic()).cloned();
        if let Some(handler) = handler {
            return handler(bytes, responder);
        }
        match request.topic() {
            CallRequest::CHANNEL if let Some(call) = decode(bytes) => self.handle_call(cluster, call),
            CallReply::CHANNEL if let Some(reply) = decode(bytes) => cluster.handle_reply(reply),
            _ => {}
        }
        responder.confirm();
    }
}

/// Calls.
impl Channels {
    /// Sets a call's handler, subject to the same rules as [`serve`](Self::serve). Each future runs as its own task.
    /// Both the handler and the future return `None` if the node cannot reply.
    pub fn serve_bytes<F>(&self, name: &'static str, handle: impl Fn(Bytes) -> Option<F> + Send + Sync + 'static)
    where
        F: Future<Output = Option<Vec<u8>>> + Send + 'static,
    {
        let handler = move |body| -> Option<ReplyFuture> { Some(Box::pin(handle(body)?)) };
        self.calls.write().insert(name, Arc::new(handler));
    }

    /// Answers a typed call from other nodes for as long as `state` is alive. The calling node has already checked its
    /// caller's permissions.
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
            let reply = EncodedRequest::new(&CallReply { number, body }).parcel().content.message;
            // The caller keeps waiting as long as the link works, even if it is temporarily too full.
            let is_awaited =
                || !cluster.has_ended() && steady_term(cluster.membership().members(), NodeId(from)).is_some();
            while !cluster.send_reply(NodeId(from), &reply) && is_awaited() {
                tokio::time::sleep(Duration::from_millis(MESH_TICK_MS)).await;
            }
        });
    }
}

fn decode<R: PeerRequest>(bytes: &[u8]) -> Option<R> {
    let request = R::from_bytes(bytes);
    if request.is_none() {
        tracing::warn!(
            channel = R::CHANNEL,
            hint = "run the same version of Primer on all nodes",
            "ignoring malformed cluster request"
        );
    }
    request
}
