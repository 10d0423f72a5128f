//! Publications, and bursts of them.

pub(crate) mod targets;

use std::sync::Arc;

use primer::internal::frontend::SubscriberKey;
use primer_core::message::{Message, NEVER_MS, Parts};
use primer_mqtt::codec::packet::QoS;

use crate::loops::Passage;

/// A publish on its way to its destinations, in the bytes in which it arrived.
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
    /// Session of the publisher, for No Local and sticky share groups.
    pub(crate) from: Option<SubscriberKey>,
    /// Client identifier of the publisher, for queues.
    pub(crate) publisher: Option<&'a Arc<str>>,
    /// User name of the publisher, for queues.
    pub(crate) user: Option<&'a Arc<str>>,
    /// Retain flag of the frame that subscribers share.
    pub(crate) shared_retain: bool,
    pub(crate) provenance: &'a Provenance,
}

/// Way on which a publication has come to its destinations. The publications of a burst share it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Provenance {
    /// Way from other brokers.
    pub(crate) passage: Passage,
    /// Number of rules that have made the publication.
    pub(crate) hops: u8,
    /// True if rules have made the publication from a publish at QoS 0.
    pub(crate) is_from_qos_0: bool,
    /// Cause of the publication, if it is retained.
    pub(crate) retained_change: RetainedChange,
}

impl Provenance {
    /// Provenance of a publish that has passed no other broker and no rule.
    pub(crate) const DIRECT: Self =
        Self { passage: Passage::NONE, hops: 0, is_from_qos_0: false, retained_change: RetainedChange::Published };

    /// Provenance of a will from the store or from a row.
    pub(crate) const RECOVERED_WILL: Self = Self { retained_change: RetainedChange::RecoveredWill, ..Self::DIRECT };
}

/// Cause of a change of a retained message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetainedChange {
    /// A publish, which subscribers get as well.
    Published,
    /// A will from the store or from a row, which may have been due long ago.
    RecoveredWill,
    /// An operator's deletion, of which subscribers are not told.
    Quiet,
}

/// Returns the time at which a message that arrives at `now_ms` expires.
pub(crate) fn expires_at_ms(now_ms: u64, expiry_s: Option<u32>) -> u64 {
    expiry_s.map_or(NEVER_MS, |seconds| now_ms + u64::from(seconds) * 1000)
}

/// Publications that are routed together. Invariant: at least one publication; the same topic, QoS, publisher and
/// provenance for all; the retain flag only in a burst of one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Burst<'p, 'a>(&'p [Publication<'a>]);

impl<'p, 'a> Burst<'p, 'a> {
    /// Creates a burst; `None` without publications.
    pub(crate) fn new(publications: &'p [Publication<'a>]) -> Option<Self> {
        let first = publications.first()?;
        debug_assert!(publications.iter().all(|other| (other.topic, other.qos) == (first.topic, first.qos)));
        debug_assert!(publications.len() == 1 || publications.iter().all(|one| !one.retain));
        Some(Self(publications))
    }

    pub(crate) const fn one(publication: &'p Publication<'a>) -> Self {
        Self(std::slice::from_ref(publication))
    }

    /// Returns the first publication. Its topic, QoS and publisher are those of all publications.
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
    /// Creates the publication of an existing message.
    pub(crate) fn of_message(message: &'a Message, qos: QoS, retain: bool, now_ms: u64) -> Self {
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

    /// Returns the bytes of topic, properties and payload.
    pub(crate) const fn len(&self) -> usize {
        self.topic.len() + self.forward.len() + self.payload.len()
    }

    pub(crate) const fn parts(&self) -> Parts<'a> {
        Parts { topic: self.topic, properties: self.forward, payload: self.payload, expires_at_ms: self.expires_at_ms }
    }
}

/// Creates the publication of a message that did not arrive in a packet.
pub(crate) fn of_program<'a>(built: &'a Message, message: &primer::Message, now_ms: u64) -> Publication<'a> {
    let sent = message.sent();
    let publication = Publication::of_message(built, qos_of(sent.qos), sent.retain, now_ms);
    let expiry_s = publication.expiry_s.filter(|_| built.expires_at_ms() != NEVER_MS);
    Publication { expiry_s, ..publication }
}

/// Converts the number of a quality of service.
pub(crate) const fn qos_of(qos: u8) -> QoS {
    match qos {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}
