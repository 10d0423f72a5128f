//! Tests of long backlogs, whose stored messages share entries.

use super::*;
use crate::{
    limits::{EXACT_RETRIES_MAX, LOAD_WINDOW, READY_HOT_BYTES, READY_HOT_MAX},
    message::NEVER_MS,
};

const BACKLOG: u64 = 40_000;

/// Returns a written message whose size and store location vary, like those of sensor readings.
fn reading(id: u64) -> Letter {
    let letter = Letter { cost: 300 + (id % 7) as usize, ..letter(id) };
    letter.reference.set(Some(10 + id + id / 50));
    letter
}

fn backlog(terms: QueueTerms, letter: impl Fn(u64) -> Letter) -> Queue<Letter> {
    let mut queue = Queue::new(terms);
    for id in 0..BACKLOG {
        push(&mut queue, letter(id));
        queue.memory_mut().page_out_above(1 << 20);
    }
    queue.memory_mut().page_out();
    check(&queue);
    queue
}

/// Has a consumer acknowledge everything that its group needs at `now_ms`. Returns the message IDs and the peak entry
/// count.
fn consume_backlog(
    queue: &mut Queue<Letter>,
    group: GroupId,
    now_ms: u64,
    letter: impl Fn(u64) -> Letter,
) -> (Vec<u64>, usize) {
    queue.consumers().attach(group, credit(100)).unwrap();
    let mut ids = Vec::new();
    let mut entries_max = 0;
    for _ in 0..BACKLOG {
        if queue.inspect().group_stats(group).pending == 0 {
            break;
        }
        queue.dispatch(now_ms);
        for stub in queue.storage().poll_loads() {
            let letter = letter(stub.position.0);
            let distance = letter.stub().unwrap().0.checked_sub(stub.reference);
            assert!(distance.is_some_and(|distance| distance <= stub.slack.into()), "{stub:?}");
            queue.storage().handle_loaded(stub.position, letter);
        }
        queue.dispatch(now_ms);
        for delivery in given(queue.take_events()) {
            ids.push(delivery.id);
            delivery.settle(queue, now_ms, Verdict::Ack).unwrap();
        }
        queue.memory_mut().page_out_above(1 << 20);
        entries_max = entries_max.max(queue.tracker.messages.lists[0].entries.len());
    }
    (ids, entries_max)
}

#[test]
fn folded_backlog_is_delivered_in_order_with_bounded_memory() {
    let mut queue = backlog(TERMS, reading);
    assert_eq!(queue.bytes(), (0..BACKLOG).map(|id| reading(id).cost as u64).sum());
    let groups =
        ["fast", "late"].map(|name| queue.consumers().add_group(name, GroupOptions::default(), false).unwrap().0);
    for group in groups {
        let (ids, entries_max) = consume_backlog(&mut queue, group, 0, reading);
        assert!(ids.into_iter().eq(0..BACKLOG));
        assert!(entries_max < 5 * READY_HOT_MAX, "{entries_max} entries");
        check(&queue);
    }
    assert_eq!((queue.len(), queue.bytes()), (0, 0));
}

/// Regression: a leader whose disk lagged behind its replicas ran short of memory and trimmed nearly its entire
/// backlog.
#[test]
fn unwritten_messages_do_not_count_as_index_memory() {
    let mut queue = backlog(TERMS, reading);
    let index_memory = queue.inspect().index_memory_bytes();
    for id in BACKLOG..BACKLOG + 10_000 {
        push(&mut queue, letter(id));
    }
    assert_eq!(queue.inspect().index_memory_bytes(), index_memory);
}

/// Regression: alternating deadlines or priorities required one entry per message.
#[test]
fn mixed_backlog_folds_and_is_delivered_by_priority() {
    let mixed = |id| Letter { expires_at_ms: [NEVER_MS, 5, 1 << 40][id as usize % 3], ..reading(id) };
    let mut queue = Queue::new(TERMS);
    for id in 0..BACKLOG {
        drop(queue.push(0, (id % 4) as u8, None, None, mixed(id)));
        queue.memory_mut().page_out_above(1 << 20);
    }
    queue.memory_mut().page_out();
    check(&queue);
    assert!(
        queue.inspect().index_memory_bytes() < 3 * BACKLOG as usize,
        "{} bytes",
        queue.inspect().index_memory_bytes()
    );
    let (group, _) = queue.consumers().add_group("workers", GroupOptions::default(), false).unwrap();
    let by_priority = (0..4).rev().flat_map(|priority| (priority..BACKLOG).step_by(4));
    assert!(consume_backlog(&mut queue, group, 10, mixed).0.into_iter().eq(by_priority.filter(|id| id % 3 != 1)));
}

/// Regression: each retry that became due blocked all loaded messages until it had been read.
#[test]
fn due_retry_in_store_does_not_block_loaded_messages() {
    let mut queue = backlog(TERMS, reading);
    let (group, _) = queue.consumers().add_group("workers", GroupOptions::default(), false).unwrap();
    let consumer = queue.consumers().attach(group, credit(300)).unwrap();
    let failing = dispatch(&mut queue, 0);
    queue.consumers().set_credit(group, consumer, credit(1));
    failing.iter().for_each(|delivery| delivery.settle(&mut queue, 0, Verdict::Nack { delay_ms: Some(5) }).unwrap());
    queue.tracker.messages.page_out_to(0, &queue.tracker.groups);
    queue.storage().handle_loaded(Position(300), reading(300));
    assert_eq!(ids(&tick(&mut queue, 5)), [300]);
    assert!(
        queue.storage().poll_loads().iter().map(|stub| stub.position.0).eq(0..LOAD_WINDOW as u64),
        "retries must be loaded in one batch"
    );
}

/// Regression: 10,000 messages for one busy key kept all other keys waiting.
#[test]
fn busy_key_does_not_block_other_keys() {
    let with_key = |id| Letter { key: Some(if id < BACKLOG - 100 { 0 } else { id }), ..reading(id) };
    let mut queue = backlog(TERMS, with_key);
    let (group, _) = queue
        .consumers()
        .add_group("workers", GroupOptions { order: Order::ByKey, ..GroupOptions::default() }, false)
        .unwrap();
    let (ids, entries_max) = consume_backlog(&mut queue, group, 0, with_key);
    let first_of_others = ids.iter().position(|id| *id >= BACKLOG - 100);
    assert!(first_of_others.is_some_and(|index| index < 1_000), "{first_of_others:?}");
    assert!(ids.len() as u64 == BACKLOG && entries_max < 5 * READY_HOT_MAX, "{entries_max} entries");
}

#[test]
fn purge_works_per_span_and_keeps_leased_messages() {
    let mut queue = backlog(TERMS, reading);
    let (group, _) = queue.consumers().add_group("workers", GroupOptions::default(), false).unwrap();
    queue.consumers().attach(group, credit(3)).unwrap();
    queue.dispatch(0);
    queue.tracker.messages.page_out_to(0, &queue.tracker.groups);
    assert_eq!(queue.purge(), BACKLOG as usize - 3);
    assert!(queue.take_events().len() < 200);
    check(&queue);
}

#[test]
fn trim_stops_mid_span_at_low_watermark() {
    let terms = QueueTerms { messages_max: BACKLOG as usize, overflow: Overflow::DropOldest, ..TERMS };
    let mut queue = backlog(terms, reading);
    push(&mut queue, reading(BACKLOG));
    assert_eq!((queue.len(), queue.inspect().floor()), (36_000, Position(4_001)));
    check(&queue);
}

#[test]
fn messages_in_span_expire_at_exact_deadlines() {
    let expiring = |id| Letter { expires_at_ms: 10 * id, ..reading(id) };
    let mut queue = backlog(TERMS, expiring);
    let (group, _) = queue.consumers().add_group("workers", GroupOptions::default(), false).unwrap();
    let (ids, _) = consume_backlog(&mut queue, group, 123_456, expiring);
    assert!(ids.into_iter().eq(12_346..BACKLOG));
    assert_eq!(queue.inspect().counts().expired, 12_346);
}

/// Regression: interleaved messages from several users were not attributed to anyone, so a flood displaced the other
/// users.
#[test]
fn trim_spares_small_users_among_large_messages() {
    let mixed = |id: u64| match id % 20 {
        0 => Letter { user: Some("camera".into()), cost: 50_000, ..reading(id) },
        sensor => Letter { user: Some(format!("sensor{}", sensor % 4).into()), ..reading(id) },
    };
    let mut queue = backlog(QueueTerms { bytes_max: 50 << 20, overflow: Overflow::DropOldest, ..TERMS }, mixed);
    assert!(
        queue.inspect().memory_bytes() < READY_HOT_BYTES + 4 * BACKLOG as usize,
        "{} bytes",
        queue.inspect().memory_bytes()
    );
    assert_eq!(queue.inspect().last_trim().and_then(|cause| cause.user.as_deref()), Some("camera"));
    let (group, _) = queue.consumers().add_group("workers", GroupOptions::default(), false).unwrap();
    let (pictures, readings): (Vec<u64>, Vec<u64>) =
        consume_backlog(&mut queue, group, 0, mixed).0.into_iter().partition(|id| id % 20 == 0);
    assert_eq!(readings.len() as u64, BACKLOG / 20 * 19);
    assert!((700..830).contains(&pictures.len()), "{} pictures", pictures.len());
    assert!(pictures.iter().copied().eq((pictures[0]..BACKLOG).step_by(20)), "the newest pictures must be kept");
}

/// Has a consumer nack up to `count_max` of the messages that it receives at `now_ms`. Returns their IDs.
fn fail_all(queue: &mut Queue<Letter>, now_ms: u64, count_max: usize) -> Vec<u64> {
    let mut ids = Vec::new();
    queue.handle_timeout(now_ms);
    while ids.len() < count_max {
        queue.dispatch(now_ms);
        queue
            .storage()
            .poll_loads()
            .into_iter()
            .for_each(|stub| queue.storage().handle_loaded(stub.position, reading(stub.position.0)));
        queue.dispatch(now_ms);
        let given = given(queue.take_events());
        if given.is_empty() {
            break;
        }
        given.iter().for_each(|delivery| delivery.settle(queue, now_ms, Verdict::Nack { delay_ms: None }).unwrap());
        ids.extend(given.iter().map(|delivery| delivery.id));
        queue.memory_mut().page_out_above(1 << 20);
    }
    ids
}

/// Regression: each retry used 250 bytes, so a worker that failed an entire backlog exhausted memory.
#[test]
fn retries_of_whole_backlog_share_entries() {
    let mut queue = backlog(QueueTerms { retry_delay_ms: Some(160_000), ..TERMS }, reading);
    let (group, _) = queue.consumers().add_group("workers", GroupOptions::default(), false).unwrap();
    queue.consumers().attach(group, credit(10)).unwrap();
    (0..BACKLOG / 10).for_each(|now_ms| drop(fail_all(&mut queue, now_ms, 10)));
    check(&queue);
    assert_eq!(queue.inspect().group_stats(group).waiting as u64, BACKLOG);
    assert!(queue.tracker.messages.lists[0].entries.len() < 5 * READY_HOT_MAX);
    assert!(queue.tracker.groups.get(0).unwrap().retries.as_ref().unwrap().batch_count() < EXACT_RETRIES_MAX);
    assert_eq!(fail_all(&mut queue, 159_999, usize::MAX), [], "a retry was delivered early");
    let mut retried = fail_all(&mut queue, 170_000 + BACKLOG / 10, usize::MAX);
    retried.sort_unstable();
    assert!(retried.into_iter().eq(0..BACKLOG));
    check(&queue);
}

/// Regression: retries always went first, so a consumer stopped making progress once it had as many failing messages as
/// it could handle in one retry delay.
#[test]
fn retries_take_turns_with_first_deliveries() {
    let mut queue = backlog(QueueTerms { retry_delay_ms: Some(5), ..TERMS }, reading);
    let (group, _) = queue.consumers().add_group("workers", GroupOptions::default(), false).unwrap();
    queue.consumers().attach(group, credit(10)).unwrap();
    let newest = (0..400).flat_map(|now_ms| fail_all(&mut queue, now_ms, 10)).max();
    assert!(newest > Some(1_500), "only {newest:?} of 4,000 deliveries were first attempts");
    check(&queue);
}

#[test]
fn remote_settle_removes_middle_of_backlog() {
    let mut queue = backlog(TERMS, reading);
    let [one, other] =
        ["one", "other"].map(|name| queue.consumers().add_group(name, GroupOptions::default(), false).unwrap().0);
    queue.replication().settle(Some(one), &(5_000..30_000).into());
    queue.replication().settle(Some(other), &(20_000..35_000).into());
    check(&queue);
    assert_eq!(queue.len(), 30_000);
    assert!(consume_backlog(&mut queue, one, 0, reading).0.into_iter().eq((0..5_000).chain(30_000..BACKLOG)));
}
