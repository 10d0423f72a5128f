//! Requests over the [typed channels](primer_mesh::channel): their handlers, and the waits for their answers.
//!
//! Rows take other ways, so a request can overtake them. A request that relies on a row first waits for
//! [`Cluster::routes_known`].

use std::{collections::BTreeMap, fmt::Debug, sync::Arc};

use parking_lot::RwLock;
use primer_core::message::Message;
use primer_mesh::{
    channel::{CallReply, CallRequest, Encoded, Request, own_parcel},
    id::NodeId,
    link::forwards::Parcel,
};

use super::{Cluster, ReplyTo, calls::CallHandler, confirmation::Confirmation};

/// Means to confirm one request. The sender waits for that, or until this node falls silent.
#[derive(Debug)]
#[must_use = "the sender waits for the confirmation"]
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

fn decode<R: Request>(bytes: &[u8]) -> Option<R> {
    let request = R::from_bytes(bytes);
    if request.is_none() {
        tracing::warn!("Ignored a damaged request on {}: run the same version of Primer on all nodes", R::CHANNEL);
    }
    request
}

/// # Requests to other nodes
impl Cluster {
    /// Sends a request. The confirmation is [unanswered](Confirmation::then) if the node is or falls silent; the
    /// request may still arrive later.
    pub fn send<R: Request>(&self, node: NodeId, request: &R) -> Arc<Confirmation> {
        let parcel = Encoded::new(request).parcel();
        self.0.act_now(|endpoint, now_ms| endpoint.send_to(now_ms, node, parcel))
    }

    /// Sends a request to all other nodes, and ignores their answers. A node that is silent gets the request later.
    pub fn tell_all<R: Request>(&self, request: &R) {
        let Parcel { bytes, content, .. } = Encoded::new(request).parcel();
        self.0.act_now(|endpoint, _| endpoint.mesh.tell_all(bytes, &content));
    }

    /// Sends a request. Returns `None` if the request was not sent, and never arrives.
    pub(crate) fn try_send<R: Request>(&self, node: NodeId, request: &Encoded<R>) -> Option<Arc<Confirmation>> {
        self.0.act_now(|endpoint, _| endpoint.try_send_to(node, request.parcel()))
    }

    /// Sends the reply to a call, which waits in memory while the caller's node does not answer. Returns false if the
    /// reply was not sent, and never arrives.
    pub(crate) fn send_reply(&self, node: NodeId, reply: &Message) -> bool {
        self.0.act_now(|endpoint, _| {
            // A waiting reply must leave the reserve to the notices that follow the end of a cut.
            let at_once = Parcel { may_use_reserve: true, ..own_parcel(reply) };
            endpoint.mesh.send_to(node, at_once).is_some() || endpoint.mesh.send_or_keep(node, own_parcel(reply))
        })
    }
}
