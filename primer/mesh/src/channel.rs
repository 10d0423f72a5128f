//! Typed channels for requests between nodes.
//!
//! A request is sent as a message with no audience, using its channel name as the topic. It therefore arrives once and
//! in order with the sender's other messages, and the receiver confirms it like any message. Use a [`CallRequest`] for
//! anything that needs a result.

use std::marker::PhantomData;

use primer_core::message::{Message, MessageParts, NEVER_MS};
use prost::{Message as _, bytes::Bytes};

use crate::{
    link::{endpoint::content::ForwardedMessage, forwards::ForwardParcel},
    log::query::LogFrame,
    queue::wire::QueuePacket,
    routes::Audience,
};

/// A request from one node to another. Each type has its own channel.
pub trait PeerRequest: Sized + 'static {
    /// The channel name, which starts with `$cluster/`. It must be the same in all versions.
    const CHANNEL: &'static str;

    /// Encodes the request.
    fn to_bytes(&self) -> Vec<u8>;

    /// Decodes a request. Returns `None` if the bytes are corrupt.
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

/// An encoded request that is ready to be sent, any number of times.
#[derive(Debug)]
pub struct EncodedRequest<R>(Message, PhantomData<fn(R)>);

impl<R: PeerRequest> EncodedRequest<R> {
    /// Encodes a request.
    pub fn new(request: &R) -> Self {
        Self::from_encoded(&request.to_bytes())
    }

    /// Wraps a request that is already encoded.
    #[must_use]
    pub fn from_encoded(payload: &[u8]) -> Self {
        Self(
            Message::new(&MessageParts { topic: R::CHANNEL, properties: &[], payload, expires_at_ms: NEVER_MS }),
            PhantomData,
        )
    }

    /// Returns the encoded length in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.0.payload().len()
    }

    /// Returns the request as a message that publishers cannot crowd out.
    #[must_use]
    pub fn parcel(&self) -> ForwardParcel<ForwardedMessage> {
        ForwardParcel { may_use_reserve: true, ..internal_parcel(&self.0) }
    }
}

/// Wraps a message from the node itself, which is not delivered to any subscriber.
#[must_use]
pub fn internal_parcel(message: &Message) -> ForwardParcel<ForwardedMessage> {
    ForwardParcel::new(
        message.len(),
        Audience::default(),
        ForwardedMessage { message: message.clone(), qos: 1, retain: false },
    )
}

/// The response is sent once the queues have received the packet, and opens the sender's congestion window.
impl PeerRequest for QueuePacket {
    const CHANNEL: &'static str = "$cluster/queues";

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        // All of the packet's messages share this one copy.
        Self::decode(Bytes::copy_from_slice(bytes)).ok()
    }
}

/// Frames may be lost, so the response carries no information.
impl PeerRequest for LogFrame {
    const CHANNEL: &'static str = "$cluster/logs";

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(Bytes::copy_from_slice(bytes)).ok()
    }
}

/// A request that is answered with a [`CallReply`]. The receiver confirms it immediately, so that a slow reply does not
/// block anything else.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CallRequest {
    /// The calling node.
    #[prost(fixed64, tag = "1")]
    pub from: u64,
    /// Term of the process being called. Links resend old requests to a node's next process, which ignores them.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// A random number, echoed in the reply.
    #[prost(fixed64, tag = "3")]
    pub number: u64,
    /// Name of the handler.
    #[prost(string, tag = "4")]
    pub name: String,
    /// The argument, in the handler's own encoding.
    #[prost(bytes = "bytes", tag = "5")]
    pub body: Bytes,
}

/// The reply to a [`CallRequest`]. It is queued in order with messages, unlike confirmations, which overtake them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CallReply {
    /// The number from the request.
    #[prost(fixed64, tag = "1")]
    pub number: u64,
    /// The result; absent if the node has no such handler or cannot reply.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub body: Option<Bytes>,
}

impl PeerRequest for CallRequest {
    const CHANNEL: &'static str = "$cluster/call";

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}

impl PeerRequest for CallReply {
    const CHANNEL: &'static str = "$cluster/reply";

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}
