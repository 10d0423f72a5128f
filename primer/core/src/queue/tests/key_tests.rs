//! Tests of key-ordered groups.

use std::collections::BTreeMap;

use super::*;
use crate::limits::{ASIDE_BYTES, BUSY_KEY_BYTES};

fn by_key() -> (Queue<Letter>, GroupId) {
    grouped(TERMS, BY_KEY)
}

/// Returns one key owned by each of the two consumers.
fn keys_of(queue: &Queue<Letter>, consumers: [ConsumerId; 2]) -> [u64; 2] {
    let group = queue.tracker.groups.get(0).unwrap();
    consumers.map(|consumer| (0..1_000).find(|key| group.owner(*key) == Some(consumer)).unwrap())
}

#[test]
fn only_one_message_per_key_is_in_flight() {
    let (mut queue, group) = by_key();
    queue.consumers().attach(group, Credit { lease_ms: None, ..credit(10) }).unwrap();
    for id in 0..9 {
        push(&mut queue, keyed(id, id % 3));
    }
    let first = dispatch(&mut queue, 0);
    assert_eq!(ids(&first), [0, 1, 2]);
    assert!(dispatch(&mut queue, 0).is_empty());
    first[1].ack(&mut queue);
    assert_eq!(ids(&dispatch(&mut queue, 0)), [4]);
    first[0].settle(&mut queue, 0, Verdict::Nack { delay_ms: Some(20) }).unwrap();
    assert!(dispatch(&mut queue, 0).is_empty(), "a later message with the same key overtook the delayed one");
    first[2].settle(&mut queue, 0, Verdict::Reject).unwrap();
    assert_eq!(ids(&dispatch(&mut queue, 0)), [5]);
    assert_eq!(ids(&tick(&mut queue, 20)), [0]);
}

#[test]
fn key_sticks_to_consumer_until_detach() {
    let (mut queue, group) = by_key();
    let consumers = [(); 3].map(|()| queue.consumers().attach(group, credit(100)).unwrap());
    let mut homes = BTreeMap::new();
    for round in 0..5 {
        (0..60).for_each(|key| {
            push(&mut queue, keyed(round, key));
        });
        for given in dispatch(&mut queue, 0) {
            let home = *homes.entry(given.position.0 % 60).or_insert(given.consumer);
            assert_eq!(home, given.consumer);
            given.ack(&mut queue);
        }
    }
    assert!(consumers.iter().all(|consumer| homes.values().filter(|home| *home == consumer).count() > 5), "{homes:?}");
    (0..60).for_each(|key| {
        push(&mut queue, keyed(9, key));
        push(&mut queue, keyed(10, key));
    });
    dispatch(&mut queue, 0);
    queue.consumers().detach(0, group, consumers[0]);
    check(&queue);
    let owned = homes.values().filter(|home| **home == consumers[0]).count();
    assert_eq!(drain(&mut queue, 9).len(), 2 * owned, "each other key must still have one message in flight");
}

#[test]
fn orphaned_keys_resume_when_consumer_attaches() {
    let (mut queue, group) = by_key();
    let consumer = queue.consumers().attach(group, credit(1)).unwrap();
    for id in 0..6 {
        push(&mut queue, keyed(id, id % 2));
    }
    assert_eq!(ids(&dispatch(&mut queue, 0)), [0]);
    queue.consumers().detach(0, group, consumer);
    check(&queue);
    assert!(dispatch(&mut queue, 0).is_empty());
    queue.consumers().attach(group, credit(1)).unwrap();
    let mut all = drain(&mut queue, 0);
    assert_eq!(all.iter().filter(|id| *id % 2 == 0).copied().collect::<Vec<_>>(), [0, 2, 4]);
    all.retain(|id| id % 2 == 1);
    assert_eq!(all, [1, 3, 5]);
}

#[test]
fn keyless_messages_go_to_any_consumer() {
    let (mut queue, group) = by_key();
    queue.consumers().attach(group, credit(3)).unwrap();
    queue.consumers().attach(group, credit(3)).unwrap();
    push_all(&mut queue, 0..8);
    let given = dispatch(&mut queue, 0);
    assert_eq!(ids(&given), [0, 1, 2, 3, 4, 5]);
    given[2].settle(&mut queue, 0, Verdict::Nack { delay_ms: None }).unwrap();
    assert_eq!(ids(&dispatch(&mut queue, 0)), [2]);
}

/// Regression test: a consumer whose leases had all expired kept its keys, so no other consumer received the messages.
#[test]
fn stuck_consumer_keys_are_reassigned() {
    let (mut queue, group) = by_key();
    let [stuck, other] = [(); 2].map(|()| queue.consumers().attach(group, credit(1)).unwrap());
    let [key, _] = keys_of(&queue, [stuck, other]);
    push(&mut queue, keyed(0, key));
    push(&mut queue, keyed(1, key));
    let first = dispatch(&mut queue, 0)[0];
    assert_eq!(first.consumer, stuck);
    let second = tick(&mut queue, 10)[0];
    assert_eq!((second.id, second.consumer, second.attempt()), (0, other, 2));
    second.settle(&mut queue, 10, Verdict::Ack).unwrap();
    assert_eq!(first.settle(&mut queue, 10, Verdict::Ack), Err(StaleLease));
    let third = dispatch(&mut queue, 10)[0];
    assert_eq!(third.id, 1);
}

/// Regression test: a consumer without credit also kept its keys.
#[test]
fn keys_are_reassigned_when_owner_has_no_credit() {
    let (mut queue, group) = by_key();
    let [idle, other] = [(); 2].map(|()| queue.consumers().attach(group, credit(1)).unwrap());
    let [key, _] = keys_of(&queue, [idle, other]);
    queue.set_prefetch(group, idle, 0);
    push(&mut queue, keyed(0, key));
    assert_eq!(dispatch(&mut queue, 0)[0].consumer, other);
    queue.set_prefetch(group, other, 0);
    queue.handle_timeout(10);
    check(&queue);
    assert!(dispatch(&mut queue, 10).is_empty());
    queue.set_prefetch(group, idle, 1);
    assert_eq!(dispatch(&mut queue, 10)[0].consumer, idle);
}

#[test]
fn pull_consumers_share_keys_one_message_at_a_time() {
    let (mut queue, group) = by_key();
    let [one, two] = [(); 2].map(|()| queue.consumers().attach(group, credit(0)).unwrap());
    for id in 0..6 {
        push(&mut queue, keyed(id, id % 2));
    }
    queue.consumers().pull(0, group, one, 1);
    check(&queue);
    let first = given(queue.take_events());
    queue.consumers().pull(0, group, two, 9);
    check(&queue);
    let second = given(queue.take_events());
    assert_eq!((ids(&first), ids(&second)), (vec![0], vec![1]));
    first[0].ack(&mut queue);
    assert!(dispatch(&mut queue, 0).is_empty());
    queue.consumers().pull(0, group, two, 9);
    assert_eq!(ids(&given(queue.take_events())), [2]);
}

/// Regression test: after a late acknowledgment during the retry delay, the message blocked its key until the delay
/// ended.
#[test]
fn late_ack_unblocks_key() {
    let (mut queue, group) = grouped(QueueTerms { retry_delay_ms: Some(1_000), ..TERMS }, BY_KEY);
    queue.consumers().attach(group, credit(2)).unwrap();
    push(&mut queue, keyed(0, 1));
    push(&mut queue, keyed(1, 1));
    let first = dispatch(&mut queue, 0)[0];
    assert!(tick(&mut queue, 10).is_empty());
    first.settle(&mut queue, 10, Verdict::Ack).unwrap();
    assert_eq!(ids(&dispatch(&mut queue, 10)), [1]);
}

#[test]
fn key_skips_removed_messages() {
    let (mut queue, group) = by_key();
    queue.consumers().attach(group, credit(5)).unwrap();
    let positions: Vec<Position> = (0..5).map(|id| push(&mut queue, keyed(id, 1))).collect();
    let first = dispatch(&mut queue, 0)[0];
    assert!(queue.remove_one(positions[0]).is_none(), "a leased message must not be removable");
    queue.remove_one(positions[1]).unwrap();
    queue.remove_one(positions[2]).unwrap();
    first.ack(&mut queue);
    let second = dispatch(&mut queue, 0)[0];
    assert_eq!(second.id, 3);
    second.settle(&mut queue, 0, Verdict::Nack { delay_ms: Some(50) }).unwrap();
    queue.remove_one(positions[3]).unwrap();
    assert_eq!(ids(&dispatch(&mut queue, 0)), [4], "the key was blocked by a removed message");
}

/// Regression test: if one group found that the store had rejected a message that held a key in another group, the
/// key's next message was not delivered until some other event occurred.
#[test]
fn key_unblocks_when_other_group_drops_void_message() {
    let (mut queue, group) = grouped(QueueTerms { retry_delay_ms: Some(1_000), ..TERMS }, BY_KEY);
    queue.consumers().attach(group, credit(2)).unwrap();
    let void = keyed(0, 1);
    push(&mut queue, void.clone());
    push(&mut queue, keyed(1, 1));
    dispatch(&mut queue, 0);
    tick(&mut queue, 10);
    let (late, _) = queue.consumers().add_group("late", GroupOptions::default(), false).unwrap();
    queue.consumers().attach(late, credit(1)).unwrap();
    void.is_rejected_by_store.set(true);
    let given = dispatch(&mut queue, 10);
    assert_eq!(given.iter().map(|delivery| (delivery.group, delivery.id)).collect::<Vec<_>>(), [(late, 1), (group, 1)]);
}

#[test]
fn at_most_once_preserves_key_order() {
    let (mut queue, group) = grouped(TERMS, GroupOptions { mode: Mode::AtMostOnce, order: Order::ByKey });
    let consumers = [(); 2].map(|()| queue.consumers().attach(group, credit(1)).unwrap());
    for id in 0..20 {
        push(&mut queue, keyed(id, id % 4));
    }
    let mut all = Vec::new();
    while !queue.is_empty() {
        let given = dispatch(&mut queue, 0);
        assert!(!given.is_empty() && given.len() <= 2);
        given.iter().for_each(|delivery| queue.consumers().handle_taken(0, group, delivery.consumer));
        all.extend(ids(&given));
    }
    for key in 0..4 {
        let for_key: Vec<u64> = all.iter().filter(|id| *id % 4 == key).copied().collect();
        assert_eq!(for_key, [key, key + 4, key + 8, key + 12, key + 16]);
    }
    assert_eq!(consumers.len(), 2);
}

/// Regression test: 10,000 purged messages behind one slow key blocked delivery for all other keys.
#[test]
fn key_memory_limit_ignores_removed_messages() {
    const ASIDE_MAX: usize = 1_000;
    let (mut queue, group) = by_key();
    queue.memory_mut().limit_keys(BUSY_KEY_BYTES + ASIDE_MAX * ASIDE_BYTES);
    queue.consumers().attach(group, credit(5)).unwrap();
    for id in 0..=ASIDE_MAX as u64 + 5 {
        push(&mut queue, keyed(id, 1));
    }
    push(&mut queue, keyed(1 << 30, 2));
    let slow = dispatch(&mut queue, 0);
    assert_eq!(ids(&slow), [0], "dispatch scanned past the set-aside limit");
    assert_eq!(queue.inspect().waiting_for_key(group, 1), ASIDE_MAX);
    assert!(queue.inspect().is_blocked_by_keys(group));
    queue.purge();
    push(&mut queue, keyed(1 << 31, 3));
    assert_eq!(ids(&dispatch(&mut queue, 0)), [1 << 31]);
    slow[0].ack(&mut queue);
    assert_eq!(drain(&mut queue, 10), [1 << 31]);
}

/// Regression: messages that had been set aside overtook returned ones.
#[test]
fn pipelined_consumer_gets_same_key_redelivered_in_order() {
    let (mut queue, group) = by_key();
    let consumer = queue.consumers().attach(group, Credit { lease_ms: None, ..credit(3) }).unwrap();
    (0..6).for_each(|id| _ = push(&mut queue, keyed(id, 7)));
    dispatch(&mut queue, 0)[0].ack(&mut queue);
    queue.consumers().set_pipelined(group, consumer, true);
    let held = dispatch(&mut queue, 0);
    assert_eq!(ids(&held), [1, 2, 3]);
    for delivery in &held {
        delivery.settle(&mut queue, 0, Verdict::Release).unwrap();
    }
    assert_eq!(ids(&dispatch(&mut queue, 0)), [1, 2, 3]);
}

#[test]
fn enabling_order_waits_for_messages_in_flight() {
    let (mut queue, group) = grouped(TERMS, GroupOptions::default());
    queue.consumers().attach(group, Credit { lease_ms: None, ..credit(10) }).unwrap();
    push(&mut queue, keyed(0, 7));
    push(&mut queue, keyed(1, 7));
    let unordered = dispatch(&mut queue, 0);
    assert_eq!(ids(&unordered), [0, 1]);
    queue.consumers().set_order(group, Order::ByKey);
    push(&mut queue, keyed(2, 7));
    push(&mut queue, keyed(3, 7));
    unordered[1].ack(&mut queue);
    assert!(dispatch(&mut queue, 0).is_empty());
    unordered[0].ack(&mut queue);
    assert_eq!(ids(&dispatch(&mut queue, 0)), [2]);
}

#[test]
fn disabling_order_releases_waiting_messages() {
    let (mut queue, group) = by_key();
    queue.consumers().attach(group, Credit { lease_ms: None, ..credit(10) }).unwrap();
    for id in 0..3 {
        push(&mut queue, keyed(id, 7));
    }
    let first = dispatch(&mut queue, 0);
    assert_eq!(ids(&first), [0]);
    queue.consumers().set_order(group, Order::Any);
    first[0].ack(&mut queue);
    push(&mut queue, keyed(3, 7));
    assert_eq!(ids(&dispatch(&mut queue, 0)), [1, 2, 3]);
}
