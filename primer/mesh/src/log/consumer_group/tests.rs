//! Tests with a single consumer, at the head and at a partitioned replica.

use super::*;
use crate::{
    log::{query::fault, wire::LogMark},
    queue::wire::VerdictKind,
};

const CONSUMER: u64 = 7;

/// Returns a replica with one record and the group `export`.
fn log() -> LocalLog {
    let mut log = LocalLog::default();
    log.is_member = true;
    log.committed = LogMark { index: 1, offset: 1, ..LogMark::default() };
    log.groups.insert("export".to_owned(), GroupProgress::default().encode_to_vec().into());
    log
}

/// Pulls as the consumer at `now_ms` and returns the resulting round.
fn pull(dispatcher: &mut GroupDispatcher<()>, now_ms: u64, verdicts: Vec<LogVerdict>) -> DispatchRound {
    let pull = Pull { consumer: CONSUMER, prefetch: 1, verdicts, ..Pull::default() };
    dispatcher.handle_pull(now_ms, pull, Credit { messages: 1, ..Credit::default() }, 0, ());
    dispatcher.offer(&(0, 0, Bytes::new()), ProvisionalHistory::default(), |_| None);
    dispatcher.dispatch(now_ms, false)
}

#[test]
fn head_commits_before_first_delivery_and_batches_acks() {
    let mut log = log();
    assert_eq!(log.group_entry("export"), Err(fault::NOT_NOW), "only the head may dispatch");
    log.is_head = true;
    let entry = log.group_entry("export").unwrap();
    let mut dispatcher = GroupDispatcher::at_head(&log, "export", entry.clone(), 1);
    let round = pull(&mut dispatcher, 0, Vec::new());
    assert!(matches!(&round.save, ProgressSave::Commit(put) if put.expected == Some(entry)));
    assert_eq!(dispatcher.answer(0, round)[0].1.dispatches.len(), 1);
    assert!(
        !dispatcher.is_responsible(&log),
        "the log has not accepted the commit, so another dispatcher may have started"
    );
    let ack = LogVerdict::new(CONSUMER, 0, VerdictKind::Ack, None);
    assert_eq!(pull(&mut dispatcher, BEAT_MS - 1, vec![ack]).save, ProgressSave::Deferred);
    assert!(matches!(dispatcher.dispatch(BEAT_MS, false).save, ProgressSave::Commit(_)));
}

#[test]
fn replica_dispatches_doubtful_records_only_during_outage() {
    let mut log = log();
    let begin = |log: &mut LocalLog| GroupDispatcher::provisional(0, log, "export", &GroupProgress::default(), || 1);
    assert!(begin(&mut log).is_none());
    log.blocked_from_ms = Some(0);
    let mut dispatcher = begin(&mut log).unwrap();
    let round = pull(&mut dispatcher, 0, Vec::new());
    assert_eq!(round.save, ProgressSave::Kept);
    assert!(dispatcher.answer(0, round)[0].1.dispatches[0].is_doubtful);
    assert_eq!(dispatcher.wanted(0, &log, false), Some(RecordSource::Outbox(1)));
    log.committed.offset += 1;
    assert_eq!(dispatcher.wanted(0, &log, false), None, "the new log record must come first");
}
