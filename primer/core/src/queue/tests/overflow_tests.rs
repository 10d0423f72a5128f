//! Tests of overflow at the high watermark, and of other removals that do not involve a consumer's verdict.

use super::*;

fn full(overflow: Overflow) -> Queue<Letter> {
    let (mut queue, group) = grouped(QueueTerms { messages_max: 20, overflow, ..TERMS }, GroupOptions::default());
    queue.consumers().attach(group, credit(3)).unwrap();
    push_all(&mut queue, 0..20);
    queue
}

#[test]
fn reject_policy_keeps_existing_messages() {
    let mut queue = full(Overflow::Reject);
    assert_eq!(push_at(&mut queue, 0, 9, None, letter(20)), Err(Refused::QueueFull));
    assert_eq!((queue.len(), queue.inspect().counts().refused, queue.inspect().counts().pushed), (20, 1, 20));
    assert_eq!(drain(&mut queue, 0), (0..20).collect::<Vec<_>>());
}

#[test]
fn overflow_trims_oldest_unleased_to_low_watermark() {
    for (overflow, fate) in [
        (Overflow::DropOldest, EndReason::Trimmed),
        (Overflow::DeadLetter, EndReason::Dead(DeadLetterReason::Overflow)),
    ] {
        let mut queue = full(overflow);
        let leased = dispatch(&mut queue, 0);
        assert_eq!(ids(&leased), [0, 1, 2]);
        push(&mut queue, letter(20));
        check(&queue);
        assert_eq!(fates(&mut queue), [(3, fate), (4, fate), (5, fate)]);
        assert_eq!(queue.len(), 18);
        let counted = (queue.inspect().counts().trimmed, queue.inspect().counts().dead);
        assert_eq!(counted, if overflow == Overflow::DropOldest { (3, 0) } else { (0, 3) });
    }
}

#[test]
fn trim_drops_expired_then_lowest_priority() {
    let mut queue = queue(QueueTerms { messages_max: 10, overflow: Overflow::DropOldest, ..TERMS });
    for id in 0..10 {
        let priority = if id < 9 { 9 } else { 0 };
        push_at(&mut queue, 0, priority, None, letter(id)).unwrap();
    }
    push_at(&mut queue, 0, 4, None, letter(10)).unwrap();
    assert_eq!(fates(&mut queue), [(9, EndReason::Trimmed), (0, EndReason::Trimmed)]);
    queue.purge();
    for id in 11..21 {
        let expires_at_ms = if id == 15 { 3 } else { u64::MAX };
        push_at(&mut queue, 0, 4, None, Letter { expires_at_ms, ..letter(id) }).unwrap();
    }
    queue.take_events();
    push_at(&mut queue, 4, 4, None, letter(21)).unwrap();
    assert_eq!(fates(&mut queue), [(15, EndReason::Expired)], "dropping expired messages must free enough space");
}

#[test]
fn byte_watermark_triggers_trim() {
    let mut queue = queue(QueueTerms { bytes_max: 100, overflow: Overflow::DropOldest, ..TERMS });
    for id in 0..10 {
        push(&mut queue, Letter { cost: 10, ..letter(id) });
    }
    push(&mut queue, Letter { cost: 15, ..letter(10) });
    check(&queue);
    assert_eq!((queue.bytes(), queue.len()), (85, 8));
    assert!(push_at(&mut queue, 0, 4, None, Letter { cost: 101, ..letter(11) }).is_err());
    assert_eq!(queue.len(), 8, "a message that cannot fit must not trigger a trim");
}

/// Regression test: if leased messages left no space, all other messages were trimmed and the new one was still
/// rejected.
#[test]
fn leased_messages_survive_trim_and_do_not_block_push() {
    let (mut queue, group) =
        grouped(QueueTerms { bytes_max: 100, overflow: Overflow::DropOldest, ..TERMS }, GroupOptions::default());
    let (other, _) = queue.consumers().add_group("other", GroupOptions::default(), false).unwrap();
    queue.consumers().attach(group, credit(8)).unwrap();
    queue.consumers().attach(other, credit(8)).unwrap();
    for id in 0..10 {
        push(&mut queue, Letter { cost: 10, ..letter(id) });
    }
    assert_eq!(dispatch(&mut queue, 0).len(), 16);
    assert!(push_at(&mut queue, 0, 4, None, Letter { cost: 101, ..letter(10) }).is_err());
    assert_eq!((queue.len(), queue.inspect().counts().trimmed), (10, 0));
    assert!(push_at(&mut queue, 0, 4, None, Letter { cost: 30, ..letter(11) }).is_ok());
    assert_eq!((queue.len(), queue.inspect().counts().trimmed), (9, 2));
    queue.set_terms(QueueTerms { messages_max: 0, ..*queue.terms() });
    assert!(push_at(&mut queue, 0, 4, None, letter(12)).is_err());
    assert_eq!(queue.len(), 9);
}

#[test]
fn new_limits_apply_on_next_push() {
    let mut queue = full(Overflow::Reject);
    queue.set_terms(QueueTerms { messages_max: 10, overflow: Overflow::DropOldest, ..TERMS });
    assert_eq!(queue.len(), 20);
    push(&mut queue, letter(20));
    assert_eq!(queue.len(), 9);
}

#[test]
fn purge_and_remove_skip_leased_messages() {
    let mut queue = full(Overflow::Reject);
    let leased = dispatch(&mut queue, 0);
    assert!(queue.remove_one(leased[0].position).is_none());
    assert!(matches!(queue.remove_one(Position(7)), Some(ItemOrStub::Item(Letter { id: 7, .. }))));
    assert!(queue.remove_one(Position(7)).is_none());
    assert!(queue.remove_one(Position(99)).is_none());
    assert_eq!(queue.purge(), 16);
    check(&queue);
    assert_eq!((queue.len(), queue.inspect().counts().removed), (3, 17));
    leased.iter().for_each(|delivery| delivery.ack(&mut queue));
    assert!(queue.is_empty());
}

#[test]
fn drain_returns_all_messages() {
    let mut queue = full(Overflow::Reject);
    dispatch(&mut queue, 0);
    let all = queue.drain();
    assert_eq!(all.len(), 20);
    assert!(all.iter().is_sorted_by_key(|letter| letter.id));
    check(&queue);
    assert_eq!((queue.len(), queue.bytes(), queue.inspect().memory_bytes()), (0, 0, 0));
}

fn letter_from(name: &str, id: u64) -> Letter {
    Letter { user: Some(name.into()), ..letter(id) }
}

#[test]
fn full_rejecting_queue_keeps_reserve_for_other_users() {
    let (mut queue, _) = grouped(QueueTerms { messages_max: 20, ..TERMS }, GroupOptions::default());
    let mut accepted =
        |name| (0..100).filter(|id| push_at(&mut queue, 0, 4, None, letter_from(name, *id)).is_ok()).count();
    assert_eq!(["x", "y", "z", "x"].map(&mut accepted), [20, 4, 0, 0]);
}

#[test]
fn largest_user_is_trimmed_first_regardless_of_priority() {
    let terms = QueueTerms { messages_max: 100, overflow: Overflow::DropOldest, ..TERMS };
    let (mut queue, group) = grouped(terms, GroupOptions::default());
    for id in 0..1_000 {
        let (name, priority) = if id < 15 { ("y", 0) } else { ("x", 9) };
        push_at(&mut queue, 0, priority, None, letter_from(name, id)).unwrap();
    }
    check(&queue);
    queue.consumers().attach(group, credit(100)).unwrap();
    let left = drain(&mut queue, 0);
    assert!(left.ends_with(&Vec::from_iter([999].into_iter().chain(0..15))), "{left:?}");
}

/// Regression: on 32-bit CPUs, the byte count saturated at 4 GiB, so a larger queue was never full.
#[test]
fn watermark_above_4_gib_is_enforced() {
    const GIB: usize = 1 << 30;
    let mut queue = queue(QueueTerms { bytes_max: 5 * GIB as u64, ..TERMS });
    for id in 0..5 {
        push(&mut queue, Letter { cost: GIB, ..written(id) });
        queue.tracker.messages.page_out_to(0, &queue.tracker.groups);
    }
    assert!(push_at(&mut queue, 0, 4, None, letter(5)).is_err());
}
