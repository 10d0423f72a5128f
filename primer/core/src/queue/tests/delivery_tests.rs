//! Tests of delivery, verdicts and redelivery: acknowledged messages are never redelivered, and no other message is
//! lost.

use super::*;

const NACK: Verdict = Verdict::Nack { delay_ms: None };

#[test]
fn messages_are_delivered_once_in_push_order() {
    let (mut queue, _, _) = served(TERMS, 3);
    push_all(&mut queue, 0..10);
    assert_eq!(drain(&mut queue, 0), (0..10).collect::<Vec<_>>());
    assert!(queue.is_empty());
    assert_eq!(
        (queue.inspect().counts().acked, queue.inspect().counts().delivered, queue.inspect().counts().redelivered),
        (10, 10, 0)
    );
}

#[test]
fn delivery_is_by_priority_then_fifo() {
    let (mut queue, _, _) = served(TERMS, 100);
    for (id, priority) in [4, 9, 0, 4, 9, 200].into_iter().enumerate() {
        push_at(&mut queue, 0, priority, None, letter(id as u64)).unwrap();
    }
    assert_eq!(ids(&dispatch(&mut queue, 0)), [1, 4, 5, 0, 3, 2]);
    assert_eq!(queue.tracker.messages.lists.len(), 3, "an out-of-range priority must not get its own list");
}

#[test]
fn nacked_message_keeps_place_within_priority() {
    let (mut queue, _, _) = served(TERMS, 1);
    push_all(&mut queue, 0..3);
    let first = dispatch(&mut queue, 0)[0];
    push_at(&mut queue, 0, 9, None, letter(9)).unwrap();
    first.settle(&mut queue, 0, NACK).unwrap();
    assert_eq!(drain(&mut queue, 0), [9, 0, 1, 2]);
}

#[test]
fn late_ack_is_accepted_before_redelivery() {
    let (mut queue, group, _) = served(TERMS, 2);
    push_all(&mut queue, 0..2);
    let given = dispatch(&mut queue, 0);
    assert_eq!(queue.next_deadline_ms(), Some(10));
    queue.handle_timeout(9);
    assert!(given[1].settle(&mut queue, 9, Verdict::Ack).is_ok());
    queue.handle_timeout(10);
    check(&queue);
    assert_eq!(queue.inspect().group_stats(group).leased, 0);
    assert_eq!(given[0].settle(&mut queue, 10, NACK), Err(StaleLease), "the message was already requeued");
    assert_eq!(given[0].settle(&mut queue, 10, Verdict::Ack), Ok(()));
    assert!(queue.is_empty());
    assert_eq!(given[0].settle(&mut queue, 10, Verdict::Ack), Err(StaleLease));
}

#[test]
fn stale_verdict_does_not_affect_new_lease() {
    let (mut queue, group, _) = served(TERMS, 1);
    push(&mut queue, letter(0));
    let before = dispatch(&mut queue, 0)[0];
    let other = queue.consumers().attach(group, credit(1)).unwrap();
    let now = tick(&mut queue, 10)[0];
    assert_eq!((now.consumer, now.attempt()), (other, 2));
    for verdict in [Verdict::Ack, NACK, Verdict::Reject, Verdict::Release] {
        assert_eq!(before.settle(&mut queue, 10, verdict), Err(StaleLease));
    }
    assert_eq!(queue.extend(10, before.receipt(), Some(99)), Err(StaleLease));
    now.settle(&mut queue, 10, Verdict::Ack).unwrap();
    assert_eq!(fates(&mut queue), [(0, EndReason::Acked)]);
}

#[test]
fn detach_requeues_unacked_messages_in_order() {
    let (mut queue, group, consumer) = served(TERMS, 3);
    push_all(&mut queue, 0..4);
    let given = dispatch(&mut queue, 0);
    given[1].ack(&mut queue);
    queue.consumers().detach(0, group, consumer);
    check(&queue);
    queue.consumers().attach(group, credit(1)).unwrap();
    assert_eq!(drain(&mut queue, 0), [0, 2, 3]);
    assert_eq!(given[0].settle(&mut queue, 0, Verdict::Ack), Err(StaleLease));
}

#[test]
fn nack_uses_explicit_or_default_delay() {
    let (mut queue, group, _) = served(QueueTerms { retry_delay_ms: Some(50), ..TERMS }, 2);
    push_all(&mut queue, 0..2);
    let given = dispatch(&mut queue, 0);
    given[0].settle(&mut queue, 0, NACK).unwrap();
    given[1].settle(&mut queue, 0, Verdict::Nack { delay_ms: Some(20) }).unwrap();
    assert_eq!(queue.inspect().group_stats(group), GroupStats { pending: 2, leased: 0, waiting: 2, consumers: 1 });
    assert!(tick(&mut queue, 19).is_empty());
    assert_eq!(queue.next_deadline_ms(), Some(20));
    assert_eq!(ids(&tick(&mut queue, 20)), [1]);
    assert_eq!(ids(&tick(&mut queue, 50)), [0]);
}

#[test]
fn release_redelivers_immediately_without_counting_attempt() {
    let (mut queue, _, _) = served(QueueTerms { retry_delay_ms: Some(50), deliveries_max: 1, ..TERMS }, 1);
    push(&mut queue, letter(0));
    for _ in 0..5 {
        let given = dispatch(&mut queue, 0)[0];
        assert_eq!(given.attempt(), 1);
        given.settle(&mut queue, 0, Verdict::Release).unwrap();
    }
    assert_eq!(queue.inspect().counts().dead, 0);
}

#[test]
fn reject_or_delivery_limit_dead_letters_message() {
    let (mut queue, group, consumer) = served(QueueTerms { deliveries_max: 3, ..TERMS }, 2);
    push_all(&mut queue, 0..2);
    let given = dispatch(&mut queue, 0);
    given[1].settle(&mut queue, 0, Verdict::Reject).unwrap();
    given[0].settle(&mut queue, 0, NACK).unwrap();
    assert_eq!(fates(&mut queue), [(1, EndReason::Dead(DeadLetterReason::Rejected))]);
    assert_eq!(dispatch(&mut queue, 0)[0].attempt(), 2);
    queue.consumers().detach(0, group, consumer);
    queue.consumers().attach(group, credit(1)).unwrap();
    assert_eq!(dispatch(&mut queue, 0)[0].attempt(), 3);
    queue.handle_timeout(10);
    let events = queue.take_events();
    let Some(QueueEvent::Gone {
        fate: EndReason::Dead(DeadLetterReason::Deliveries),
        attempts: 3,
        left: ItemOrStub::Item(item),
        ..
    }) = events.first()
    else {
        panic!("{events:?}");
    };
    assert_eq!((item.id, queue.len(), queue.inspect().counts().dead), (0, 0, 2));
    check(&queue);
}

#[test]
fn at_most_once_settles_before_delivery() {
    let (mut queue, group) = grouped(TERMS, ONCE);
    let consumer = queue.consumers().attach(group, credit(2)).unwrap();
    push_all(&mut queue, 0..5);
    queue.dispatch(0);
    let events = queue.take_events();
    assert!(matches!(events[0], QueueEvent::Gone { position: Position(0), fate: EndReason::Acked, .. }));
    assert!(matches!(
        events[1],
        QueueEvent::Deliver { position: Position(0), lease: None, attempts: Attempts { failed: 0, unanswered: 0 }, .. }
    ));
    assert_eq!((given(events).len(), queue.len()), (2, 3));
    assert!(dispatch(&mut queue, 0).is_empty(), "consumer credit exceeded");
    queue.consumers().handle_taken(0, group, consumer);
    assert_eq!(ids(&dispatch(&mut queue, 0)), [2]);
    queue.consumers().detach(0, group, consumer);
    queue.consumers().attach(group, credit(9)).unwrap();
    assert_eq!(ids(&dispatch(&mut queue, 0)), [3, 4], "a message was duplicated or lost");
}

#[test]
fn extend_can_lengthen_or_shorten_lease() {
    let (mut queue, group, _) = served(TERMS, 2);
    push_all(&mut queue, 0..2);
    let given = dispatch(&mut queue, 0);
    queue.extend(5, given[0].receipt(), Some(100)).unwrap();
    queue.handle_timeout(104);
    check(&queue);
    assert_eq!((queue.inspect().group_stats(group).leased, queue.next_deadline_ms()), (2, Some(105)));
    given[0].settle(&mut queue, 104, Verdict::Ack).unwrap();
    queue.extend(104, given[1].receipt(), Some(2)).unwrap();
    queue.handle_timeout(105);
    assert_eq!((queue.inspect().group_stats(group).leased, queue.next_deadline_ms()), (1, Some(106)));
    queue.handle_timeout(106);
    assert_eq!(queue.inspect().group_stats(group).leased, 0);
}

#[test]
fn unlimited_lease_lasts_until_detach() {
    let (mut queue, group) = grouped(TERMS, GroupOptions::default());
    let consumer = queue.consumers().attach(group, Credit { messages: 1, is_adaptive: false, lease_ms: None }).unwrap();
    push(&mut queue, letter(0));
    let given = dispatch(&mut queue, 0)[0];
    queue.extend(0, given.receipt(), Some(5)).unwrap();
    assert!(tick(&mut queue, u64::MAX - 1).is_empty());
    assert_eq!(queue.next_deadline_ms(), None);
    queue.consumers().detach(0, group, consumer);
    assert_eq!(queue.inspect().group_stats(group).leased, 0);
}

#[test]
fn pause_stops_dispatch_but_accepts_pushes_and_acks() {
    let (mut queue, group, consumer) = served(TERMS, 2);
    push_all(&mut queue, 0..2);
    let given = dispatch(&mut queue, 0);
    queue.pause();
    assert!(queue.is_paused());
    push_all(&mut queue, 2..4);
    given[0].ack(&mut queue);
    assert!(tick(&mut queue, 10).is_empty());
    queue.consumers().pull(10, group, consumer, 10);
    assert!(queue.take_events().is_empty());
    queue.resume();
    assert_eq!(drain(&mut queue, 20), [1, 2, 3]);
}

#[test]
fn expired_message_is_skipped_or_dropped_after_lease() {
    let (mut queue, _, _) = served(TERMS, 1);
    push_at(&mut queue, 0, 4, None, Letter { expires_at_ms: 5, ..letter(0) }).unwrap();
    push_at(&mut queue, 0, 4, None, Letter { expires_at_ms: 7, ..letter(1) }).unwrap();
    push(&mut queue, letter(2));
    let first = dispatch(&mut queue, 5)[0];
    assert_eq!(first.id, 0, "a message must still be deliverable at its deadline");
    assert_eq!(queue.next_deadline_ms(), Some(6));
    queue.handle_timeout(8);
    check(&queue);
    assert_eq!(fates(&mut queue), [(1, EndReason::Expired)]);
    first.settle(&mut queue, 8, NACK).unwrap();
    assert_eq!(
        ids(&given({
            queue.dispatch(8);
            queue.take_events()
        })),
        [2]
    );
    assert_eq!((queue.inspect().counts().expired, queue.len()), (2, 1));
}

/// Regression test: if a message expired during its lease and the last consumer left, the message was never checked
/// again. A queue that rejects new messages stayed full forever.
#[test]
fn message_expired_while_leased_is_dropped_on_return() {
    let (mut queue, group, consumer) = served(QueueTerms { messages_max: 1, retry_delay_ms: Some(1_000), ..TERMS }, 1);
    push_at(&mut queue, 0, 4, None, Letter { expires_at_ms: 5, ..letter(0) }).unwrap();
    assert_eq!(dispatch(&mut queue, 0).len(), 1);
    queue.handle_timeout(8);
    queue.consumers().detach(8, group, consumer);
    assert_eq!(queue.next_deadline_ms(), Some(8), "the message is overdue");
    assert!(push_at(&mut queue, 8, 4, None, letter(1)).is_ok());
    assert_eq!((queue.inspect().counts().expired, queue.inspect().group_stats(group).waiting), (1, 0));
}

/// The same scenario with two groups, one of which has finished the message.
#[test]
fn message_expired_while_leased_expires_for_other_groups() {
    let (mut queue, _, _) = served(TERMS, 1);
    let (other, _) = queue.consumers().add_group("other", GroupOptions::default(), false).unwrap();
    push_at(&mut queue, 0, 4, None, Letter { expires_at_ms: 5, ..letter(0) }).unwrap();
    let given = dispatch(&mut queue, 0)[0];
    queue.handle_timeout(8);
    given.settle(&mut queue, 8, Verdict::Ack).unwrap();
    queue.handle_timeout(9);
    assert_eq!((queue.len(), queue.inspect().group_stats(other).pending), (0, 0));
}

#[test]
fn message_rejected_by_store_is_discarded() {
    let (mut queue, group, _) = served(TERMS, 5);
    let void = letter(0);
    void.is_rejected_by_store.set(true);
    push(&mut queue, void);
    push(&mut queue, letter(1));
    assert_eq!(ids(&dispatch(&mut queue, 0)), [1]);
    assert_eq!((queue.len(), queue.inspect().group_stats(group).pending), (1, 1));
    let void = letter(2);
    push(&mut queue, void.clone());
    assert!(!queue.storage().remove_rejected());
    void.is_rejected_by_store.set(true);
    assert!(queue.storage().remove_rejected());
    check(&queue);
    assert_eq!(fates(&mut queue), [(2, EndReason::Void)]);
}

/// Regression test: all messages were scanned each time one of them expired.
#[test]
fn expiry_scans_are_throttled_in_long_queue() {
    let (mut queue, _, _) = served(TERMS, 1);
    for id in 0..20_000 {
        push_at(&mut queue, 0, 4, None, Letter { expires_at_ms: 100 + id, ..letter(id) }).unwrap();
    }
    queue.handle_timeout(101);
    assert_eq!((queue.len(), queue.next_deadline_ms()), (19_999, Some(111)));
    queue.handle_timeout(110);
    assert_eq!(queue.len(), 19_999);
    let given = dispatch(&mut queue, 110)[0];
    assert_eq!(given.id, 10, "an expired message was delivered");
    queue.handle_timeout(111);
    assert_eq!((queue.len(), queue.inspect().counts().expired), (19_990, 10), "the leased message must not expire");
    assert_eq!(queue.next_deadline_ms(), Some(120), "the lease and the remaining messages expire next");
    tick(&mut queue, 120);
    assert_eq!((queue.len(), queue.inspect().counts().expired), (19_980, 20));
}

#[test]
fn default_backoff_outlasts_one_hour_outage() {
    let (mut queue, _, _) = served(QueueTerms { retry_delay_ms: None, deliveries_max: 20, ..TERMS }, 1);
    push(&mut queue, letter(0));
    let died_s = (0..7_200).find(|second| {
        for given in tick(&mut queue, second * 1_000) {
            given.settle(&mut queue, second * 1_000, Verdict::Nack { delay_ms: None }).unwrap();
        }
        queue.inspect().counts().dead > 0
    });
    assert_eq!(died_s.map(|second| second / 60), Some(97));
}
