//! Requests over the [typed channels](primer_mesh::channel): their handlers, and the waits for their answers.
//!
//! Rows take other ways, so a request can overtake them. A request that relies on a row first waits for
//! [`Cluster::routes_known`].

use std::{collections::BTreeMap, fmt::Debug, marker::PhantomData, sync::Arc};

use parking_lot::RwLock;
use primer_core::{commit::Refused, message::Message};
use primer_mesh::{
    channel::{Answer, Encoded, Request, own_parcel},
    endpoint::content::Forwarded,
    forwards::Parcel,
    id::NodeId,
};

use super::{Cluster, ReplyTo, confirmation::Confirmation};

/// Means to answer one request. The sender waits until the answer comes, or until this node falls silent.
#[derive(Debug)]
#[must_use = "the sender waits for the answer"]
pub struct Responder<A> {
    pub(super) cluster: Cluster,
    to: Option<ReplyTo>,
    answer: PhantomData<fn(A)>,
}

impl<A: Answer> Responder<A> {
    /// Sends the answer.
    pub fn send(self, answer: &A) {
        let code = answer.to_code().map_or(Ok(()), Err);
        self.cluster.answer(self.to.map(|to| (to, code)).as_slice());
    }
}

/// Function that decodes and handles a request. Returns `None`, and leaves the answer to the caller, if it is damaged.
type Handler = dyn Fn(&Cluster, &[u8], Option<ReplyTo>) -> Option<()> + Send + Sync;

/// Handlers of a node, by channel.
#[derive(Default)]
pub struct Channels(RwLock<BTreeMap<&'static str, Arc<Handler>>>);

impl Debug for Channels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.read().keys()).finish()
    }
}

impl Channels {
    /// Sets the handler of a channel. The handler runs in the task of the connection, and must return soon. It must not
    /// own a handle of the node, which would then never be freed.
    pub fn serve<R: Request>(&self, handle: impl Fn(R, Responder<R::Answer>) + Send + Sync + 'static) {
        self.serve_encoded(R::CHANNEL, move |bytes, responder| {
            handle(R::from_bytes(bytes)?, responder);
            Some(())
        });
    }

    /// Like [`serve`](Self::serve), for a handler that decodes its requests, and returns `None` for a damaged one.
    pub(super) fn serve_encoded<A>(
        &self,
        channel: &'static str,
        handle: impl Fn(&[u8], Responder<A>) -> Option<()> + Send + Sync + 'static,
    ) {
        let handler = move |cluster: &Cluster, bytes: &[u8], to| {
            handle(bytes, Responder { cluster: cluster.clone(), to, answer: PhantomData })
        };
        self.0.write().insert(channel, Arc::new(handler));
    }

    /// Passes a request of another node to its handler.
    pub(crate) fn dispatch(&self, cluster: &Cluster, request: &Message, reply_to: Option<ReplyTo>) {
        let channel = request.topic();
        let handler = self.0.read().get(channel).cloned();
        if let Some(handler) = handler {
            if handler(cluster, request.payload(), reply_to).is_some() {
                return;
            }
            tracing::warn!("Ignored a damaged request on {channel}: run the same version of Primer on all nodes");
        }
        cluster.answer(reply_to.map(|to| (to, Ok(()))).as_slice());
    }
}

/// # Requests to other nodes
impl Cluster {
    /// Sends a request. The confirmation is [unanswered](Confirmation::then) if the node is or falls silent; the
    /// request may still arrive later.
    pub fn send<R: Request<Answer = ()>>(&self, node: NodeId, request: &R) -> Arc<Confirmation> {
        let parcel = Encoded::new(request).parcel();
        self.0.act_now(|endpoint, now_ms| endpoint.send_to(now_ms, node, parcel))
    }

    /// Sends a request, and returns the answer; `None` if the node is silent, or does not know the channel.
    pub async fn ask<R: Request>(&self, node: NodeId, request: &R) -> Option<R::Answer> {
        self.ask_encoded(node, Encoded::new(request).parcel()).await
    }

    /// Like [`ask`](Self::ask), for a request that is encoded already.
    pub(super) async fn ask_encoded<A: Answer>(&self, node: NodeId, request: Parcel<Forwarded>) -> Option<A> {
        let answered = self.0.act_now(|endpoint, _| endpoint.try_send_to(node, request))?;
        let code = match answered.wait().await {
            Err(Refused::ByNode(code)) => Some(code),
            _ if answered.is_unanswered() => return None,
            _ => None,
        };
        A::from_code(code)
    }

    /// Sends a request to all other nodes, and ignores their answers. A node that is silent gets the request later.
    pub fn tell_all<R: Request<Answer = ()>>(&self, request: &R) {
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
