//! Property tests of the dispatcher's guarantees, and scenarios with failing records.

use proptest::prelude::*;

use super::*;

const END: u64 = 40;

const fn credit(messages: u32) -> Option<Credit> {
    Some(Credit { messages, is_adaptive: false, lease_ms: None })
}

/// Returns a dispatcher holding as many of the records below `end` as fit. Each record's value is its offset.
fn filled(progress: GroupProgress, end: u64) -> RecordDispatcher<u64> {
    let mut dispatcher = RecordDispatcher::new(progress, end);
    dispatcher.set_deliveries_max(3);
    (0..end).for_each(|offset| dispatcher.offer(offset, None, 1, offset));
    dispatcher
}

fn dispatch(dispatcher: &mut RecordDispatcher<u64>, consumer: u64, prefetch: u32) -> Vec<u64> {
    dispatcher.record_activity(0, consumer, credit(prefetch));
    dispatcher.dispatch(0, &[consumer]).0.concat().into_iter().map(|dispatched| dispatched.record).collect()
}

fn dead(dispatcher: &RecordDispatcher<u64>) -> Vec<(u64, DeadRecordReason, u32)> {
    dispatcher.dead().map(|(record, cause, failed)| (*record, cause.clone(), failed)).collect()
}

proptest! {
    /// Consumers randomly acknowledge, nack and leave, while dispatchers crash and restart from the last commit.
    #[test]
    #[ignore = "slow"]
    fn delivery_guarantees_hold_under_random_operations(is_at_most_once: bool, steps in prop::collection::vec((0..8_u8, 0..3_u64), 0..200)) {
        let mut stored = GroupProgress { is_at_most_once, is_by_key: true, ..GroupProgress::default() };
        let mut dispatcher = RecordDispatcher::new(stored.clone(), END);
        let mut held = Vec::new();
        let mut seen = BTreeSet::new();
        let mut acked = BTreeSet::new();
        let calm = (0..6 * END).map(|turn| (0, turn % 3));
        for (step, consumer) in steps.into_iter().chain(calm) {
            (0..END).for_each(|offset| dispatcher.offer(offset, Some(offset % 5), 1, offset));
            dispatcher.record_activity(0, consumer, credit(2));
            let (hands, must_commit) = dispatcher.dispatch(0, &[consumer]);
            if must_commit || step == 7 {
                stored = dispatcher.progress();
            }
            for DispatchedRecord { record: offset, attempts, is_doubtful } in hands.concat() {
                let is_marked = attempts.is_redelivery() || is_doubtful;
                assert!(seen.insert(offset) || is_marked && !is_at_most_once, "{offset} was redelivered without being flagged");
                assert!(is_at_most_once || offset < 5 || acked.contains(&(offset - 5)), "{offset} was delivered too early");
                held.push((consumer, offset));
            }
            assert!(held.iter().filter(|(holder, _)| *holder == consumer).count() <= 2);
            for (_, offset) in held.extract_if(.., |(holder, _)| *holder == consumer && step < 4) {
                let verdict = match step {
                    2 => Verdict::Nack { delay_ms: Some(0) },
                    3 => Verdict::Abandon,
                    _ => Verdict::Ack,
                };
                dispatcher.settle(0, consumer, offset, verdict, None);
                acked.extend((verdict == Verdict::Ack).then_some(offset));
            }
            match step {
                3 => dispatcher.leave(0, consumer),
                4 => {
                    dispatcher = RecordDispatcher::new(stored.clone(), END);
                    held.clear();
                }
                _ => {}
            }
        }
        assert_eq!((dispatcher.progress().committed(), dispatcher.bytes()), (END, 0));
        assert_eq!(if is_at_most_once { seen.len() } else { acked.len() } as u64, END);
    }
}

/// Each worker gets a new dispatcher, as it would after a long pause or a change of head.
#[test]
fn only_poison_record_is_dead_lettered() {
    let mut stored = GroupProgress::default();
    let mut crashes = 0;
    loop {
        let mut dispatcher = filled(stored, 10);
        let got = dispatch(&mut dispatcher, 1, 10);
        assert_eq!(got.len(), if crashes == 0 { 10 } else { 1 }, "a suspect record must be delivered alone");
        dispatcher.expire(CONSUMER_SILENT_MS, CONSUMER_SILENT_MS);
        crashes += 1;
        if dispatcher.dead().next().is_some() {
            assert_eq!((crashes, dead(&dispatcher)), (4, vec![(0, DeadRecordReason::Deliveries, 3)]));
            assert_eq!(dispatch(&mut dispatcher, 2, 10), [1]);
            return;
        }
        assert!(crashes < 4);
        stored = dispatcher.progress();
    }
}

#[test]
fn declined_record_waits_for_another_consumer() {
    let mut dispatcher = filled(GroupProgress::default(), 2);
    assert_eq!(dispatch(&mut dispatcher, 1, 1), [0]);
    dispatcher.decline(0, 1, 0);
    assert_eq!(dispatch(&mut dispatcher, 1, 1), [1]);
    dispatcher.settle(0, 1, 1, Verdict::Ack, None);
    assert_eq!((dispatch(&mut dispatcher, 1, 1), dead(&dispatcher)), (vec![], vec![]));
    assert_eq!(dispatch(&mut dispatcher, 2, 1), [0]);
}

#[test]
fn records_declined_by_all_consumers_do_not_block_group() {
    let mut dispatcher = filled(GroupProgress::default(), 2 * WINDOW_RECORDS_MAX as u64);
    for offset in dispatch(&mut dispatcher, 1, u32::MAX) {
        dispatcher.decline(0, 1, offset);
    }
    assert_eq!(dispatch(&mut dispatcher, 1, 1), [0; 0]);
    assert_eq!(dead(&dispatcher).len(), WINDOW_RECORDS_MAX);
}

#[test]
fn unwanted_records_are_skipped() {
    let mut dispatcher = RecordDispatcher::new(GroupProgress::default(), 4);
    for offset in 0..4 {
        if offset == 1 { dispatcher.offer(offset, None, 1, offset) } else { dispatcher.skip_to(offset + 1) }
    }
    let progress = dispatcher.progress();
    assert_eq!((progress.pending, progress.next, dispatch(&mut dispatcher, 1, 9)), (vec![1], 4, vec![1]));
}
