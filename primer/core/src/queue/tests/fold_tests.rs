//! Tests of long backlogs, whose stored messages share entries.

use super::*;
use crate::limits::{READY_HOT_MAX, UNMIXED_ENTRIES_MAX};

const BACKLOG: u64 = 40_000;

/// Returns a written message whose size and place in the store vary, as those of readings do.
fn reading(id: u64) -> Letter {
    let letter = Letter { cost: 300 + (id % 7) as usize, ..letter(id) };
    letter.reference.set(Some(10 + id + id / 50));
    letter
}

fn backlog(terms: Terms, letter: impl Fn(u64) -> Letter) -> Queue<Letter> {
    let mut queue = Queue::new(terms);
    for id in 0..BACKLOG {
        push(&mut queue, letter(id));
        queue.chill_above(1 << 20);
    }
    queue.page_out();
    check(&queue);
    queue
}

/// Lets a consumer finish all that its group needs at a time. Returns the messages, and the most entries meanwhile.
fn work_off(
    queue: &mut Queue<Letter>,
    group: GroupId,
    now_ms: u64,
    letter: impl Fn(u64) -> Letter,
) -> (Vec<u64>, usize) {
    queue.attach(group, credit(100)).unwrap();
    let mut ids = Vec::new();
    let mut entries_max = 0;
    for _ in 0..BACKLOG {
        if queue.group_stats(group).pending == 0 {
            break;
        }
        queue.dispatch(now_ms);
        for stub in queue.take_to_load() {
            let letter = letter(stub.position.0);
            let distance = letter.stub().unwrap().0.checked_sub(stub.reference);
            assert!(distance.is_some_and(|distance| distance <= stub.tolerance.references.into()), "{stub:?}");
            queue.fill(stub.position, letter);
        }
        queue.dispatch(now_ms);
        for one in given(queue.take_events()) {
            ids.push(one.id);
            one.settle(queue, now_ms, Verdict::Ack).unwrap();
        }
        queue.chill_above(1 << 20);
        entries_max = entries_max.max(queue.tracker.messages.lists[0].entries.len());
    }
    (ids, entries_max)
}

#[test]
fn each_group_gets_a_folded_backlog_in_order_while_the_memory_stays_small() {
    let mut queue = backlog(TERMS, reading);
    assert_eq!(queue.bytes(), (0..BACKLOG).map(|id| reading(id).cost as u64).sum());
    let groups = ["fast", "late"].map(|name| queue.add_group(name, GroupOptions::default(), false).unwrap().0);
    for group in groups {
        let (ids, entries_max) = work_off(&mut queue, group, 0, reading);
        assert!(ids.into_iter().eq(0..BACKLOG));
        assert!(entries_max < 5 * READY_HOT_MAX, "{entries_max} entries");
        check(&queue);
    }
    assert_eq!((queue.len(), queue.bytes()), (0, 0));
}

/// Regression: a leader whose disk lagged behind the copies was short of memory, and trimmed nearly all of its backlog.
#[test]
fn a_folded_backlog_is_compact_also_behind_many_unwritten_messages() {
    let mut queue = backlog(TERMS, reading);
    let index_memory = queue.index_memory();
    for id in BACKLOG..BACKLOG + 10_000 {
        push(&mut queue, letter(id));
    }
    assert_eq!((queue.index_memory(), queue.is_compact(8 << 20)), (index_memory, true));
    let sparse = backlog(TERMS, |id| Letter { expires_at_ms: id % 2 * 1_000_000, ..reading(id) });
    assert!(!sparse.is_compact(8 << 20));
}

#[test]
fn a_purge_takes_a_step_for_each_span_and_leaves_leased_messages() {
    let mut queue = backlog(TERMS, reading);
    let (group, _) = queue.add_group("workers", GroupOptions::default(), false).unwrap();
    queue.attach(group, credit(3)).unwrap();
    queue.dispatch(0);
    queue.tracker.messages.chill_to(0, &queue.tracker.groups);
    assert_eq!(queue.purge(), BACKLOG as usize - 3);
    assert!(queue.take_events().len() < 200);
    check(&queue);
}

#[test]
fn a_trim_stops_at_the_low_watermark_within_a_span() {
    let terms = Terms { messages_max: BACKLOG as usize, overflow: Overflow::DropOldest, ..TERMS };
    let mut queue = backlog(terms, reading);
    push(&mut queue, reading(BACKLOG));
    assert_eq!((queue.len(), queue.floor()), (36_000, Position(4_001)));
    check(&queue);
}

#[test]
fn no_message_of_a_span_is_delivered_after_its_own_deadline_or_dropped_before_it() {
    let expiring = |id| Letter { expires_at_ms: 10 * id, ..reading(id) };
    let mut queue = backlog(TERMS, expiring);
    let (group, _) = queue.add_group("workers", GroupOptions::default(), false).unwrap();
    let (ids, _) = work_off(&mut queue, group, 123_456, expiring);
    assert!(ids.into_iter().eq(12_346..BACKLOG));
    assert_eq!(queue.counts().expired, 12_346);
}

#[test]
fn the_messages_of_many_users_fold_and_a_flood_stays_in_the_share_of_its_user() {
    let of_many = |id| Letter { tenant: TenantId::named(id % 9), ..reading(id) };
    let mut queue = backlog(TERMS, of_many);
    assert!(queue.tracker.messages.lists[0].entries.len() < UNMIXED_ENTRIES_MAX * 3 / 2);
    for id in BACKLOG..6 * BACKLOG {
        push(&mut queue, Letter { tenant: TenantId::named("flood"), ..reading(id) });
        queue.chill_above(1 << 20);
    }
    assert!(queue.is_filled_by_another(TenantId::named(1_u64)));
    assert_eq!(queue.purge(), 6 * BACKLOG as usize);
}

#[test]
fn another_node_settles_the_middle_of_a_backlog() {
    let mut queue = backlog(TERMS, reading);
    let [one, other] = ["one", "other"].map(|name| queue.add_group(name, GroupOptions::default(), false).unwrap().0);
    queue.settle(Some(one), 5_000..30_000);
    queue.settle(Some(other), 20_000..35_000);
    check(&queue);
    assert_eq!(queue.len(), 30_000);
    assert!(work_off(&mut queue, one, 0, reading).0.into_iter().eq((0..5_000).chain(30_000..BACKLOG)));
}
