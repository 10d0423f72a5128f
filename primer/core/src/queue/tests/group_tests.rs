//! Tests of adding and removing groups.

use super::*;
use crate::limits::GROUPS_MAX;

#[test]
fn message_reaches_all_groups_and_is_removed_after_last() {
    let (mut queue, workers, _) = served(TERMS, 5);
    let (audit, is_new) = queue.consumers().add_group("audit", ONCE, false).unwrap();
    assert!(is_new);
    assert_eq!(queue.consumers().add_group("audit", BY_KEY, true), Some((audit, false)));
    assert_eq!(queue.inspect().group_named("audit"), Some(audit));
    assert_eq!(
        queue.inspect().groups().map(|(group, name, _)| (group, name)).collect::<Vec<_>>(),
        [(workers, "workers"), (audit, "audit")]
    );
    queue.consumers().attach(audit, credit(1)).unwrap();
    push_all(&mut queue, 0..2);
    queue.dispatch(0);
    let events = queue.take_events();
    assert!(events.contains(&QueueEvent::Done {
        group: audit,
        position: Position(0),
        fate: EndReason::Acked,
        attempts: 1,
        left: None
    }));
    let given = given(events);
    assert_eq!(given.iter().map(|delivery| delivery.group).collect::<Vec<_>>(), [workers, workers, audit]);
    given[0].ack(&mut queue);
    assert_eq!(fates(&mut queue), [(0, EndReason::Acked)]);
    given[1].settle(&mut queue, 0, Verdict::Reject).unwrap();
    let events = queue.take_events();
    let [
        QueueEvent::Done {
            fate: EndReason::Dead(DeadLetterReason::Rejected), left: Some(ItemOrStub::Item(item)), ..
        },
    ] = &events[..]
    else {
        panic!("{events:?}");
    };
    assert_eq!((item.id, queue.len(), queue.inspect().counts().dead), (1, 1, 1));
    check(&queue);
}

#[test]
fn messages_are_kept_until_first_group_is_added() {
    let mut queue = queue(TERMS);
    push_all(&mut queue, 0..3);
    check(&queue);
    let (group, _) = queue.consumers().add_group("late", GroupOptions::default(), false).unwrap();
    assert_eq!(queue.inspect().group_stats(group).pending, 3);
    queue.consumers().attach(group, credit(9)).unwrap();
    assert_eq!(drain(&mut queue, 0), [0, 1, 2]);
}

#[test]
fn first_group_from_now_discards_existing_messages() {
    let mut queue = queue(TERMS);
    push_all(&mut queue, 0..3);
    let (group, _) = queue.consumers().add_group("now", GroupOptions::default(), true).unwrap();
    check(&queue);
    assert_eq!(fates(&mut queue).len(), 3);
    queue.consumers().attach(group, credit(9)).unwrap();
    push_at(&mut queue, 0, 9, None, letter(3)).unwrap();
    push(&mut queue, letter(4));
    assert_eq!(drain(&mut queue, 0), [3, 4]);
}

#[test]
fn later_group_starts_at_backlog_or_next_push() {
    let (mut queue, first, _) = served(TERMS, 1);
    push_all(&mut queue, 0..3);
    let lead = dispatch(&mut queue, 0);
    lead[0].ack(&mut queue);
    let (old, _) = queue.consumers().add_group("old", GroupOptions::default(), false).unwrap();
    let (new, _) = queue.consumers().add_group("new", GroupOptions::default(), true).unwrap();
    push(&mut queue, letter(3));
    let stats = [first, old, new].map(|group| queue.inspect().group_stats(group).pending);
    assert_eq!(stats, [3, 3, 1]);
    queue.consumers().attach(old, credit(9)).unwrap();
    queue.consumers().attach(new, credit(9)).unwrap();
    let mut all = drain(&mut queue, 0);
    all.sort_unstable();
    assert_eq!(all, [1, 1, 2, 2, 3, 3, 3]);
    assert!(queue.is_empty());
}

/// Regression: after a late acknowledgment, the message's second delivery prevented it from being purged.
#[test]
fn late_ack_makes_redelivered_message_purgeable() {
    let (mut queue, first, _) = served(TERMS, 1);
    queue.consumers().add_group("second", GroupOptions::default(), false).unwrap();
    push(&mut queue, letter(0));
    let early = dispatch(&mut queue, 0)[0];
    let again = (1..100).find(|step| !tick(&mut queue, step * 10).is_empty()).expect("the message must be redelivered");
    early.settle(&mut queue, again * 10, Verdict::Ack).unwrap();
    assert_eq!((queue.inspect().group_stats(first).pending, queue.purge()), (0, 1));
}

#[test]
fn removing_group_drops_messages_only_it_needed() {
    let (mut queue, first, _) = served(TERMS, 1);
    push_all(&mut queue, 0..3);
    let (second, _) = queue.consumers().add_group("second", GroupOptions::default(), true).unwrap();
    push_all(&mut queue, 3..5);
    let given = dispatch(&mut queue, 0);
    queue.consumers().remove_group(first);
    check(&queue);
    let fates: Vec<u64> = fates(&mut queue).into_iter().map(|(position, _)| position).collect();
    assert_eq!((fates.len(), queue.len(), queue.inspect().counts().removed), (5, 2, 3));
    assert_eq!(given[0].settle(&mut queue, 0, Verdict::Ack), Err(StaleLease));
    queue.consumers().remove_group(first);
    queue.consumers().remove_group(second);
    check(&queue);
    assert_eq!(queue.len(), 2, "the messages must be kept for the next group");
    let (again, _) = queue.consumers().add_group("again", GroupOptions::default(), false).unwrap();
    queue.consumers().attach(again, credit(9)).unwrap();
    assert_eq!(drain(&mut queue, 0), [3, 4]);
}

/// Regression test: a removed group's lease acknowledged the message for the group that had reused its slot, even
/// though that group had never received it.
#[test]
fn ack_from_removed_group_does_not_affect_successor() {
    let (mut queue, first, _) = served(TERMS, 1);
    push(&mut queue, letter(0));
    let given = dispatch(&mut queue, 0)[0];
    queue.consumers().remove_group(first);
    let (second, _) = queue.consumers().add_group("second", GroupOptions::default(), false).unwrap();
    assert_eq!(first, second);
    assert_eq!(given.settle(&mut queue, 0, Verdict::Ack), Err(StaleLease));
    queue.consumers().attach(second, credit(1)).unwrap();
    assert_eq!(drain(&mut queue, 0), [0]);
}

#[test]
fn group_count_is_limited_and_slots_are_reused() {
    let mut queue = queue(TERMS);
    let groups: Vec<GroupId> = (1..GROUPS_MAX)
        .map(|n| queue.consumers().add_group(&n.to_string(), GroupOptions::default(), false).unwrap().0)
        .collect();
    assert_eq!(queue.consumers().add_group("more", GroupOptions::default(), false), None);
    let (default, _) = queue.consumers().add_group("default", GroupOptions::default(), false).unwrap();
    queue.consumers().attach(default, credit(1)).unwrap();
    push(&mut queue, letter(0));
    queue.consumers().remove_group(groups[7]);
    let (again, _) = queue.consumers().add_group("more", GroupOptions::default(), false).unwrap();
    assert_eq!((again, queue.inspect().group_stats(again).pending), (groups[7], 1));
    for group in groups {
        queue.consumers().attach(group, credit(1)).unwrap();
    }
    assert_eq!(drain(&mut queue, 0).len(), GROUPS_MAX);
    assert!(queue.is_empty());
    check(&queue);
}
