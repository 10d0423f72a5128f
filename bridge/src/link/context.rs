//! Context shared by all parts of a link, and the decisions that depend only on it.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use primer::Delivery;
use primer_broker::bridging::{BrokerName, LoopMark};
use primer_core::{
    limits::LOAD_WINDOW,
    properties::{self, MessageProperty},
};
use primer_mqtt::{
    Version,
    codec::{
        self,
        packet::{Packet, PacketId, QoS},
        publish::PublishFrame,
    },
};
use tokio::time::Instant;

use super::{hash, poison::PoisonTracker, retained_replay::RetainedReplay};
use crate::{
    bridge::{Bridge, BridgeLinkState},
    cloud::CloudLimits,
    handshake::{self, RemoteTerms},
    limits::{REPLAY_SMALL_MAX, REPLAY_TOPICS_MAX, REPLAY_UNQUEUED_MAX},
    plan::BridgePlan,
};

/// User property that holds the original publish time.
const TIME: &str = "primer-time";

/// Why a message cannot be sent now.
pub(super) enum SendBlocker {
    /// The message stays at the head of its lane.
    Wait,
    Expired,
    /// The message has already passed through the remote.
    Looped,
    /// This retained message was only queued as its topic's current state, and a newer one has replaced it.
    Superseded,
    /// The remote will never accept the message. Holds the reason's name and a description.
    Never(&'static str, String),
}

/// A link's bridge, plan and remote.
pub(super) struct LinkContext<'l> {
    pub(super) bridge: &'l Bridge,
    /// Index of this connection within the bridge.
    pub(super) index: usize,
    pub(super) plan: Arc<BridgePlan>,
    pub(super) terms: RemoteTerms,
    /// Name of this broker.
    pub(super) own: BrokerName,
    /// Topic on which the bridge publishes its state.
    pub(super) notify_topic: Option<String>,
}

impl LinkContext<'_> {
    pub(super) const fn version(&self) -> Version {
        self.terms.dialect.version
    }

    pub(super) fn encode(&self, packet: &Packet<'_>, out: &mut Vec<u8>) {
        // The plan has already validated all string lengths.
        let _ = codec::encode(packet, self.version(), out);
    }

    /// Updates the state that the bridge reports for this connection.
    pub(super) fn show(&self, change: impl FnOnce(&mut BridgeLinkState)) {
        self.bridge.show(self.index, change);
    }

    /// Reports a problem with a filter, logging it if it is new. `None` clears the problem.
    pub(super) fn report_filter_problem(&self, filter: &str, problem: Option<&str>) {
        let subject = format!("/{filter}");
        self.show(|state| match problem {
            Some(text) if state.problems.insert(subject.clone(), text.to_owned()).is_none() => {
                tracing::warn!(topic = filter, error = text, "subscription failed; retrying periodically");
            }
            Some(_) => {}
            None => drop(state.problems.remove(&subject)),
        });
    }
}

/// Outgoing messages.
impl LinkContext<'_> {
    /// Checks whether a message may be sent to the remote at all.
    pub(super) fn check(
        &self,
        poison: &PoisonTracker,
        now: Instant,
        delivery: &Delivery,
        topic: &str,
        mark: Option<LoopMark<'_>>,
        now_ms: u64,
    ) -> Result<(), SendBlocker> {
        if delivery.message().is_expired(now_ms) {
            Err(SendBlocker::Expired)
        } else if mark.is_some_and(|mark| mark.has_passed(self.terms.name)) {
            Err(SendBlocker::Looped)
        } else if self.plan.is_escape_out(delivery.topic(), topic) {
            Err(SendBlocker::Never(
                "reserved_topic",
                format!("mapped topic {topic:?} must not get a leading `$` from a wildcard"),
            ))
        } else if poison.is_denied(now, delivery) {
            Err(SendBlocker::Never("hang_up", format!("remote closes the connection on every publish to {topic:?}")))
        } else {
            self.terms
                .cloud
                .objection(topic, delivery.payload().len())
                .map_or(Ok(()), |why| Err(SendBlocker::Never("too_large", why)))
        }
    }

    /// Encodes a PUBLISH that announces the bridge's state.
    pub(super) fn encode_state_publish(
        &self,
        topic: &str,
        payload: &[u8],
        qos: QoS,
        packet_id: Option<PacketId>,
        out: &mut Vec<u8>,
    ) {
        let frame = PublishFrame {
            dup: false,
            qos,
            retain: self.terms.retains,
            topic,
            packet_id,
            topic_alias: None,
            expiry: None,
            subscription_ids: &[],
            forward: &[],
            payload,
        };
        frame.encode(self.version(), out);
    }

    /// Returns true if the remote echoes our own publishes back without a mark.
    pub(super) const fn expects_echoes(&self) -> bool {
        !self.version().is_v5() && (!self.terms.dialect.is_bridge || self.index > 0)
    }

    /// Returns false if a retained message has been replaced locally, in which case it must not overwrite the newer
    /// value on the remote.
    pub(super) fn is_still_retained(&self, delivery: &Delivery) -> bool {
        match self.bridge.broker.retained(delivery.topic()) {
            Some(here) if delivery.payload().is_empty() => {
                here.publisher.as_ref() != Some(&self.bridge.identity.client_id)
            }
            Some(here) => here.message.payload() == delivery.payload(),
            None => delivery.payload().is_empty(),
        }
    }

    /// Returns true if a message should be sent with the retain flag. A stale value must not overwrite a newer one on
    /// the remote.
    pub(super) fn keeps_retain_flag(&self, attempt: &crate::triage::SendAttempt, is_marked: bool) -> bool {
        // A rule can enqueue a retained message for a topic that has none here, which doesn't make it stale.
        let has_retained = || self.bridge.broker.retained(attempt.topic()).is_some();
        let may_be_stale = || is_marked || attempt.is_overtaken || attempt.last_rejection().is_some() && has_retained();
        attempt.sent().retain && self.terms.retains && (!may_be_stale() || self.is_still_retained(attempt))
    }

    /// Returns true if a message needs a mark when sent to the remote. A mark costs 40 bytes and only helps a Primer
    /// broker that receives the message later: the remote, or this broker if the message loops back. `None` means that
    /// the message originated here.
    fn needs_mark(&self, mark: Option<LoopMark<'_>>) -> bool {
        let by_default = || {
            let was_forwarded = mark.is_some_and(|mark| !mark.is_fresh_from(self.own));
            // No Local only withholds a message from the connection that sent it.
            let is_echoed = self.index > 0 && !self.plan.inward.is_empty();
            let has_other_paths =
                self.bridge.has_sibling.load(Ordering::Relaxed) || self.bridge.broker.has_bridge_clients();
            was_forwarded || is_echoed || has_other_paths
        };
        !self.terms.name.is_foreign() || self.plan.definition.loop_detection.unwrap_or_else(by_default)
    }

    /// Returns the properties to send, including a mark if one is needed and a timestamp if enabled.
    pub(super) fn outgoing_properties<'p>(
        &self,
        delivery: &'p Delivery,
        mark: Option<LoopMark<'_>>,
        own: &'p mut Vec<u8>,
    ) -> &'p [u8] {
        let message = delivery.message();
        let stamps = self.plan.definition.timestamp && delivery.header(TIME).is_none();
        own.clear();
        if !self.needs_mark(mark) {
            LoopMark::strip(message.properties(), own);
        } else if mark.is_some() {
            own.extend_from_slice(message.properties());
        } else {
            self.bridge.broker.mark_as_origin(&message.parts(), delivery.sent().hops, own);
        }
        if stamps {
            // A number is never too long for a property.
            let _ = properties::put(own, MessageProperty::User(TIME, &delivery.time_unix_ms().to_string()));
        }
        own
    }
}

/// The remote's retained messages, which are requested again on every connection.
///
/// While the bridge is offline, a remote queues no QoS 0 messages for it and only a limited number of others. Its
/// retained messages reveal what changed in the meantime: unchanged ones are dropped, and a missing topic has been
/// deleted on the remote.
impl LinkContext<'_> {
    /// Returns true if any topic missing from the replay has definitely been deleted on the remote.
    pub(super) fn is_complete(&self, replay: &RetainedReplay) -> bool {
        let terms = &self.terms;
        let mut mirrored = self.plan.inward.iter().filter(|route| route.mirrored().is_some());
        let has_all_filters = mirrored.all(|route| replay.filters.contains(&route.mapping.topic));
        // Cloud brokers don't send retained messages for wildcard filters.
        let replays = terms.cloud == CloudLimits::NONE && terms.retains;
        let topics_max = match terms.name.is_foreign() {
            false => REPLAY_TOPICS_MAX,
            true if self.plan.inward.iter().all(|route| route.qos == QoS::AtMostOnce) => REPLAY_SMALL_MAX,
            true => REPLAY_UNQUEUED_MAX,
        };
        // If the remote lost the session, it may also have lost messages that nobody deleted.
        has_all_filters && terms.is_resumed && replays && replay.topics.len() < topics_max
    }

    /// Deletes retained messages that this bridge imported and that the remote no longer has. Messages imported under a
    /// lost session are kept, because the remote lost them along with that session.
    pub(super) fn delete_missing(&self, replay: &RetainedReplay) {
        let Self { bridge, plan, notify_topic, .. } = self;
        let filters: BTreeSet<&str> = plan.inward.iter().filter_map(|route| route.mirrored()).collect();
        let since_unix_s = bridge.session_lost_unix_s();
        let brought =
            filters.into_iter().flat_map(|filter| bridge.broker.retained_by(&bridge.identity, filter, since_unix_s));
        for topic in brought.filter(|topic| !replay.topics.contains(&hash(topic.as_str()))) {
            if notify_topic.as_ref() != Some(&topic) {
                bridge.broker.retain_as(&bridge.identity, &topic, "");
            }
        }
    }
}

pub(super) fn rates(plan: &BridgePlan, terms: &RemoteTerms) -> (Option<f64>, Option<u64>) {
    (plan.definition.rate.or(terms.cloud.rate), plan.definition.rate_bytes.map(|size| size.0))
}

/// Returns how many messages to lease from a lane: the window plus the next disk read, or a few seconds' worth at the
/// rate limit.
pub(super) fn prefetch(plan: &BridgePlan, terms: &RemoteTerms) -> usize {
    let window = usize::from(terms.window);
    // A small remote window must not shrink the reads, unless new messages should overtake the leased ones.
    let is_live_first = plan.out.iter().any(|route| route.mapping.live_first.unwrap_or(plan.definition.live_first));
    let read = if is_live_first { window } else { handshake::window(plan, terms.dialect.version).into() };
    rates(plan, terms).0.map_or(usize::MAX, |rate| (rate * 4.0) as usize + 1).min(window + read.min(LOAD_WINDOW))
}
