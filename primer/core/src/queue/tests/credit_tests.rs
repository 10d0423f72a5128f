//! Tests of consumer credit and round-robin dispatch.

use super::*;

fn counts(given: &[Given], consumers: &[ConsumerId]) -> Vec<usize> {
    consumers.iter().map(|consumer| given.iter().filter(|given| given.consumer == *consumer).count()).collect()
}

#[test]
fn equal_credit_consumers_are_served_round_robin() {
    for consumers in 1..6 {
        let (mut queue, group) = grouped(TERMS, GroupOptions::default());
        let consumers: Vec<ConsumerId> =
            (0..consumers).map(|_| queue.consumers().attach(group, credit(20)).unwrap()).collect();
        let mut all = vec![0; consumers.len()];
        for round in 0..20 {
            push_all(&mut queue, 0..1 + round % 7);
            let given = dispatch(&mut queue, 0);
            given.iter().for_each(|delivery| delivery.ack(&mut queue));
            let counts = counts(&given, &consumers);
            all.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
            let least = all.iter().min().unwrap();
            let most = all.iter().max().unwrap();
            assert!(most - least <= 1, "{all:?}");
        }
    }
}

#[test]
fn dispatch_fills_credit_exactly() {
    let (mut queue, group) = grouped(TERMS, GroupOptions::default());
    let consumers: Vec<ConsumerId> =
        [1, 0, 7].map(|messages| queue.consumers().attach(group, credit(messages)).unwrap()).into();
    push_all(&mut queue, 0..20);
    let given = dispatch(&mut queue, 0);
    assert_eq!(counts(&given, &consumers), [1, 0, 7]);
    given[0].ack(&mut queue);
    assert_eq!(dispatch(&mut queue, 0).len(), 1);
}

#[test]
fn credit_change_applies_to_later_dispatches() {
    let (mut queue, group, consumer) = served(TERMS, 4);
    push_all(&mut queue, 0..20);
    let given = dispatch(&mut queue, 0);
    queue.set_prefetch(group, consumer, 2);
    given[0].ack(&mut queue);
    given[1].ack(&mut queue);
    assert!(dispatch(&mut queue, 0).is_empty(), "the consumer already holds two messages");
    queue.set_prefetch(group, consumer, 3);
    assert_eq!(dispatch(&mut queue, 0).len(), 1);
    queue.set_prefetch(group, consumer, 0);
    given[2].ack(&mut queue);
    assert!(dispatch(&mut queue, 0).is_empty());
    let unknown = queue.consumers().attach(group, credit(0)).unwrap();
    queue.consumers().detach(0, group, unknown);
    queue.set_prefetch(group, unknown, 5);
    assert!(dispatch(&mut queue, 0).is_empty(), "a detached consumer received a message");
}

#[test]
fn unresponsive_consumer_is_skipped_until_caught_up() {
    let (mut queue, group, stuck) = served(TERMS, 2);
    push_all(&mut queue, 0..2);
    let given = dispatch(&mut queue, 0);
    assert!(tick(&mut queue, 10).is_empty(), "a stuck consumer received more messages");
    let other = queue.consumers().attach(group, credit(1)).unwrap();
    let again = dispatch(&mut queue, 10);
    assert_eq!((ids(&again), again[0].consumer), (vec![0], other));
    assert_eq!(given[0].settle(&mut queue, 10, Verdict::Nack { delay_ms: None }), Err(StaleLease));
    assert!(dispatch(&mut queue, 10).is_empty(), "the consumer has not settled the second message yet");
    assert_eq!(given[1].settle(&mut queue, 10, Verdict::Nack { delay_ms: None }), Err(StaleLease));
    let again = dispatch(&mut queue, 10);
    assert_eq!((ids(&again), again[0].consumer), (vec![1], stuck), "the consumer has caught up");
    assert!(given[0].settle(&mut queue, 10, Verdict::Ack).is_err());
    push_all(&mut queue, 2..9);
    assert_eq!(dispatch(&mut queue, 10).len(), 1, "the consumer's credit is two");
}

#[test]
fn pull_delivers_up_to_requested_count() {
    let (mut queue, group, consumer) = served(TERMS, 0);
    push_all(&mut queue, 0..5);
    assert!(dispatch(&mut queue, 0).is_empty());
    queue.consumers().pull(0, group, consumer, 2);
    check(&queue);
    assert_eq!(ids(&given(queue.take_events())), [0, 1]);
    queue.consumers().pull(0, group, consumer, 100);
    assert_eq!(ids(&given(queue.take_events())), [2, 3, 4]);
    queue.consumers().pull(0, group, consumer, 1);
    assert!(queue.take_events().is_empty());
}

/// Regression test: after acknowledging, a pull consumer had credit left and received messages that it had not
/// requested.
#[test]
fn pull_consumer_gets_no_unrequested_messages() {
    let (mut queue, group, consumer) = served(TERMS, 0);
    push_all(&mut queue, 0..5);
    queue.consumers().pull(0, group, consumer, 2);
    for delivery in given(queue.take_events()) {
        delivery.ack(&mut queue);
    }
    assert!(dispatch(&mut queue, 0).is_empty(), "delivered a message that was not requested");
    queue.set_prefetch(group, consumer, 1);
    queue.consumers().pull(0, group, consumer, 1);
    let all = [given(queue.take_events()), dispatch(&mut queue, 0)].concat();
    assert_eq!(ids(&all), [2], "the consumer's credit must be unchanged");
}

/// Regression test: if a pull consumer never responded, each of its leases was remembered until it left.
#[test]
fn unanswered_pulls_do_not_accumulate_leases() {
    let (mut queue, group, consumer) = served(TERMS, 0);
    push_all(&mut queue, 0..4);
    for turn in 1..1_000 {
        queue.handle_timeout(turn * 10);
        queue.consumers().pull(turn * 10, group, consumer, 4);
        check(&queue);
        assert_eq!(given(queue.take_events()).len(), 4);
    }
    let group = queue.tracker.groups.get(0).unwrap();
    assert_eq!(group.consumers[0].window.len(), 4);
}
