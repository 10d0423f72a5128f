//! Requests over the [typed channels](primer_mesh::channel): their handlers, and the waits for their answers.
//!
//! Rows take other ways, so a request can overtake them. A request that relies on a row first waits for
//! [`Cluster::routes_known`].

use std::{collections::BTreeMap, fmt::Debug, sync::Arc, time::Duration};

use parking_lot::RwLock;
use primer_core::message::Message;
use primer_mesh::{
    channel::{CallReply, CallRequest, Encoded, Request},
    id::NodeId,
    log::wire::Bytes,
};

use super::{
    Cluster, MESH_TICK_MS, ReplyTo,
    calls::{Call, CallHandler, Replying, steady_term},
};
use crate::system::spawn;

/// Means to confirm one request. The sender waits for that, or until this node falls silent.
#[derive(Debug)]
#[must_use = "the sender keeps waiting unless the request is confirmed"]
pub struct Responder {
    cluster: Cluster,
    to: Option<ReplyTo>,
}

impl Responder {
    /// Tells the sender that its request is carried out.
    pub fn confirm(self) {
        self.cluster.answer(self.to.map(|to| (to, Ok(()))).as_slice());
    }
}

/// Function that decodes and handles a request.
type Handler = dyn Fn(&[u8], Responder) + Send + Sync;

/// Handlers of a node for requests and calls, by name.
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
    /// Sets the handler of a channel. The handler runs in the task of the connection, and must return soon. It must not
    /// own a handle of the node, which would then never be freed.
    pub fn serve<R: Request>(&self, handle: impl Fn(R, Responder) + Send + Sync + 'static) {
        let handler = move |bytes: &[u8], responder: Responder| match decode(bytes) {
            Some(request) => handle(request, responder),
            None => responder.confirm(),
        };
        self.requests.write().insert(R::CHANNEL, Arc::new(handler));
    }

    /// Passes a request of another node to its handler.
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

fn decode<R: Request>(bytes: &[u8]) -> Option<R> {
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
