//! Tests of messages scheduled for later delivery.

use super::*;

#[test]
fn scheduled_message_arrives_on_time_without_blocking_others() {
    let (mut queue, group, _) = served(TERMS, 10);
    push_at(&mut queue, 0, 9, Some(30), letter(0)).unwrap();
    push_at(&mut queue, 0, 4, Some(20), letter(1)).unwrap();
    push_at(&mut queue, 5, 4, Some(5), letter(2)).unwrap();
    push(&mut queue, letter(3));
    let given = dispatch(&mut queue, 5);
    assert_eq!(ids(&given), [2, 3]);
    assert_eq!(queue.inspect().group_stats(group).waiting, 2);
    let states: Vec<DeliveryState> =
        queue.inspect().peek(Position(0), false, 9).into_iter().map(|seen| seen.state).collect();
    assert_eq!(
        states,
        [DeliveryState::Waiting(30), DeliveryState::Waiting(20), DeliveryState::Leased, DeliveryState::Leased]
    );
    assert_eq!(queue.next_deadline_ms(), Some(15), "the leases expire next");
    given.iter().for_each(|delivery| delivery.ack(&mut queue));
    assert!(tick(&mut queue, 19).is_empty());
    assert_eq!(drain(&mut queue, 20), [1]);
    assert!(tick(&mut queue, 29).is_empty());
    assert_eq!(ids(&tick(&mut queue, 30)), [0]);
}

#[test]
fn schedule_survives_group_and_consumer_changes() {
    let (mut queue, group, consumer) = served(TERMS, 10);
    let at = push_at(&mut queue, 0, 4, Some(50), keyed(0, 1)).unwrap();
    assert!(dispatch(&mut queue, 0).is_empty());
    queue.consumers().detach(1, group, consumer);
    queue.consumers().attach(group, credit(5)).unwrap();
    queue.pause();
    queue.resume();
    let (late, _) = queue.consumers().add_group("late", BY_KEY, false).unwrap();
    queue.consumers().attach(late, credit(5)).unwrap();
    queue.consumers().remove_group(group);
    let (again, _) = queue.consumers().add_group("workers", GroupOptions::default(), false).unwrap();
    let puller = queue.consumers().attach(again, credit(5)).unwrap();
    queue.consumers().pull(2, again, puller, 5);
    assert!(tick(&mut queue, 49).is_empty());
    assert_eq!(queue.inspect().peek(at, false, 1)[0].state, DeliveryState::Waiting(50));
    assert_eq!(tick(&mut queue, 50).len(), 2);
}

#[test]
fn overdue_message_is_delivered_immediately() {
    let (mut queue, group) = grouped(TERMS, GroupOptions::default());
    push_at(&mut queue, 0, 4, Some(50), letter(0)).unwrap();
    push(&mut queue, letter(1));
    queue.handle_timeout(60);
    queue.consumers().attach(group, credit(2)).unwrap();
    assert_eq!(ids(&dispatch(&mut queue, 60)), [0, 1]);
}

/// Regression test: a scheduled message with a key was lost in a group that is not key-ordered, because such a group
/// does not track keys.
#[test]
fn keyed_scheduled_message_reaches_unordered_group() {
    let (mut queue, _, _) = served(TERMS, 10);
    push_at(&mut queue, 0, 4, Some(50), keyed(0, 7)).unwrap();
    assert!(dispatch(&mut queue, 0).is_empty());
    assert_eq!(drain(&mut queue, 50), [0]);
    assert!(queue.is_empty());
}

#[test]
fn scheduled_message_waits_for_busy_key() {
    let (mut queue, group) = grouped(TERMS, BY_KEY);
    queue.consumers().attach(group, Credit { messages: 10, is_adaptive: false, lease_ms: None }).unwrap();
    push_at(&mut queue, 0, 4, Some(50), keyed(0, 7)).unwrap();
    push(&mut queue, keyed(1, 7));
    push(&mut queue, keyed(2, 7));
    let first = dispatch(&mut queue, 0);
    assert_eq!(ids(&first), [1]);
    assert!(tick(&mut queue, 50).is_empty());
    first[0].ack(&mut queue);
    assert_eq!(drain(&mut queue, 50), [2, 0]);
}

/// Regression test: a delayed message that was removed from the queue stayed in memory until its delay ended, which can
/// take a year.
#[test]
fn purge_clears_pending_delays() {
    let (mut queue, group, _) = served(TERMS, 10);
    for round in 0..100 {
        push_at(&mut queue, 0, 4, Some(1 << 40), letter(round)).unwrap();
        push(&mut queue, letter(round));
        let given = dispatch(&mut queue, 0);
        given[0].settle(&mut queue, 0, Verdict::Nack { delay_ms: Some(1 << 40) }).unwrap();
        assert_eq!(queue.inspect().group_stats(group).waiting, 2);
        assert_eq!(queue.purge(), 2);
        check(&queue);
        assert_eq!(queue.inspect().group_stats(group), GroupStats { consumers: 1, ..GroupStats::default() });
    }
    queue.handle_timeout(10);
    assert_eq!(queue.next_deadline_ms(), None);
}
