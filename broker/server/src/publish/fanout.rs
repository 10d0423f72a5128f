//! Routing of a burst to sessions: matching, overlapping subscriptions, No Local.

use std::collections::BTreeSet;

use primer::internal::{
    cluster::{Audience, session::bundles::Addressing},
    frontend::SubscriberKey,
};
use primer_core::trie::Subscribers;
use primer_mqtt::codec::packet::QoS;

use super::{copies, fanout_check, to_session};
use crate::{
    blocking,
    limits::COPIES_EACH_MAX,
    loops::WANTS_MARKS,
    options::Overlap,
    publication::Burst,
    publish::{
        batch::Batch,
        bridged,
        share_groups::{self, ServedGroups},
    },
    session::{
        SharedSession, Subscription,
        delivery::{Delivered, DeliveryOptions, Source},
        hub::Hub,
    },
};

type Node = Subscribers<SubscriberKey, Subscription>;

/// Work that the fan-out leaves for later destinations.
#[derive(Debug, Default)]
pub(super) struct Routed {
    /// Bridges among the subscribers, which get a marked copy.
    pub(super) marking: Option<Marking>,
    pub(super) groups: ServedGroups,
}

/// Sessions of other brokers' bridges that the fan-out has left out.
#[derive(Debug)]
pub(crate) struct Marking {
    /// True if all subscriptions that look like those of bridges count, and not only those that ask for marks.
    is_for_all: bool,
    pub(super) subscribers: BTreeSet<SubscriberKey>,
}

/// Gives a burst of this node, which the batch has [begun](Batch::next_burst), to every session that subscribes to its
/// topic. Calls `answer` with the result of each publication at each session.
pub(super) fn route(
    hub: &Hub,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    mut answer: impl FnMut(usize, Delivered),
) -> Routed {
    let trie = hub.plane.routes.read();
    let mut matching = Matching::default();
    trie.matching(burst.first().topic, |node| matching.add(node));
    if matching.is_empty() {
        return Routed::default();
    }
    let mut fan_out = FanOut::new(hub, batch, burst, Source::ThisNode);
    let is_heavy = fan_out.count_deliveries(&matching);
    let groups = blocking::run(is_heavy, || {
        fan_out.give_to_subscribers(&matching, &mut answer);
        share_groups::give_own(&mut fan_out, matching.groups(), &mut answer)
    });
    drop(trie);
    let marking = fan_out.marking.take();
    fan_out.send_copies(answer);
    Routed { marking, groups }
}

/// Like [`route`], for a burst of another node, which goes only to its audience. `answer` also gets the places in the
/// audience of the share groups that a result is about.
pub(crate) fn route_foreign(
    hub: &Hub,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    audience: &Audience,
    mut answer: impl FnMut(usize, &[usize], Delivered),
) {
    let trie = hub.plane.routes.read();
    let mut matching = Matching::default();
    trie.matching(burst.first().topic, |node| matching.add(node));
    if matching.is_empty() {
        return;
    }
    let mut fan_out = FanOut::new(hub, batch, burst, Source::OtherNode);
    let is_heavy = fan_out.count_deliveries(&matching);
    blocking::run(is_heavy, || {
        if audience.has_subscribers {
            fan_out.give_to_subscribers(&matching, &mut |index, delivered| answer(index, &[], delivered));
        }
        share_groups::give_foreign(&mut fan_out, matching.groups(), audience, &mut answer);
    });
    drop(trie);
    fan_out.send_copies(|index, delivered| answer(index, &[], delivered));
}

/// Gives the marked copy of a burst to the sessions that [`route`] has left out, whatever options they have by now.
pub(crate) fn route_to_bridges(
    hub: &Hub,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    marking: &Marking,
    mut answer: impl FnMut(usize, Delivered),
) {
    let trie = hub.plane.routes.read();
    let mut matches = Vec::new();
    trie.matching(burst.first().topic, |node| {
        matches.extend(node.direct().filter(|(key, _)| marking.subscribers.contains(key)));
    });
    if batch.options.overlap == Overlap::CopyEach {
        // The other subscriptions of a session have got their copies.
        let is_marked = |&(key, subscription): &(SubscriberKey, &Subscription)| {
            gets_mark(burst, key, subscription, marking.is_for_all)
        };
        let marked: BTreeSet<SubscriberKey> = matches.iter().filter(|one| is_marked(one)).map(|one| one.0).collect();
        matches.retain(|one| is_marked(one) || !marked.contains(&one.0));
    }
    if burst.first().provenance.passage.begins_hold {
        matches.iter().for_each(|(_, one)| bridged::hold_output(&hub.loops, &one.session, batch.now_ms));
    }
    let is_heavy = batch.is_heavy_with(0);
    let mut fan_out = FanOut::new(hub, batch, burst, Source::ThisNode);
    blocking::run(is_heavy, || fan_out.give_to_sessions(matches, &mut answer));
    drop(trie);
    fan_out.send_copies(answer);
}

/// Gives a burst to the matching subscriptions that `is_wanted` selects, and to no share group.
pub(crate) fn route_to_some(
    hub: &Hub,
    batch: &mut Batch<'_>,
    burst: Burst<'_, '_>,
    is_wanted: impl Fn(&Subscription) -> bool,
) {
    batch.next_burst();
    let trie = hub.plane.routes.read();
    let mut matches = Vec::new();
    trie.matching(burst.first().topic, |node| matches.extend(node.direct().filter(|(_, one)| is_wanted(one))));
    // No publisher waits for the answers.
    let mut ignore = |_, _| ();
    let mut fan_out = FanOut::new(hub, batch, burst, Source::ThisNode);
    fan_out.give_to_sessions(matches, &mut ignore);
    drop(trie);
    fan_out.send_copies(ignore);
    batch.store(&hub.plane, burst);
}

/// Nodes of the routing table whose filters match a topic. Allocates only if filters overlap.
#[derive(Default)]
struct Matching<'n> {
    first: Option<&'n Node>,
    others: Vec<&'n Node>,
}

impl<'n> Matching<'n> {
    fn add(&mut self, node: &'n Node) {
        match self.first {
            None => self.first = Some(node),
            Some(_) => self.others.push(node),
        }
    }

    const fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    fn nodes(&self) -> impl Iterator<Item = &'n Node> + Clone {
        self.first.into_iter().chain(self.others.iter().copied())
    }

    fn groups(&self) -> impl Iterator<Item = &'n share_groups::ShareGroup> {
        self.nodes().flat_map(Subscribers::groups).map(|(_, group)| group)
    }
}

/// One burst on its way to sessions. Ends with [`send_copies`](Self::send_copies), after the routing table is unlocked.
pub(super) struct FanOut<'f, 'b> {
    pub(crate) hub: &'f Hub,
    pub(crate) batch: &'f mut Batch<'b>,
    pub(super) burst: Burst<'f, 'f>,
    source: Source,
    /// True if several subscribers get the burst, so that its encoded frames are worth keeping.
    shares_frames: bool,
    marking: Option<Marking>,
    /// Copies for the other holders of the replicated sessions so far.
    copies: Vec<Addressing>,
}

impl<'f, 'b> FanOut<'f, 'b> {
    pub(crate) const fn new(hub: &'f Hub, batch: &'f mut Batch<'b>, burst: Burst<'f, 'f>, source: Source) -> Self {
        Self { hub, batch, burst, source, shares_frames: false, marking: None, copies: Vec::new() }
    }

    /// Gives the publications that `which` selects to the session of one subscription.
    pub(super) fn give_to_one(
        &mut self,
        which: impl ExactSizeIterator<Item = usize> + Clone,
        subscription: &Subscription,
        answer: impl FnMut(usize, Delivered),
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

    /// Sends the collected copies to their holders. Calls `answer` with the confirmation that each has to wait for.
    pub(super) fn send_copies(self, mut answer: impl FnMut(usize, Delivered)) {
        if !self.copies.is_empty() {
            copies::send(self.hub, self.batch, self.burst, self.copies, &mut answer);
        }
    }

    /// Tells the batch the number of deliveries. Returns true if they have to run beside the runtime's workers.
    fn count_deliveries(&mut self, matching: &Matching<'_>) -> bool {
        let destinations: usize = matching.nodes().map(Subscribers::destinations).sum();
        fanout_check::sample(self.hub, self.batch.now_ms, self.burst.first().topic, matching.nodes());
        self.batch.expect_subscribers(destinations);
        self.batch.is_heavy_with(destinations * self.burst.len())
    }

    fn give_to_subscribers(&mut self, matching: &Matching<'_>, answer: &mut impl FnMut(usize, Delivered)) {
        if matching.others.is_empty() || self.batch.options.overlap == Overlap::CopyEach {
            for node in matching.nodes() {
                self.give_to_each(node, answer);
            }
        } else {
            self.give_to_each_once(matching, answer);
        }
    }

    fn give_to_each(&mut self, node: &Node, answer: &mut impl FnMut(usize, Delivered)) {
        self.shares_frames = node.direct_len() > 1;
        for (key, subscription) in node.direct() {
            if subscription.options.no_local && self.leaves_out(key, subscription) {
                continue;
            }
            self.give_to_one(0..self.burst.len(), subscription, &mut *answer);
        }
    }

    /// Gives each session one copy, at the highest QoS of its matching subscriptions, with all their identifiers
    /// [MQTT-3.3.4-2].
    fn give_to_each_once(&mut self, matching: &Matching<'_>, answer: &mut impl FnMut(usize, Delivered)) {
        let all = matching.nodes().flat_map(Subscribers::direct);
        let mut matches: Vec<_> =
            all.filter(|&(key, one)| !(one.options.no_local && self.leaves_out(key, one))).collect();
        if let Some(marking) = &self.marking {
            matches.retain(|(key, _)| !marking.subscribers.contains(key));
        }
        self.give_to_sessions(matches, answer);
    }

    fn give_to_sessions(
        &mut self,
        mut matches: Vec<(SubscriberKey, &Subscription)>,
        answer: &mut impl FnMut(usize, Delivered),
    ) {
        let first = self.burst.first();
        matches.sort_by_key(|(key, _)| *key);
        self.shares_frames = matches.len() > 1;
        let sessions = matches.chunk_by(|a, b| a.0 == b.0);
        for same in sessions.flat_map(|all| all.chunks(if needs_copy_each(all) { 1 } else { all.len() })) {
            let [(_, one), ..] = same else { continue };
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
            self.deliver(&one.session, &options, 0..self.burst.len(), &mut *answer);
        }
    }

    #[inline]
    fn deliver(
        &mut self,
        session: &SharedSession,
        options: &DeliveryOptions<'_>,
        which: impl ExactSizeIterator<Item = usize> + Clone,
        answer: impl FnMut(usize, Delivered),
    ) {
        if let Some(copies) = to_session::deliver(self.hub, self.batch, session, options, self.burst, which, answer) {
            self.copies.extend(copies);
        }
    }

    /// Returns true if a subscription with No Local is the publisher's own, or gets the marked copy instead.
    #[inline(never)]
    fn leaves_out(&mut self, key: SubscriberKey, subscription: &Subscription) -> bool {
        let is_for_all = match &self.marking {
            Some(marking) => marking.is_for_all,
            None => self.hub.outlets.is_any() || self.burst.first().provenance.passage.is_marked,
        };
        if self.source == Source::ThisNode && gets_mark(self.burst, key, subscription, is_for_all) {
            self.hub.loops.has_bridge_clients.store(true, std::sync::atomic::Ordering::Relaxed);
            self.marking.get_or_insert(Marking { is_for_all, subscribers: BTreeSet::new() }).subscribers.insert(key);
            return true;
        }
        self.burst.first().from == Some(key)
    }
}

/// Returns true for the subscription of a bridge that has not brought the burst. No Local together with Retain As
/// Published is the sign of a bridge.
fn gets_mark(
    burst: Burst<'_, '_>,
    key: SubscriberKey,
    Subscription { options, id, .. }: &Subscription,
    is_for_all: bool,
) -> bool {
    let asks = *id == Some(WANTS_MARKS);
    let is_own = burst.first().from == Some(key) && !(asks && burst.first().provenance.passage.is_anew);
    options.no_local && options.retain_as_published && (asks || is_for_all) && !is_own
}

/// Returns true if each of the matching subscriptions of a session gets a copy of its own [MQTT-3.3.4-5].
///
/// Node-RED gives each subscription an identifier, and acknowledges and discards a message that has several. Its signs
/// are its default client identifier and its default of Retain As Published. A client that is mistaken for it gets the
/// copies that mosquitto would send.
fn needs_copy_each(matching: &[(SubscriberKey, &Subscription)]) -> bool {
    let is_like_node_red = |Subscription { id, options, session, .. }: &Subscription| {
        let has_sign = options.retain_as_published || session.client_id.starts_with("nodered");
        // No Local is the sign of a bridge, which would pass each copy on.
        id.is_some() && has_sign && !options.no_local
    };
    (2..=COPIES_EACH_MAX).contains(&matching.len()) && matching.iter().all(|(_, one)| is_like_node_red(one))
}
