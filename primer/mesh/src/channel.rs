//! Typed channels for the requests of one node to another.
//!
//! A request travels as a message without an audience, with the name of its channel as the topic. It therefore arrives
//! once, and in order with the messages of its sender, and the receiver confirms it like a message. Whatever needs a
//! result is a [`CallRequest`].

use std::marker::PhantomData;

use primer_core::message::{Message, NEVER_MS, Parts};
use prost::{Message as _, bytes::Bytes};

use crate::{
    id::Stamp,
    link::{endpoint::content::Forwarded, forwards::Parcel},
    log::query::Frame,
    queue::wire::Packet,
    routes::Audience,
    session::{claim::Connected, wire::Notice},
};

/// Request of a node to another. Each type has a channel of its own.
pub trait Request: Sized + 'static {
    /// Name of the channel, which begins with `$cluster/`. All versions must use the same name.
    const CHANNEL: &'static str;

    /// Returns the bytes of the request.
    fn to_bytes(&self) -> Vec<u8>;

    /// Decodes a request. Returns `None` if the bytes are damaged.
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

/// Request that is ready to be sent, also more than once.
#[derive(Debug)]
pub struct Encoded<R>(Message, PhantomData<fn(R)>);

impl<R: Request> Encoded<R> {
    /// Encodes a request.
    pub fn new(request: &R) -> Self {
        Self::of_bytes(&request.to_bytes())
    }

    /// Takes the bytes of a request.
    #[must_use]
    pub fn of_bytes(payload: &[u8]) -> Self {
        Self(Message::new(&Parts { topic: R::CHANNEL, properties: &[], payload, expires_at_ms: NEVER_MS }), PhantomData)
    }

    /// Returns the length of the request.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.0.payload().len()
    }

    /// Returns the request as a message that publishers cannot crowd out.
    #[must_use]
    pub fn parcel(&self) -> Parcel<Forwarded> {
        Parcel { may_use_reserve: true, ..own_parcel(&self.0) }
    }
}

/// Returns a message of the node itself, which no subscriber gets.
#[must_use]
pub fn own_parcel(message: &Message) -> Parcel<Forwarded> {
    Parcel::new(message.len(), Audience::default(), Forwarded { message: message.clone(), qos: 1, retain: false })
}

impl Request for Connected {
    const CHANNEL: &'static str = "$cluster/connected";

    fn to_bytes(&self) -> Vec<u8> {
        let len = u8::try_from(self.address.len()).unwrap_or(0);
        [&self.stamp.to_bytes()[..], &[len], self.address.as_bytes(), self.client_id.as_bytes()].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (stamp, rest) = Stamp::read(bytes)?;
        let (len, rest) = rest.split_first()?;
        let (address, client_id) = rest.split_at_checked(usize::from(*len))?;
        let address = std::str::from_utf8(address).ok()?.to_owned();
        let client_id = std::str::from_utf8(client_id).ok()?.to_owned();
        Some(Self { stamp, address, client_id })
    }
}

/// The answer comes once the notice is carried out.
impl Request for Notice {
    const CHANNEL: &'static str = "$cluster/sessions";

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

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        // The messages of the packet share one copy.
        Self::decode(Bytes::copy_from_slice(bytes)).ok()
    }
}

/// Frames may be lost, so the answer says nothing.
impl Request for Frame {
    const CHANNEL: &'static str = "$cluster/logs";

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(Bytes::copy_from_slice(bytes)).ok()
    }
}

/// Request that gets a [`CallReply`]. The receiver confirms it at once, so that a slow reply holds up nothing else.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CallRequest {
    /// Node that calls.
    #[prost(fixed64, tag = "1")]
    pub from: u64,
    /// Term of the process that is called. Links repeat old requests to the next process of a node, which ignores them.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Random number, which the reply repeats.
    #[prost(fixed64, tag = "3")]
    pub number: u64,
    /// Name of the handler.
    #[prost(string, tag = "4")]
    pub name: String,
    /// Argument, in the encoding of the handler.
    #[prost(bytes = "bytes", tag = "5")]
    pub body: Bytes,
}

/// Reply to a [`CallRequest`]. It takes its turn among the messages, while confirmations overtake them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CallReply {
    /// Number of the call.
    #[prost(fixed64, tag = "1")]
    pub number: u64,
    /// Result; missing if the node has no such handler, or cannot reply.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub body: Option<Bytes>,
}

impl Request for CallRequest {
    const CHANNEL: &'static str = "$cluster/call";

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}

impl Request for CallReply {
    const CHANNEL: &'static str = "$cluster/reply";

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}
