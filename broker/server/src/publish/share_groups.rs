//! Delivers bursts to share groups. Members whose clients may not read the topic are ignored.
//!
//! In a cluster, local members are preferred. If none of them has capacity, the burst goes to members on another node.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::BuildHasher,
};

use primer::{
    drops::Reason,
    frontend::cluster::{Audience, DeliveryScope},
};

use super::{
    batch::PublishBatch,
    fanout::{FanOut, ShareGroup},
    share_dispatch,
};
use crate::{
    access,
    limits::SHARE_CANDIDATES_MAX,
    options::ShareStrategy,
    publication::Burst,
    schema::ShareRef,
    session::{
        RoutedSubscription,
        delivery::{DeliveryResult, DeliverySource},
        hub::Hub,
    },
};

/// The result of delivering a burst to a share group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GroupDispatch {
    /// Local members received it.
    Served,
    /// Local members are full, so it should go to members on another node.
    PassedOn,
    /// No local member is eligible.
    NoMember,
}

/// Full names of the share groups that other nodes need to know about. Empty outside a cluster.
#[derive(Debug, Default)]
pub(super) struct ServedGroups {
    /// Groups that received the burst on this node, so other nodes must not deliver it again.
    pub(super) served: Vec<String>,
    /// Groups that other nodes must deliver to, because their local members were full.
    pub(super) full: Vec<String>,
}

/// Delivers a local burst to share groups.
pub(super) fn deliver_local_burst<'g>(
    fan_out: &mut FanOut<'_, '_>,
    groups: impl Iterator<Item = &'g ShareGroup>,
    answer: &mut impl FnMut(usize, DeliveryResult),
) -> ServedGroups {
    let FanOut { hub, burst, .. } = *fan_out;
    let mut names = ServedGroups::default();
    for group in groups {
        let may_pass_on = !access::is_node_local_sys_topic(burst.first().topic);
        let dispatched = deliver_to_group(fan_out, group, may_pass_on, &mut *answer);
        let cluster = hub.plane.node.cluster();
        let has_others = || {
            cluster.is_some_and(|cluster| cluster.routes().has_members(&group_full_name(group), burst.first().topic))
        };
        match dispatched {
            GroupDispatch::Served => names.served.extend(cluster.map(|_| group_full_name(group))),
            GroupDispatch::PassedOn => names.full.push(group_full_name(group)),
            GroupDispatch::NoMember if has_others() => {}
            GroupDispatch::NoMember => hub.plane.drops.add(Reason::NoConsumer, burst.len() as u64),
        }
    }
    names
}

/// Delivers a burst from another node to the `groups` that are in its audience.
pub(super) fn deliver_peer_burst<'g>(
    fan_out: &mut FanOut<'_, '_>,
    groups: impl Iterator<Item = &'g ShareGroup>,
    audience: &Audience,
    answer: &mut impl FnMut(usize, &[usize], DeliveryResult),
) {
    if audience.groups.is_empty() {
        return;
    }
    let FanOut { hub, burst, .. } = *fan_out;
    let places: BTreeMap<&str, usize> = audience.groups.iter().map(|name| &**name).zip(0..).collect();
    let mut passed_on = BTreeSet::new();
    let mut passed_places = Vec::new();
    for group in groups {
        let name = group_full_name(group);
        let Some(&place) = places.get(&*name) else { continue };
        let answer = |index, delivered| answer(index, &[place], delivered);
        match deliver_to_group(fan_out, group, !audience.is_final, answer) {
            GroupDispatch::Served => {}
            GroupDispatch::PassedOn => {
                passed_on.insert(name);
                passed_places.push(place);
            }
            GroupDispatch::NoMember => hub.plane.drops.add(Reason::NoConsumer, burst.len() as u64),
        }
    }
    if let Some(cluster) = hub.plane.node.cluster().filter(|_| !passed_on.is_empty()) {
        let answer = |index, delivered| answer(index, &passed_places, delivered);
        fan_out.batch.send_to_nodes(cluster, burst, &DeliveryScope::Groups(passed_on), answer);
    }
}

/// Hands a message that its session could not deliver over to another member of the same share group, on any node.
pub(crate) fn reassign_message(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    share: &ShareRef,
) -> DeliveryResult {
    batch.next_burst();
    let trie = hub.plane.routes.read();
    let mut fan_out = FanOut::new(hub, batch, burst, DeliverySource::ThisNode);
    let mut delivered = DeliveryResult::Gone;
    trie.matching(burst.first().topic, |node| {
        if let Some(group) = node.group(&share.group).filter(|group| group_share(group) == Some(share)) {
            deliver_to_group(&mut fan_out, group, true, |_, answer| delivered = answer);
        }
    });
    drop(trie);
    fan_out.send_copies(|_, _nobody_waits| ());
    if let (DeliveryResult::Gone, Some(cluster)) = (&delivered, hub.plane.node.cluster()) {
        batch.send_to_nodes(cluster, burst, &DeliveryScope::Groups([share.whole()].into()), |_, answer| {
            delivered = answer;
        });
    }
    batch.store(&hub.plane, burst);
    delivered
}

fn group_share(group: &ShareGroup) -> Option<&ShareRef> {
    group.members().first().and_then(|(_, member)| member.share.as_deref())
}

/// Returns `$share/GROUP/FILTER`.
fn group_full_name(group: &ShareGroup) -> String {
    group_share(group).map(ShareRef::whole).unwrap_or_default()
}

/// Delivers a burst to a share group's local members, unless they are full and `may_pass_on` is set.
fn deliver_to_group(
    fan_out: &mut FanOut<'_, '_>,
    group: &ShareGroup,
    may_pass_on: bool,
    mut answer: impl FnMut(usize, DeliveryResult),
) -> GroupDispatch {
    let FanOut { hub, burst, .. } = *fan_out;
    let members = group.members();
    let counts = |member: &RoutedSubscription| member.session.lock().takes(&hub.access, burst.first().topic);
    let has_capacity =
        |member: &RoutedSubscription| member.session.is_online() && send_credit(member, burst) > 0 && counts(member);
    if let Some(cluster) = hub.plane.node.cluster().filter(|cluster| may_pass_on && cluster.has_routes())
        && !members.values().take(SHARE_CANDIDATES_MAX).any(has_capacity)
        && cluster.routes().has_members(&group_full_name(group), burst.first().topic)
    {
        return if members.values().any(counts) { GroupDispatch::PassedOn } else { GroupDispatch::NoMember };
    }
    let strategy = fan_out.batch.options.share;
    let start = match strategy {
        ShareStrategy::RoundRobin => group.next_start(burst.len()),
        // Any stable number works.
        ShareStrategy::StickyByPublisher => (hub.hasher.hash_one(burst.first().from) as usize) >> 1,
    };
    let mut chosen =
        choose(strategy, burst, start, members.len(), |at| members.get_index(at).map(|(_, member)| member));
    // Usually all members are eligible, so check only the chosen ones.
    if !shares(&chosen).all(|(member, _)| counts(member)) {
        let counting: Vec<&RoutedSubscription> = members.values().filter(|member| counts(member)).collect();
        chosen = choose(strategy, burst, start, counting.len(), |at| counting.get(at).copied());
    }
    if chosen.is_empty() {
        return GroupDispatch::NoMember;
    }
    let mut gone: Vec<usize> = Vec::new();
    for (member, which) in shares(&chosen) {
        fan_out.deliver_to_subscription(which, member, |index, delivered| match delivered {
            DeliveryResult::Gone => gone.push(index),
            delivered => answer(index, delivered),
        });
    }
    // A member's session may have ended since it was chosen.
    let mut lost = 0;
    for index in gone {
        let mut delivered = DeliveryResult::Gone;
        for member in members.values() {
            fan_out.deliver_to_subscription(std::iter::once(index), member, |_, answer| delivered = answer);
            if !matches!(delivered, DeliveryResult::Gone) {
                break;
            }
        }
        lost += usize::from(matches!(delivered, DeliveryResult::Gone));
        answer(index, delivered);
    }
    if lost == burst.len() {
        return GroupDispatch::NoMember;
    }
    hub.plane.drops.add(Reason::NoConsumer, lost as u64);
    GroupDispatch::Served
}

fn send_credit(member: &RoutedSubscription, burst: Burst<'_, '_>) -> usize {
    member.session.send_credit(member.options.qos.min(burst.first().qos))
}

/// Selects one of `count` members for each publication of a burst. Returns pairs of member and publication, sorted by
/// member.
fn choose<'g>(
    strategy: ShareStrategy,
    burst: Burst<'_, '_>,
    start: usize,
    count: usize,
    member: impl Fn(usize) -> Option<&'g RoutedSubscription>,
) -> Vec<(&'g RoutedSubscription, usize)> {
    let is_online = |at: usize| member(at).is_some_and(|member| member.session.is_online());
    let pair = |(at, index)| Some((member(at)?, index));
    let mut chosen: Vec<_> = match strategy {
        ShareStrategy::RoundRobin => {
            let send_credit = |at: usize| member(at).map_or(0, |member| send_credit(member, burst));
            share_dispatch::dispatch(burst.len(), start, count, is_online, send_credit)
                .zip(0..)
                .filter_map(pair)
                .collect()
        }
        ShareStrategy::StickyByPublisher => {
            let at = share_dispatch::first(start, count, is_online);
            (0..burst.len()).filter_map(|index| pair((at, index))).collect()
        }
    };
    chosen.sort_by_key(|(member, _)| member.session.key); // stable: each member's messages stay in order
    chosen
}

/// Returns each chosen member with its publications.
fn shares<'c>(
    chosen: &'c [(&RoutedSubscription, usize)],
) -> impl Iterator<Item = (&'c RoutedSubscription, impl ExactSizeIterator<Item = usize> + Clone)> {
    let by_member = chosen.chunk_by(|(member, _), (next, _)| member.session.key == next.session.key);
    by_member.filter_map(|same| Some((same.first()?.0, same.iter().map(|(_, index)| *index))))
}
