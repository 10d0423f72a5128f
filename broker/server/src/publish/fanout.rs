//! Delivers a burst to the sessions behind matching subscriptions, handling overlapping subscriptions and No Local.

use std::collections::BTreeSet;

use primer::frontend::routing::SubscriberKey;
use primer_core::trie::{self, Subscribers};
use primer_mqtt::codec::packet::QoS;
use primer_sessions::bundles::AddressedRange;

use super::{batch::PublishBatch, copies, fanout_check, session_delivery};
use crate::{
    limits::COPIES_EACH_MAX,
    loops::WANTS_MARKS,
    options::OverlapPolicy,
    publication::Burst,
    session::{
        RoutedSubscription, SharedSession,
        delivery::{DeliveryOptions, DeliveryResult, DeliverySource},
        hub::Hub,
    },
};

type FilterSubscribers = Subscribers<SubscriberKey, RoutedSubscription>;

pub(super) type ShareGroup = trie::ShareGroup<SubscriberKey, RoutedSubscription>;

/// Sessions belonging to other brokers' bridges, which the fan-out skipped.
#[derive(Debug)]
pub(crate) struct BridgeSubscribers {
    /// True to include every subscription that looks like a bridge's, not just those that ask for marks.
    pub(super) is_for_all: bool,
    pub(super) subscribers: BTreeSet<SubscriberKey>,
}

/// The routing table nodes whose filters match a topic. Allocates only if filters overlap.
#[derive(Default)]
pub(super) struct MatchingNodes<'n> {
    first: Option<&'n FilterSubscribers>,
    others: Vec<&'n FilterSubscribers>,
}

impl<'n> MatchingNodes<'n> {
    pub(super) fn add(&mut self, node: &'n FilterSubscribers) {
        match self.first {
            None => self.first = Some(node),
            Some(_) => self.others.push(node),
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    fn nodes(&self) -> impl Iterator<Item = &'n FilterSubscribers> + Clone {
        self.first.into_iter().chain(self.others.iter().copied())
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &'n ShareGroup> {
        self.nodes().flat_map(Subscribers::groups).map(|(_, group)| group)
    }
}

/// The delivery of one burst to sessions. Finish it with [`send_copies`](Self::send_copies) after unlocking the routing
/// table.
pub(super) struct FanOut<'f, 'b> {
    pub(crate) hub: &'f Hub,
    pub(crate) batch: &'f mut PublishBatch<'b>,
    pub(super) burst: Burst<'f, 'f>,
    source: DeliverySource,
    /// True if several subscribers receive the burst, so its encoded frames are worth caching.
    shares_frames: bool,
    pub(super) marking: Option<BridgeSubscribers>,
    /// Copies collected so far for the other holders of replicated sessions.
    copies: Vec<AddressedRange>,
}

impl<'f, 'b> FanOut<'f, 'b> {
    pub(crate) const fn new(
        hub: &'f Hub,
        batch: &'f mut PublishBatch<'b>,
        burst: Burst<'f, 'f>,
        source: DeliverySource,
    ) -> Self {
        Self { hub, batch, burst, source, shares_frames: false, marking: None, copies: Vec::new() }
    }

    /// Delivers the publications selected by `which` to one subscription's session.
    pub(super) fn deliver_to_subscription(
        &mut self,
        which: impl ExactSizeIterator<Item = usize> + Clone,
        subscription: &RoutedSubscription,
        answer: impl FnMut(usize, DeliveryResult),
    ) {
        let options = DeliveryOptions {
            qos: subscription.options.qos,
            retain: self.burst.first().retain && subscription.options.retain_as_published,
            ids: subscription.id.as_slice(),
            share: subscription.share.as_ref(),
            source: self.source,
            shares_frames: self.shares_frames,
            message_id: None,
        };
        self.deliver(&subscription.session, &options, which, answer);
    }

    /// Sends the collected copies to their holders. Calls `answer` with the confirmation that each must wait for.
    pub(super) fn send_copies(self, mut answer: impl FnMut(usize, DeliveryResult)) {
        if !self.copies.is_empty() {
            copies::send(self.hub, self.batch, self.burst, self.copies, &mut answer);
        }
    }

    /// Reports the number of deliveries to the batch. Returns true if they must move off the runtime's worker pool.
    pub(super) fn count_deliveries(&mut self, matching: &MatchingNodes<'_>) -> bool {
        let destinations: usize = matching.nodes().map(Subscribers::destinations).sum();
        fanout_check::sample(self.hub, self.batch.now_ms, self.burst.first().topic, matching.nodes());
        self.batch.expect_subscribers(destinations);
        self.batch.is_heavy_with(destinations * self.burst.len())
    }

    pub(super) fn deliver_to_subscribers(
        &mut self,
        matching: &MatchingNodes<'_>,
        answer: &mut impl FnMut(usize, DeliveryResult),
    ) {
        if matching.others.is_empty() || self.batch.options.overlap == OverlapPolicy::CopyEach {
            for node in matching.nodes() {
                self.deliver_per_subscription(node, answer);
            }
        } else {
            self.deliver_once_per_session(matching, answer);
        }
    }

    fn deliver_per_subscription(&mut self, node: &FilterSubscribers, answer: &mut impl FnMut(usize, DeliveryResult)) {
        self.shares_frames = node.direct_len() > 1;
        for (key, subscription) in node.direct() {
            if subscription.options.no_local && self.skips_no_local(key, subscription) {
                continue;
            }
            self.deliver_to_subscription(0..self.burst.len(), subscription, &mut *answer);
        }
    }

    /// Delivers one copy to each session, at the highest QoS of its matching subscriptions and with all their
    /// identifiers
    /// [MQTT-3.3.4-2].
    fn deliver_once_per_session(
        &mut self,
        matching: &MatchingNodes<'_>,
        answer: &mut impl FnMut(usize, DeliveryResult),
    ) {
        let all = matching.nodes().flat_map(Subscribers::direct);
        let mut matches: Vec<_> = all
            .filter(|&(key, subscription)| !(subscription.options.no_local && self.skips_no_local(key, subscription)))
            .collect();
        if let Some(marking) = &self.marking {
            matches.retain(|(key, _)| !marking.subscribers.contains(key));
        }
        self.deliver_to_sessions(matches, answer);
    }

    pub(super) fn deliver_to_sessions(
        &mut self,
        mut matches: Vec<(SubscriberKey, &RoutedSubscription)>,
        answer: &mut impl FnMut(usize, DeliveryResult),
    ) {
        let first = self.burst.first();
        matches.sort_by_key(|(key, _)| *key);
        self.shares_frames = matches.len() > 1;
        let sessions = matches.chunk_by(|a, b| a.0 == b.0);
        for same in sessions.flat_map(|all| all.chunks(if needs_separate_copies(all) { 1 } else { all.len() })) {
            let [(_, matched), ..] = same else { continue };
            let ids: Vec<u32> = same.iter().filter_map(|(_, subscription)| subscription.id).collect();
            let options = DeliveryOptions {
                qos: same.iter().map(|(_, s)| s.options.qos).max().unwrap_or(QoS::AtMostOnce),
                retain: first.retain && same.iter().any(|(_, s)| s.options.retain_as_published),
                ids: &ids,
                share: None,
                source: self.source,
                shares_frames: self.shares_frames,
                message_id: None,
            };
            self.deliver(&matched.session, &options, 0..self.burst.len(), &mut *answer);
        }
    }

    #[inline]
    fn deliver(
        &mut self,
        session: &SharedSession,
        options: &DeliveryOptions<'_>,
        which: impl ExactSizeIterator<Item = usize> + Clone,
        answer: impl FnMut(usize, DeliveryResult),
    ) {
        if let Some(copies) =
            session_delivery::deliver(self.hub, self.batch, session, options, self.burst, which, answer)
        {
            self.copies.extend(copies);
        }
    }

    /// Returns true if a subscription with No Local is the publisher's own, or gets the marked copy instead.
    #[inline(never)]
    fn skips_no_local(&mut self, key: SubscriberKey, subscription: &RoutedSubscription) -> bool {
        let is_for_all = match &self.marking {
            Some(marking) => marking.is_for_all,
            None => self.hub.outlets.is_any() || self.burst.first().provenance.passage.is_marked,
        };
        if self.source == DeliverySource::ThisNode && needs_marked_copy(self.burst, key, subscription, is_for_all) {
            self.hub.loops.has_bridge_clients.store(true, std::sync::atomic::Ordering::Relaxed);
            self.marking
                .get_or_insert(BridgeSubscribers { is_for_all, subscribers: BTreeSet::new() })
                .subscribers
                .insert(key);
            return true;
        }
        self.burst.first().from == Some(key)
    }
}

/// Returns true if the subscription belongs to a bridge other than the one the burst came from. A bridge is recognized
/// by its use of No Local together with Retain As Published.
pub(super) fn needs_marked_copy(
    burst: Burst<'_, '_>,
    key: SubscriberKey,
    RoutedSubscription { options, id, .. }: &RoutedSubscription,
    is_for_all: bool,
) -> bool {
    let asks = *id == Some(WANTS_MARKS);
    let is_own = burst.first().from == Some(key) && !(asks && burst.first().provenance.passage.is_new_message);
    options.no_local && options.retain_as_published && (asks || is_for_all) && !is_own
}

/// Returns true if each of a session's matching subscriptions gets its own copy [MQTT-3.3.4-5].
///
/// Node-RED gives each subscription an identifier, and acknowledges but discards any message that has several. It is
/// recognized by its default client ID or its default of Retain As Published. A client mistaken for it gets the same
/// copies that mosquitto would send.
fn needs_separate_copies(matching: &[(SubscriberKey, &RoutedSubscription)]) -> bool {
    let is_like_node_red = |RoutedSubscription { id, options, session, .. }: &RoutedSubscription| {
        let has_sign = options.retain_as_published || session.client_id.starts_with("nodered");
        // No Local indicates a bridge, which would forward every copy.
        id.is_some() && has_sign && !options.no_local
    };
    (2..=COPIES_EACH_MAX).contains(&matching.len())
        && matching.iter().all(|(_, subscription)| is_like_node_red(subscription))
}
