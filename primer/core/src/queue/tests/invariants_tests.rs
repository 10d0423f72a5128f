//! Exhaustively checks the invariants that a queue must satisfy between calls.

use std::collections::{BTreeMap, BTreeSet};

use super::{super::*, Letter};
use crate::queue::{group::ConsumerGroupState, priority_list::GAPS_MAX};

/// Panics if the queue violates an invariant.
pub(super) fn check(queue: &Queue<Letter>) {
    check_sums(queue);
    for list in &queue.tracker.messages.lists {
        assert!(list.entries.iter().is_sorted_by(|a, b| a.positions.last() < b.position()), "entries overlap");
        let gaps = list.entries.iter().filter(|entry| entry.is_gone()).count();
        assert_eq!(list.gaps, gaps);
        let hot = list.entries.iter().filter(|entry| matches!(entry.place, MessageSlot::Hot(_))).count();
        assert_eq!(list.hot, hot);
        assert!(list.entries.front().is_none_or(|entry| !entry.is_gone()), "gap at the front of the list");
        assert!(gaps <= GAPS_MAX + list.entries.len() - gaps, "gaps were not swept");
    }
    for (slot, group) in queue.tracker.groups.by_slot() {
        check_places(queue, slot, group);
        check_consumers(group);
        check_keys(group);
    }
}

fn check_sums(queue: &Queue<Letter>) {
    let all = queue.tracker.groups.mask();
    let mut len = 0;
    let mut bytes = 0;
    let mut hot = 0;
    let mut hot_bytes = 0;
    for entry in queue.tracker.messages.lists.iter().flat_map(|list| &list.entries).filter(|entry| !entry.is_gone()) {
        len += entry.count();
        bytes += u64::from(entry.cost);
        if let MessageSlot::Hot(_) = entry.place {
            hot += 1;
            hot_bytes += entry.cost as usize;
        }
        assert_eq!(entry.wanted & !all, 0, "message is wanted by a nonexistent group");
        assert!(all == 0 || entry.wanted != 0, "message is not wanted by any group");
        let is_seen = queue.tracker.messages.soonest_expiry_ms <= entry.expires_at_ms;
        assert!(is_seen || queue.tracker.is_leased(entry.position()), "message expiry would go unnoticed");
    }
    let counted =
        (queue.tracker.messages.len, queue.bytes(), queue.tracker.messages.hot, queue.tracker.messages.hot_bytes);
    assert_eq!(counted, (len, bytes, hot, hot_bytes), "the totals do not match");
    assert!(
        queue.tracker.messages.due.keys().all(|position| queue.tracker.messages.find(*position).is_some()),
        "a removed message is still scheduled"
    );
}

/// Checks that each message that a group needs is in exactly one of its lists, and that those lists contain nothing
/// else.
fn check_places(queue: &Queue<Letter>, slot: usize, group: &ConsumerGroupState) {
    let mut places: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for position in group.leases.keys().copied() {
        places.entry(position).or_default().push("leased");
    }
    for (rank, position) in group.returned.keys() {
        let (list, _) = queue.tracker.messages.find(*position).expect("a removed message is awaiting redelivery");
        assert_eq!(u8::MAX - rank, queue.tracker.messages.lists[list].priority);
        places.entry(*position).or_default().push("returned");
    }
    for position in group.delays.positions() {
        places.entry(position).or_default().push("waiting");
    }
    let retries = group.retries.iter().flat_map(|retries| {
        assert_eq!(retries.waiting().count(), retries.waiting_len());
        retries.waiting().chain(retries.due().filter(|position| queue.tracker.messages.wants(slot, *position)))
    });
    for position in retries.chain(group.unloaded.keys().copied()) {
        places.entry(position).or_default().push("retry");
    }
    let keys = group.keys.iter().flat_map(|keys| keys.busy.values());
    for position in keys.flat_map(keys::KeyState::waiting) {
        places.entry(position).or_default().push("aside");
    }
    let mut pending = 0;
    for (list, cursor) in queue.tracker.messages.lists.iter().zip(&group.cursors) {
        for entry in list.entries.iter().filter(|entry| entry.wanted & (1 << slot) != 0) {
            for position in entry.positions.iter() {
                pending += 1;
                let mut at = places.remove(&position).unwrap_or_default();
                if position >= *cursor {
                    at.push("fresh");
                }
                assert_eq!(at.len(), 1, "{position} must be in exactly one place, found {at:?}");
                assert!(
                    entry.is_single() || matches!(at[0], "fresh" | "aside" | "retry"),
                    "{position} is in a span but also in {at:?}"
                );
            }
        }
    }
    assert_eq!(group.pending, pending);
    // Finished messages are skipped when their key reaches them, and their leases have no effect.
    for (position, at) in places {
        assert!(at == ["aside"] || at == ["leased"], "{position} is not wanted but is in {at:?}");
    }
}

fn check_consumers(group: &ConsumerGroupState) {
    assert!(group.consumers.is_sorted_by_key(|consumer| consumer.id));
    for consumer in &group.consumers {
        assert!(group.soonest_ms <= consumer.window.deadline_ms(), "consumer deadline would go unnoticed");
        if group.options.mode == Mode::AtLeastOnce {
            let leased = group.leases.iter().filter(|(_, lease)| lease.consumer == consumer.id);
            let leased: BTreeSet<u64> = leased.map(|(position, _)| *position).collect();
            assert_eq!(
                consumer.window.assignments().map(|assignment| assignment.position).collect::<BTreeSet<_>>(),
                leased
            );
        }
        let turns = group.ring.iter().filter(|id| **id == consumer.id).count();
        assert_eq!(
            turns,
            usize::from(consumer.free() > 0),
            "a consumer must be in the ring exactly when it has credit"
        );
        assert_eq!(consumer.is_free, turns == 1);
    }
    assert!(
        group.leases.values().all(|lease| group.consumer(lease.consumer).is_some()),
        "a lease belongs to a detached consumer"
    );
    assert!(group.ring.iter().all(|id| group.consumers.iter().any(|consumer| consumer.id == *id)));
}

/// Checks that each busy key is either parked once, at a consumer that can own it, or has one message in flight.
fn check_keys(group: &ConsumerGroupState) {
    let Some(keys) = &group.keys else { return };
    let aside: usize = keys.busy.values().map(|key| key.waiting().count()).sum();
    assert_eq!(keys.aside, aside);
    let mut turns: BTreeMap<u64, usize> = BTreeMap::new();
    for (consumer, parked) in &keys.parked {
        let owner = group.consumers.iter().find(|candidate| candidate.id == *consumer);
        assert!(owner.is_some_and(|owner| owner.can_own()), "a key is stuck");
        assert!(!parked.is_empty());
        parked.iter().for_each(|key| *turns.entry(*key).or_default() += 1);
    }
    assert!(keys.orphans.is_empty() || group.consumers.iter().all(|consumer| !consumer.can_own()), "a key is stuck");
    keys.orphans.iter().for_each(|key| *turns.entry(*key).or_default() += 1);
    let leased = group.leases.values().filter_map(|lease| lease.key);
    for key in leased.chain(group.delays.keys_held()) {
        *turns.entry(key).or_default() += 1;
    }
    assert!(turns.values().all(|turns| *turns == 1), "a key has two turns: {turns:?}");
    assert!(keys.busy.keys().all(|key| turns.contains_key(key)), "a busy key has no turn");
    assert!(turns.keys().all(|key| keys.busy.contains_key(key)), "a key that has a turn is not busy");
}
