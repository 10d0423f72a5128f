//! Subscribers as a publish destination. Looks up a topic in the routing table, and delivers the burst to the matching
//! sessions and share groups.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use primer::frontend::{
    cluster::{Audience, Confirmation},
    routing::SubscriberKey,
};

use super::{
    batch::PublishBatch,
    fanout::{BridgeSubscribers, FanOut, MatchingNodes, needs_marked_copy},
    share_groups::{self, ServedGroups},
};
use crate::{
    blocking,
    loops::LoopDetector,
    options::OverlapPolicy,
    publication::Burst,
    session::{
        RoutedSubscription, SharedSession,
        delivery::{DeliveryResult, DeliverySource},
        hub::Hub,
    },
};

/// Work that the fan-out leaves for later destinations.
#[derive(Debug, Default)]
pub(super) struct FanOutResult {
    /// Bridges among the subscribers, which get a marked copy.
    pub(super) marking: Option<BridgeSubscribers>,
    pub(super) groups: ServedGroups,
}

/// Delivers a local burst, which the batch has [begun](PublishBatch::next_burst), to every session subscribed to its
/// topic. Calls `answer` with the result for each publication and session.
pub(super) fn route(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    mut answer: impl FnMut(usize, DeliveryResult),
) -> FanOutResult {
    let trie = hub.plane.routes.read();
    let mut matching = MatchingNodes::default();
    trie.matching(burst.first().topic, |node| matching.add(node));
    if matching.is_empty() {
        return FanOutResult::default();
    }
    let mut fan_out = FanOut::new(hub, batch, burst, DeliverySource::ThisNode);
    let is_heavy = fan_out.count_deliveries(&matching);
    let groups = blocking::run(is_heavy, || {
        fan_out.deliver_to_subscribers(&matching, &mut answer);
        share_groups::deliver_local_burst(&mut fan_out, matching.groups(), &mut answer)
    });
    drop(trie);
    let marking = fan_out.marking.take();
    fan_out.send_copies(answer);
    FanOutResult { marking, groups }
}

/// Like [`route`], but for a burst from another node, which is delivered only to its audience. `answer` also receives
/// the audience indices of the share groups that a result applies to.
pub(crate) fn route_from_peer(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    audience: &Audience,
    mut answer: impl FnMut(usize, &[usize], DeliveryResult),
) {
    let trie = hub.plane.routes.read();
    let mut matching = MatchingNodes::default();
    trie.matching(burst.first().topic, |node| matching.add(node));
    if matching.is_empty() {
        return;
    }
    let mut fan_out = FanOut::new(hub, batch, burst, DeliverySource::OtherNode);
    let is_heavy = fan_out.count_deliveries(&matching);
    blocking::run(is_heavy, || {
        if audience.has_subscribers {
            fan_out.deliver_to_subscribers(&matching, &mut |index, delivered| answer(index, &[], delivered));
        }
        share_groups::deliver_peer_burst(&mut fan_out, matching.groups(), audience, &mut answer);
    });
    drop(trie);
    fan_out.send_copies(|index, delivered| answer(index, &[], delivered));
}

/// Delivers a burst's marked copy to the sessions that [`route`] skipped, even if their options have since changed.
pub(crate) fn route_to_bridges(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    marking: &BridgeSubscribers,
    mut answer: impl FnMut(usize, DeliveryResult),
) {
    let trie = hub.plane.routes.read();
    let mut matches = Vec::new();
    trie.matching(burst.first().topic, |node| {
        matches.extend(node.direct().filter(|(key, _)| marking.subscribers.contains(key)));
    });
    if batch.options.overlap == OverlapPolicy::CopyEach {
        // The session's other subscriptions have already received their copies.
        let is_marked = |&(key, subscription): &(SubscriberKey, &RoutedSubscription)| {
            needs_marked_copy(burst, key, subscription, marking.is_for_all)
        };
        let marked: BTreeSet<SubscriberKey> =
            matches.iter().filter(|matched| is_marked(matched)).map(|matched| matched.0).collect();
        matches.retain(|matched| is_marked(matched) || !marked.contains(&matched.0));
    }
    if burst.first().provenance.passage.begins_hold {
        matches.iter().for_each(|(_, subscription)| hold_output(&hub.loops, &subscription.session, batch.now_ms));
    }
    let is_heavy = batch.is_heavy_with(0);
    let mut fan_out = FanOut::new(hub, batch, burst, DeliverySource::ThisNode);
    blocking::run(is_heavy, || fan_out.deliver_to_sessions(matches, &mut answer));
    drop(trie);
    fan_out.send_copies(answer);
}

/// Pauses output to another broker's bridge during a ring probe.
#[cold]
fn hold_output(loops: &LoopDetector, session: &SharedSession, now_ms: u64) {
    let left = Duration::from_millis(loops.held_until_ms.load(Ordering::Relaxed).saturating_sub(now_ms));
    let gate = Confirmation::of(1);
    session.lock().attachment.add_gate([gate.clone()]);
    primer::frontend::system::spawn(async move {
        tokio::time::sleep(left).await;
        gate.confirm(Ok(()));
    });
}

/// Delivers a burst to the matching subscriptions selected by `is_wanted`, skipping share groups.
pub(crate) fn route_to_selected(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    is_wanted: impl Fn(&RoutedSubscription) -> bool,
) {
    batch.next_burst();
    let trie = hub.plane.routes.read();
    let mut matches = Vec::new();
    trie.matching(burst.first().topic, |node| {
        matches.extend(node.direct().filter(|(_, subscription)| is_wanted(subscription)));
    });
    // No publisher is waiting for the results.
    let mut ignore = |_, _| ();
    let mut fan_out = FanOut::new(hub, batch, burst, DeliverySource::ThisNode);
    fan_out.deliver_to_sessions(matches, &mut ignore);
    drop(trie);
    fan_out.send_copies(ignore);
    batch.store(&hub.plane, burst);
}
