//! Tests of stored messages.

use primer_sets::RangeSet;

use super::*;
use crate::limits::{LOAD_WINDOW, READY_HOT_MAX};

fn stub(position: u64) -> Stub {
    Stub::exact(Position(position), (position, 1), 1, u64::MAX)
}

/// Loads the requested messages and dispatches.
fn load(queue: &mut Queue<Letter>, now_ms: u64) -> Vec<Given> {
    let mut all = dispatch(queue, now_ms);
    loop {
        let stubs = queue.storage().poll_loads();
        if stubs.is_empty() {
            return all;
        }
        stubs.into_iter().for_each(|stub| queue.storage().handle_loaded(stub.position, written(stub.reference)));
        all.extend(dispatch(queue, now_ms));
    }
}

#[test]
fn stored_messages_are_delivered_in_order_after_load() {
    let (mut queue, group) = grouped(TERMS, GroupOptions::default());
    for position in 0..10 {
        queue.storage().restore(
            if position == 7 { 9 } else { 4 },
            None,
            stub(position).into(),
            TenantId::NOBODY,
            |_| true,
        );
    }
    check(&queue);
    assert_eq!((queue.len(), queue.tracker.messages.hot, queue.inspect().next_position()), (10, 0, Position(10)));
    push(&mut queue, letter(10));
    queue.consumers().attach(group, credit(3)).unwrap();
    assert!(dispatch(&mut queue, 0).is_empty(), "a message was delivered before it was loaded");
    assert_eq!(queue.storage().poll_loads(), [stub(7)]);
    assert!(dispatch(&mut queue, 0).is_empty(), "a later message overtook the one being loaded");
    let mut all = load(&mut queue, 0);
    assert_eq!(ids(&all), [7, 0, 1]);
    while let Some(given) = all.first() {
        given.ack(&mut queue);
        all.remove(0);
        all.extend(load(&mut queue, 0));
    }
    assert!(queue.is_empty());
    assert_eq!(queue.inspect().counts().acked, 11);
}

#[test]
fn unreadable_message_is_skipped() {
    let (mut queue, group) = grouped(TERMS, GroupOptions::default());
    for position in 0..2 {
        queue.storage().restore(4, None, stub(position).into(), TenantId::NOBODY, |_| true);
    }
    queue.consumers().attach(group, credit(9)).unwrap();
    dispatch(&mut queue, 0);
    queue.storage().handle_load_failure(Position(0));
    queue.storage().handle_loaded(Position(0), written(0));
    queue.storage().handle_loaded(Position(1), written(1));
    queue.storage().handle_load_failure(Position(1));
    assert_eq!(fates(&mut queue), [(0, EndReason::Lost)]);
    assert_eq!(ids(&dispatch(&mut queue, 0)), [1]);
    assert_eq!((queue.inspect().counts().lost, queue.len()), (1, 1));
}

#[test]
fn page_out_releases_newest_written_messages() {
    let (mut queue, group, _) = served(TERMS, 1);
    let hot = READY_HOT_MAX as u64;
    for id in 0..hot + 100 {
        push(&mut queue, if id < hot + 50 { written(id) } else { letter(id) });
    }
    queue.memory_mut().page_out();
    check(&queue);
    assert_eq!(queue.tracker.messages.hot, READY_HOT_MAX + 50, "unwritten messages must stay in memory");
    let last = queue.inspect().peek(Position(hot + 49), false, 2);
    assert_eq!(
        (&last[0].left, &last[1].left),
        (&ItemOrStub::Stub(stub(hot + 49)), &ItemOrStub::Item(letter(hot + 50)))
    );
    queue.set_prefetch(group, ConsumerId(0), u32::MAX);
    let all = load(&mut queue, 0);
    assert_eq!(ids(&all), (0..hot + 100).collect::<Vec<_>>());
    all.iter().for_each(|delivery| delivery.ack(&mut queue));
    assert_eq!(
        (queue.tracker.messages.hot, queue.tracker.messages.hot_bytes, queue.inspect().memory_bytes()),
        (0, 0, 0)
    );
}

#[test]
fn paged_out_leased_message_is_reloaded_on_nack() {
    let (mut queue, _, _) = served(TERMS, u32::MAX);
    for id in 0..READY_HOT_MAX as u64 + 1 {
        push(&mut queue, written(id));
    }
    let all = dispatch(&mut queue, 0);
    queue.memory_mut().page_out();
    let last = *all.last().unwrap();
    last.settle(&mut queue, 0, Verdict::Nack { delay_ms: None }).unwrap();
    assert!(dispatch(&mut queue, 0).is_empty());
    assert_eq!(load(&mut queue, 0)[0].attempt(), 2);
    for delivery in &all[..READY_HOT_MAX] {
        delivery.ack(&mut queue);
    }
    queue.handle_timeout(10);
    let late = Given { lease: last.lease, ..last };
    assert_eq!(
        late.settle(&mut queue, 10, Verdict::Ack),
        Ok(()),
        "a late ack must succeed while the message is not leased"
    );
    assert!(queue.is_empty());
}

#[test]
fn load_reads_ahead_by_one_window() {
    let (mut queue, group) = grouped(TERMS, BY_KEY);
    for position in 0..LOAD_WINDOW as u64 * 2 {
        queue.storage().restore(4, None, stub(position).into(), TenantId::NOBODY, |_| true);
    }
    queue.consumers().attach(group, credit(1)).unwrap();
    dispatch(&mut queue, 0);
    dispatch(&mut queue, 0);
    assert_eq!(queue.storage().poll_loads().len(), LOAD_WINDOW);
}

#[test]
fn paged_out_messages_preserve_key_order() {
    let (mut queue, group) = grouped(TERMS, BY_KEY);
    let mut letters = Vec::new();
    for id in 0..READY_HOT_MAX as u64 * 2 {
        let letter = Letter { key: Some(id % 5), ..written(id) };
        letters.push(letter.clone());
        push(&mut queue, letter);
    }
    queue.consumers().attach(group, credit(3)).unwrap();
    queue.consumers().attach(group, credit(3)).unwrap();
    let mut seen = [0; 5];
    let mut all = Vec::new();
    for turn in 0.. {
        queue.memory_mut().page_out();
        queue.dispatch(0);
        let stubs = queue.storage().poll_loads();
        stubs
            .into_iter()
            .for_each(|stub| queue.storage().handle_loaded(stub.position, letters[stub.reference as usize].clone()));
        queue.dispatch(0);
        all.extend(given(queue.take_events()));
        if all.is_empty() {
            break;
        }
        let picked: Given = all.remove(turn % all.len());
        let last = &mut seen[(picked.id % 5) as usize];
        assert_eq!(picked.id / 5, *last, "out of order");
        *last += 1;
        picked.ack(&mut queue);
    }
    check(&queue);
    assert!(queue.is_empty());
}

#[test]
fn restored_queue_resumes_with_saved_state() {
    let (mut queue, first) = grouped(QueueTerms { deliveries_max: 3, ..TERMS }, GroupOptions::default());
    let (second, _) = queue.consumers().add_group("second", GroupOptions::default(), false).unwrap();
    queue.storage().restore(4, Some(50), stub(3).into(), TenantId::NOBODY, |_| true);
    queue.storage().restore(4, None, stub(5).into(), TenantId::NOBODY, |group| group == second);
    queue.storage().restore(4, None, stub(6).into(), TenantId::NOBODY, |_| true);
    queue.storage().restore_attempts(second, Position(5), 1);
    queue.storage().skip_to(Position(4));
    assert_eq!(queue.inspect().next_position(), Position(7));
    queue.storage().skip_to(Position(9));
    assert_eq!([first, second].map(|group| queue.inspect().group_stats(group).pending), [2, 3]);
    let credit = Credit { messages: 9, is_adaptive: false, lease_ms: None };
    queue.consumers().attach(first, credit).unwrap();
    queue.consumers().attach(second, credit).unwrap();
    let all = load(&mut queue, 0);
    let seen: Vec<_> = all.iter().map(|delivery| (delivery.group, delivery.id, delivery.attempt())).collect();
    assert_eq!(
        seen,
        [(first, 6, 1), (second, 5, 2)],
        "a message that may have caused the crash must be delivered alone"
    );
    all[1].ack(&mut queue);
    assert_eq!(ids(&load(&mut queue, 0)), [6]);
    assert_eq!(push(&mut queue, letter(9)), Position(9));
    queue.handle_timeout(50);
    load(&mut queue, 50);
    assert_eq!(queue.inspect().counts().delivered, 7, "both groups must receive the scheduled message");
}

/// Regression test: a message that had reached its delivery limit before the node stopped was delivered again after
/// every restart.
#[test]
fn restored_message_at_delivery_limit_is_dead_lettered() {
    let (mut queue, group) = grouped(QueueTerms { deliveries_max: 3, ..TERMS }, GroupOptions::default());
    queue.storage().restore(4, None, stub(0).into(), TenantId::NOBODY, |_| true);
    queue.storage().restore_attempts(group, Position(0), 3);
    queue.consumers().attach(group, credit(9)).unwrap();
    queue.dispatch(0);
    assert_eq!(fates(&mut queue), [(0, EndReason::Dead(DeadLetterReason::Deliveries))]);
    check(&queue);
}

/// Regression test: a message that all groups had finished, but that the store had not removed, stayed in
/// the queue forever.
#[test]
fn restore_skips_messages_finished_by_all_groups() {
    let (mut queue, group) = grouped(TERMS, GroupOptions::default());
    queue.storage().restore(4, None, stub(0).into(), TenantId::NOBODY, |_| false);
    check(&queue);
    assert_eq!((queue.len(), queue.inspect().next_position()), (0, Position(1)));
    assert_eq!(fates(&mut queue), [(0, EndReason::Acked)]);
    assert_eq!(queue.inspect().group_stats(group).pending, 0);
}

#[test]
fn eviction_skips_leased_messages() {
    let (mut queue, _, _) = served(QueueTerms { overflow: Overflow::DropOldest, ..TERMS }, 1);
    for id in 0..6 {
        push(&mut queue, if id == 2 { letter(id) } else { written(id) });
    }
    let given = dispatch(&mut queue, 0);
    queue.storage().evict(&(3..4).into(), &(0..2).into());
    check(&queue);
    assert_eq!(fates(&mut queue), [(3, EndReason::Expired), (1, EndReason::Evicted)]);
    given[0].ack(&mut queue);
    assert_eq!(drain(&mut queue, 0), [2, 4, 5]);
}

/// Regression test: a queue that rejects new messages dropped accepted messages.
#[test]
fn rejecting_queue_is_never_evicted() {
    let (mut queue, _, _) = served(QueueTerms { overflow: Overflow::Reject, ..TERMS }, 0);
    for id in 0..3 {
        push(&mut queue, written(id));
    }
    queue.storage().evict(&RangeSet::new(), &(0..9).into());
    assert_eq!((queue.len(), fates(&mut queue)), (3, Vec::new()));
}
