//! Publications and bursts.

pub(crate) mod targets;

use std::sync::Arc;

use primer::frontend::routing::SubscriberKey;
use primer_core::message::{Message, MessageParts, NEVER_MS};
use primer_mqtt::codec::packet::QoS;

use crate::loops::BridgeOrigin;

/// A publish being routed, borrowing the bytes it arrived in.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Publication<'a> {
    pub(crate) topic: &'a str,
    /// Encoded properties, forwarded unchanged.
    pub(crate) forward: &'a [u8],
    pub(crate) payload: &'a [u8],
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) expires_at_ms: u64,
    pub(crate) expiry_s: Option<u32>,
    /// The publisher's session, for No Local and sticky share groups.
    pub(crate) from: Option<SubscriberKey>,
    /// The publisher's client ID, for queues.
    pub(crate) publisher: Option<&'a Arc<str>>,
    /// The publisher's username, for queues.
    pub(crate) user: Option<&'a Arc<str>>,
    /// Retain flag of the frame that subscribers share.
    pub(crate) shared_retain: bool,
    pub(crate) provenance: &'a Provenance,
}

/// How a publication got here. All publications in a burst share it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Provenance {
    /// The path through other brokers.
    pub(crate) passage: BridgeOrigin,
    /// Number of rules that led to this publication.
    pub(crate) hops: u8,
    /// True if rules derived this publication from a QoS 0 publish.
    pub(crate) is_from_qos_0: bool,
    /// Why the retained message is changing, if this publication is retained.
    pub(crate) retained_change: RetainedChange,
}

impl Provenance {
    /// For a publish that has not passed through any other broker or rule.
    pub(crate) const DIRECT: Self =
        Self { passage: BridgeOrigin::NONE, hops: 0, is_from_qos_0: false, retained_change: RetainedChange::Published };

    /// For a will recovered from the store or from a row.
    pub(crate) const RECOVERED_WILL: Self = Self { retained_change: RetainedChange::RecoveredWill, ..Self::DIRECT };
}

/// Why a retained message changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetainedChange {
    /// A publish, which is also delivered to subscribers.
    Published,
    /// A will from the store or from a row, which may have been due long ago.
    RecoveredWill,
    /// A deletion by an operator. Subscribers are not notified.
    Quiet,
}

/// Returns the time at which a message that arrives at `now_ms` expires.
pub(crate) fn expires_at_ms(now_ms: u64, expiry_s: Option<u32>) -> u64 {
    expiry_s.map_or(NEVER_MS, |seconds| now_ms + u64::from(seconds) * 1000)
}

/// Publications that are routed together. A burst is never empty, and all its publications have the same topic, QoS,
/// publisher and provenance. Only a burst of one may have the retain flag.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Burst<'p, 'a>(&'p [Publication<'a>]);

impl<'p, 'a> Burst<'p, 'a> {
    /// Creates a burst, or returns `None` if `publications` is empty.
    pub(crate) fn new(publications: &'p [Publication<'a>]) -> Option<Self> {
        let first = publications.first()?;
        debug_assert!(publications.iter().all(|other| (other.topic, other.qos) == (first.topic, first.qos)));
        debug_assert!(publications.len() == 1 || publications.iter().all(|publication| !publication.retain));
        Some(Self(publications))
    }

    pub(crate) const fn one(publication: &'p Publication<'a>) -> Self {
        Self(std::slice::from_ref(publication))
    }

    /// Returns the first publication. The others share its topic, QoS and publisher.
    pub(crate) fn first(self) -> &'p Publication<'a> {
        &self.0[0]
    }

    pub(crate) const fn len(self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(self, index: usize) -> &'p Publication<'a> {
        &self.0[index]
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = &'p Publication<'a>> {
        self.0.iter()
    }
}

impl<'a> Publication<'a> {
    /// Creates a publication from an existing message.
    pub(crate) fn from_message(message: &'a Message, qos: QoS, retain: bool, now_ms: u64) -> Self {
        Self {
            topic: message.topic(),
            forward: message.properties(),
            payload: message.payload(),
            qos,
            retain,
            expires_at_ms: message.expires_at_ms(),
            expiry_s: message.seconds_left(now_ms),
            from: None,
            publisher: None,
            user: None,
            shared_retain: false,
            provenance: &Provenance::DIRECT,
        }
    }

    /// Returns the combined length of the topic, properties and payload in bytes.
    pub(crate) const fn len(&self) -> usize {
        self.topic.len() + self.forward.len() + self.payload.len()
    }

    pub(crate) const fn parts(&self) -> MessageParts<'a> {
        MessageParts {
            topic: self.topic,
            properties: self.forward,
            payload: self.payload,
            expires_at_ms: self.expires_at_ms,
        }
    }
}

/// Creates a publication for a message that did not arrive in a packet.
pub(crate) fn from_app_message<'a>(built: &'a Message, message: &primer::Message, now_ms: u64) -> Publication<'a> {
    let sent = message.sent();
    let publication = Publication::from_message(built, qos_of(sent.qos), sent.retain, now_ms);
    let expiry_s = publication.expiry_s.filter(|_| built.expires_at_ms() != NEVER_MS);
    Publication { expiry_s, ..publication }
}

/// Converts a numeric QoS level.
pub(crate) const fn qos_of(qos: u8) -> QoS {
    match qos {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}
