//! Typed channels for the requests of one node to another, and for their answers.
//!
//! A request travels as a message without an audience, with the name of its channel as the topic. It therefore arrives
//! once, and in order with the messages of its sender. The answer is the one byte that answers each message. A node
//! that does not know a channel answers without a code, so that a new version can add channels.
//!
//! Rows take other ways, so a request can overtake them. A request that relies on a row first waits for
//! [`Cluster::routes_known`].

use std::{collections::BTreeMap, fmt::Debug, marker::PhantomData, sync::Arc};

use parking_lot::RwLock;
use primer_core::{
    commit::Refused,
    message::{Message, NEVER_MS, Parts},
};
use primer_mesh::{
    endpoint::content::Forwarded,
    forwards::Parcel,
    id::NodeId,
    queue::wire::Packet,
    replica::wire::{Message as _, Notice},
    routes::Audience,
};

use super::{Cluster, ReplyTo, confirmation::Confirmation};

/// Request of a node to another. Each type has a channel of its own.
pub trait Request: Sized + 'static {
    /// Name of the channel, which begins with `$cluster/`. All versions must use the same name.
    const CHANNEL: &'static str;

    /// Answer of the receiver.
    type Answer: Answer;

    /// Returns the bytes of the request.
    fn to_bytes(&self) -> Vec<u8>;

    /// Decodes a request. Returns `None` if the bytes are damaged.
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

/// Answer to a [`Request`].
pub trait Answer: Sized {
    /// Returns the code of the answer, which is neither 0 nor 0x10.
    fn to_code(&self) -> Option<u8>;

    /// Decodes an answer. `code` is `None` from a node that does not know the channel.
    fn from_code(code: Option<u8>) -> Option<Self>;
}

/// The receiver has carried out the request.
impl Answer for () {
    fn to_code(&self) -> Option<u8> {
        None
    }

    fn from_code(_: Option<u8>) -> Option<Self> {
        Some(())
    }
}

/// Means to answer one request. The sender waits until the answer comes, or until this node falls silent.
#[derive(Debug)]
#[must_use = "the sender waits for the answer"]
pub struct Responder<A> {
    cluster: Cluster,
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

/// Request that is ready to be sent, also more than once.
#[derive(Debug)]
pub(crate) struct Encoded<R>(Message, PhantomData<fn(R)>);

impl<R: Request> Encoded<R> {
    pub(crate) fn new(request: &R) -> Self {
        Self::of_bytes(&request.to_bytes())
    }

    pub(crate) fn of_bytes(payload: &[u8]) -> Self {
        Self(Message::new(&Parts { topic: R::CHANNEL, properties: &[], payload, expires_at_ms: NEVER_MS }), PhantomData)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.payload().len()
    }

    /// Returns the request as a message that publishers cannot crowd out.
    fn parcel(&self) -> Parcel<Forwarded> {
        Parcel { may_use_reserve: true, ..own_parcel(&self.0) }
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
        let handler = move |cluster: &Cluster, bytes: &[u8], to| {
            handle(R::from_bytes(bytes)?, Responder { cluster: cluster.clone(), to, answer: PhantomData });
            Some(())
        };
        self.0.write().insert(R::CHANNEL, Arc::new(handler));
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
        let answered = self.try_send(node, &Encoded::new(request))?;
        let code = match answered.wait().await {
            Err(Refused::ByNode(code)) => Some(code),
            _ if answered.is_unanswered() => return None,
            _ => None,
        };
        R::Answer::from_code(code)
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

fn own_parcel(message: &Message) -> Parcel<Forwarded> {
    Parcel::new(message.len(), Audience::default(), Forwarded { message: message.clone(), qos: 1, retain: false })
}

/// The answer comes once the notice is carried out.
impl Request for Notice {
    const CHANNEL: &'static str = "$cluster/sessions";
    type Answer = ();

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}

/// The answer comes once the queues have the packet, and opens the sender's congestion window.
impl Request for Packet {
    const CHANNEL: &'static str = "$cluster/queues";
    type Answer = ();

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}
