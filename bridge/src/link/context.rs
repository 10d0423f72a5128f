//! Facts that all parts of a link share, and the decisions that follow from them alone.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use primer::Delivery;
use primer_broker::bridging::{BrokerName, Mark};
use primer_core::{
    limits::LOAD_WINDOW,
    properties::{self, Property},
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

use super::{hash, poison::Poison, retained_replay::Replay};
use crate::{
    bridge::{Bridge, LinkState},
    cloud::Cloud,
    handshake::{self, RemoteTerms},
    limits::{REPLAY_SMALL_MAX, REPLAY_TOPICS_MAX, REPLAY_UNQUEUED_MAX},
    plan::Plan,
};

/// User property with the time of the publish.
const TIME: &str = "primer-time";

/// Reason why a message is not sent now.
pub(super) enum SendBlocker {
    /// The message stays first.
    Wait,
    Expired,
    /// The message has been at the remote.
    Looped,
    /// A later retained message has replaced this one, which has only waited as the state of its topic.
    Superseded,
    /// The remote will never take the message: the name of the reason, and the reason in words.
    Never(&'static str, String),
}

/// Bridge, plan and remote of a link.
pub(super) struct LinkContext<'l> {
    pub(super) bridge: &'l Bridge,
    /// Number of the connection within the bridge.
    pub(super) index: usize,
    pub(super) plan: Arc<Plan>,
    pub(super) terms: RemoteTerms,
    /// Name of this broker.
    pub(super) own: BrokerName,
    /// Topic for the state of the bridge.
    pub(super) notify_topic: Option<String>,
}

impl LinkContext<'_> {
    pub(super) const fn version(&self) -> Version {
        self.terms.dialect.version
    }

    pub(super) fn encode(&self, packet: &Packet<'_>, out: &mut Vec<u8>) {
        // The plan has checked the lengths of all texts.
        let _ = codec::encode(packet, self.version(), out);
    }

    /// Changes the state that the bridge shows for this connection.
    pub(super) fn show(&self, change: impl FnOnce(&mut LinkState)) {
        self.bridge.show(self.index, change);
    }

    /// Shows the problem of a filter, and logs a new one. `None` ends the problem.
    pub(super) fn show_problem(&self, filter: &str, problem: Option<&str>) {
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

/// Messages to the remote.
impl LinkContext<'_> {
    /// Checks that a message may go to the remote at all.
    pub(super) fn check(
        &self,
        poison: &Poison,
        now: Instant,
        delivery: &Delivery,
        topic: &str,
        mark: Option<Mark<'_>>,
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

    /// Writes a publish with the state of the bridge.
    pub(super) fn encode_notice(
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

    /// Returns true if the remote sends our own publishes back without a mark.
    pub(super) const fn expects_echoes(&self) -> bool {
        !self.version().is_v5() && (!self.terms.dialect.is_bridge || self.index > 0)
    }

    /// Returns false if a newer value has replaced a retained message here, which the message must not replace there.
    pub(super) fn is_still_retained(&self, delivery: &Delivery) -> bool {
        match self.bridge.broker.retained(delivery.topic()) {
            Some(here) if delivery.payload().is_empty() => {
                here.publisher.as_ref() != Some(&self.bridge.identity.client_id)
            }
            Some(here) => here.message.payload() == delivery.payload(),
            None => delivery.payload().is_empty(),
        }
    }

    /// Returns true if a message is sent with the retain flag. A stale value must not replace a newer one at the remote.
    pub(super) fn keeps_retain_flag(&self, attempt: &crate::triage::Attempt, is_marked: bool) -> bool {
        // A rule can enqueue a retained message for a topic that has none here, which doesn't make it stale.
        let has_retained = || self.bridge.broker.retained(attempt.topic()).is_some();
        let may_be_stale = || is_marked || attempt.is_overtaken || attempt.last_rejection().is_some() && has_retained();
        attempt.sent().retain && self.terms.retains && (!may_be_stale() || self.is_still_retained(attempt))
    }

    /// Returns true if a message needs a mark at the remote. A mark takes 40 bytes, and helps only a Primer that gets
    /// the message later: the remote, or this broker on a way back. `None` stands for a message that begins here.
    fn needs_mark(&self, mark: Option<Mark<'_>>) -> bool {
        let by_default = || {
            let has_travelled = mark.is_some_and(|mark| !mark.is_fresh_from(self.own));
            // No Local keeps a message only from the connection that has sent it.
            let is_echoed = self.index > 0 && !self.plan.inward.is_empty();
            let has_other_ways =
                self.bridge.has_sibling.load(Ordering::Relaxed) || self.bridge.broker.has_bridge_clients();
            has_travelled || is_echoed || has_other_ways
        };
        !self.terms.name.is_foreign() || self.plan.definition.loop_detection.unwrap_or_else(by_default)
    }

    /// Returns the properties to send: with a mark if one is needed, and with the time if the bridge stamps.
    pub(super) fn properties_of<'p>(
        &self,
        delivery: &'p Delivery,
        mark: Option<Mark<'_>>,
        own: &'p mut Vec<u8>,
    ) -> &'p [u8] {
        let message = delivery.message();
        let stamps = self.plan.definition.timestamp && delivery.header(TIME).is_none();
        own.clear();
        if !self.needs_mark(mark) {
            Mark::strip(message.properties(), own);
        } else if mark.is_some() {
            own.extend_from_slice(message.properties());
        } else {
            self.bridge.broker.mark_anew(&message.parts(), delivery.sent().hops, own);
        }
        if stamps {
            // A number is never too long for a property.
            let _ = properties::put(own, Property::User(TIME, &delivery.time_unix_ms().to_string()));
        }
        own
    }
}

/// The remote's retained messages, which each connection asks for again.
///
/// A remote keeps no message at QoS 0 for an absent bridge, and only so many others. Its retained messages tell what
/// has changed meanwhile: the unchanged ones are dropped, and a topic that is missing has been deleted there.
impl LinkContext<'_> {
    /// Returns true if a topic without a message in the replay has surely been deleted at the remote.
    pub(super) fn is_complete(&self, replay: &Replay) -> bool {
        let terms = &self.terms;
        let mut mirrored = self.plan.inward.iter().filter(|route| route.mirrored().is_some());
        let has_all_filters = mirrored.all(|route| replay.filters.contains(&route.mapping.topic));
        // The clouds send no retained messages for a filter with wildcards.
        let replays = terms.cloud == Cloud::NONE && terms.retains;
        let topics_max = match terms.name.is_foreign() {
            false => REPLAY_TOPICS_MAX,
            true if self.plan.inward.iter().all(|route| route.qos == QoS::AtMostOnce) => REPLAY_SMALL_MAX,
            true => REPLAY_UNQUEUED_MAX,
        };
        // Without its session, the remote may have lost messages that nobody has deleted.
        has_all_filters && terms.is_resumed && replays && replay.topics.len() < topics_max
    }

    /// Deletes the retained messages that this bridge has brought, and that the remote no longer has. Those
    /// of a lost session stay, because they went with the session.
    pub(super) fn delete_missing(&self, replay: &Replay) {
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

pub(super) fn rates(plan: &Plan, terms: &RemoteTerms) -> (Option<f64>, Option<u64>) {
    (plan.definition.rate.or(terms.cloud.rate), plan.definition.rate_bytes.map(|size| size.0))
}

/// Returns the number of messages to lease from a lane: the window and the next read from the disk, or a few seconds of
/// the rate.
pub(super) fn prefetch(plan: &Plan, terms: &RemoteTerms) -> usize {
    let window = usize::from(terms.window);
    // A small window of the remote must not make the reads small, unless new messages are to overtake the leased ones.
    let is_live_first = plan.out.iter().any(|route| route.mapping.live_first.unwrap_or(plan.definition.live_first));
    let read = if is_live_first { window } else { handshake::window(plan, terms.dialect.version).into() };
    rates(plan, terms).0.map_or(usize::MAX, |rate| (rate * 4.0) as usize + 1).min(window + read.min(LOAD_WINDOW))
}
