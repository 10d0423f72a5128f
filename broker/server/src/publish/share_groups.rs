//! Delivery of a burst to share groups. A member whose client may not read the topic does not count.
//!
//! In a cluster, members at this node come first. If none of them has room, members at another node get the burst.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::BuildHasher,
};

use primer::{
    drops::Reason,
    internal::{
        cluster::{Audience, Reach},
        frontend::SubscriberKey,
    },
};
use primer_core::trie;

use crate::{
    access,
    limits::SHARE_LOOKS_MAX,
    options::ShareStrategy,
    publication::Burst,
    publish::{batch::Batch, fanout::FanOut, share_dispatch},
    schema::Share,
    session::{
        Subscription,
        delivery::{Delivered, Source},
        hub::Hub,
    },
};

pub(super) type ShareGroup = trie::ShareGroup<SubscriberKey, Subscription>;

/// Result of a burst at a share group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dispatched {
    /// Members at this node have it.
    Served,
    /// Members at this node have no room, and members at another node are to get it.
    PassedOn,
    /// No member at this node counts.
    NoMember,
}

/// Share groups about which other nodes have to be told, by their whole names. Empty without a cluster.
#[derive(Debug, Default)]
pub(super) struct ServedGroups {
    /// Groups that have got the burst at this node, and that other nodes must not serve again.
    pub(super) served: Vec<String>,
    /// Groups that other nodes have to serve, because their members here had no room.
    pub(super) full: Vec<String>,
}

/// Gives a burst of this node to share groups.
pub(super) fn give_own<'g>(
    fan_out: &mut FanOut<'_, '_>,
    groups: impl Iterator<Item = &'g ShareGroup>,
    answer: &mut impl FnMut(usize, Delivered),
) -> ServedGroups {
    let FanOut { hub, burst, .. } = *fan_out;
    let mut names = ServedGroups::default();
    for group in groups {
        let may_pass_on = !access::is_of_one_node(burst.first().topic);
        let dispatched = give(fan_out, group, may_pass_on, &mut *answer);
        let cluster = hub.plane.node.cluster();
        let has_others = || cluster.is_some_and(|cluster| cluster.has_members(&name_of(group), burst.first().topic));
        match dispatched {
            Dispatched::Served => names.served.extend(cluster.map(|_| name_of(group))),
            Dispatched::PassedOn => names.full.push(name_of(group)),
            Dispatched::NoMember if has_others() => {}
            Dispatched::NoMember => hub.plane.drops.add(Reason::NoConsumer, burst.len() as u64),
        }
    }
    names
}

/// Gives a burst of another node to those of `groups` that are in its audience.
pub(super) fn give_foreign<'g>(
    fan_out: &mut FanOut<'_, '_>,
    groups: impl Iterator<Item = &'g ShareGroup>,
    audience: &Audience,
    answer: &mut impl FnMut(usize, &[usize], Delivered),
) {
    if audience.groups.is_empty() {
        return;
    }
    let FanOut { hub, burst, .. } = *fan_out;
    let places: BTreeMap<&str, usize> = audience.groups.iter().map(|name| &**name).zip(0..).collect();
    let mut passed_on = BTreeSet::new();
    let mut passed_places = Vec::new();
    for group in groups {
        let name = name_of(group);
        let Some(&place) = places.get(&*name) else { continue };
        let answer = |index, delivered| answer(index, &[place], delivered);
        match give(fan_out, group, !audience.is_final, answer) {
            Dispatched::Served => {}
            Dispatched::PassedOn => {
                passed_on.insert(name);
                passed_places.push(place);
            }
            Dispatched::NoMember => hub.plane.drops.add(Reason::NoConsumer, burst.len() as u64),
        }
    }
    if let Some(cluster) = hub.plane.node.cluster().filter(|_| !passed_on.is_empty()) {
        let answer = |index, delivered| answer(index, &passed_places, delivered);
        fan_out.batch.send_to_nodes(cluster, burst, &Reach::Groups(passed_on), answer);
    }
}

/// Gives a message that its session could not deliver to another member of the same share group, at this node or at
/// another one.
pub(crate) fn hand_on(hub: &Hub, batch: &mut Batch<'_>, burst: Burst<'_, '_>, share: &Share) -> Delivered {
    batch.next_burst();
    let trie = hub.plane.routes.read();
    let mut fan_out = FanOut::new(hub, batch, burst, Source::ThisNode);
    let mut delivered = Delivered::Gone;
    trie.matching(burst.first().topic, |node| {
        if let Some(group) = node.group(&share.group).filter(|group| share_of(group) == Some(share)) {
            give(&mut fan_out, group, true, |_, answer| delivered = answer);
        }
    });
    drop(trie);
    fan_out.send_copies(|_, _nobody_waits| ());
    if let (Delivered::Gone, Some(cluster)) = (&delivered, hub.plane.node.cluster()) {
        batch.send_to_nodes(cluster, burst, &Reach::Groups([share.whole()].into()), |_, answer| delivered = answer);
    }
    batch.store(&hub.plane, burst);
    delivered
}

fn share_of(group: &ShareGroup) -> Option<&Share> {
    group.members().first().and_then(|(_, member)| member.share.as_deref())
}

/// Returns `$share/GROUP/FILTER`.
fn name_of(group: &ShareGroup) -> String {
    share_of(group).map(Share::whole).unwrap_or_default()
}

/// Gives a burst to the members of a share group at this node, unless it `may_pass_on` and they have no room.
fn give(
    fan_out: &mut FanOut<'_, '_>,
    group: &ShareGroup,
    may_pass_on: bool,
    mut answer: impl FnMut(usize, Delivered),
) -> Dispatched {
    let FanOut { hub, burst, .. } = *fan_out;
    let members = group.members();
    let counts = |member: &Subscription| member.session.lock().takes(&hub.access, burst.first().topic);
    let has_room = |member: &Subscription| member.session.is_online() && room(member, burst) > 0 && counts(member);
    if let Some(cluster) = hub.plane.node.cluster().filter(|cluster| may_pass_on && cluster.has_routes())
        && !members.values().take(SHARE_LOOKS_MAX).any(has_room)
        && cluster.has_members(&name_of(group), burst.first().topic)
    {
        return if members.values().any(counts) { Dispatched::PassedOn } else { Dispatched::NoMember };
    }
    let strategy = fan_out.batch.options.share;
    let start = match strategy {
        ShareStrategy::RoundRobin => group.next_start(burst.len()),
        // Any stable number works.
        ShareStrategy::StickyByPublisher => (hub.hasher.hash_one(burst.first().from) as usize) >> 1,
    };
    let mut chosen =
        choose(strategy, burst, start, members.len(), |at| members.get_index(at).map(|(_, member)| member));
    // Usually all members count, so that only the chosen ones are asked.
    if !shares(&chosen).all(|(member, _)| counts(member)) {
        let counting: Vec<&Subscription> = members.values().filter(|member| counts(member)).collect();
        chosen = choose(strategy, burst, start, counting.len(), |at| counting.get(at).copied());
    }
    if chosen.is_empty() {
        return Dispatched::NoMember;
    }
    let mut gone: Vec<usize> = Vec::new();
    for (member, which) in shares(&chosen) {
        fan_out.give_to_one(which, member, |index, delivered| match delivered {
            Delivered::Gone => gone.push(index),
            delivered => answer(index, delivered),
        });
    }
    // The session of a member has ended since it was chosen.
    let mut lost = 0;
    for index in gone {
        let mut delivered = Delivered::Gone;
        for member in members.values() {
            fan_out.give_to_one(std::iter::once(index), member, |_, answer| delivered = answer);
            if !matches!(delivered, Delivered::Gone) {
                break;
            }
        }
        lost += usize::from(matches!(delivered, Delivered::Gone));
        answer(index, delivered);
    }
    if lost == burst.len() {
        return Dispatched::NoMember;
    }
    hub.plane.drops.add(Reason::NoConsumer, lost as u64);
    Dispatched::Served
}

fn room(member: &Subscription, burst: Burst<'_, '_>) -> usize {
    member.session.room(member.options.qos.min(burst.first().qos))
}

/// Selects one of `count` members for each publication of a burst. Returns pairs of member and publication, sorted by
/// member.
fn choose<'g>(
    strategy: ShareStrategy,
    burst: Burst<'_, '_>,
    start: usize,
    count: usize,
    member: impl Fn(usize) -> Option<&'g Subscription>,
) -> Vec<(&'g Subscription, usize)> {
    let is_online = |at: usize| member(at).is_some_and(|member| member.session.is_online());
    let pair = |(at, index)| Some((member(at)?, index));
    let mut chosen: Vec<_> = match strategy {
        ShareStrategy::RoundRobin => {
            let room = |at: usize| member(at).map_or(0, |member| room(member, burst));
            share_dispatch::dispatch(burst.len(), start, count, is_online, room).zip(0..).filter_map(pair).collect()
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
    chosen: &'c [(&Subscription, usize)],
) -> impl Iterator<Item = (&'c Subscription, impl ExactSizeIterator<Item = usize> + Clone)> {
    let by_member = chosen.chunk_by(|(one, _), (next, _)| one.session.key == next.session.key);
    by_member.filter_map(|same| Some((same.first()?.0, same.iter().map(|(_, index)| *index))))
}
