//! Typed channels for the requests of one node to another, and for their answers.
//!
//! A request travels as a message without an audience, with the name of its channel as the topic. It therefore arrives
//! once, and in order with the messages of its sender. The answer is the one byte that answers each message. A node
//! that does not know a channel answers without a code, so that a new version can add channels.

use std::marker::PhantomData;

use primer_core::message::{Message, NEVER_MS, Parts};
use prost::{Message as _, bytes::Bytes};

use crate::{
    endpoint::content::Forwarded,
    forwards::Parcel,
    id::Stamp,
    log::query::Frame,
    queue::{
        query::{Begun, Query, Reply},
        wire::Packet,
    },
    replica::{claim::Connected, wire::Notice},
    routes::Audience,
};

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
        Self::on_channel(R::CHANNEL, payload)
    }
}

impl<R> Encoded<R> {
    /// Takes the bytes of a request whose type is used on several channels.
    #[must_use]
    pub fn on_channel(channel: &str, payload: &[u8]) -> Self {
        Self(Message::new(&Parts { topic: channel, properties: &[], payload, expires_at_ms: NEVER_MS }), PhantomData)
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
    type Answer = ();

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
        // The messages of the packet share one copy.
        Self::decode(Bytes::copy_from_slice(bytes)).ok()
    }
}

/// Frames may be lost, so the answer says nothing. A query gets its answer in a frame of its own.
impl Request for Frame {
    const CHANNEL: &'static str = "$cluster/logs";
    type Answer = ();

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(Bytes::copy_from_slice(bytes)).ok()
    }
}

impl Request for Query {
    const CHANNEL: &'static str = "$cluster/queues/query";
    type Answer = Begun;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok().filter(|query| query.operation.is_some())
    }
}

impl Answer for Begun {
    fn to_code(&self) -> Option<u8> {
        Some(1)
    }

    fn from_code(code: Option<u8>) -> Option<Self> {
        code.map(|_| Self)
    }
}

impl Request for Reply {
    const CHANNEL: &'static str = "$cluster/queues/reply";
    type Answer = ();

    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}
