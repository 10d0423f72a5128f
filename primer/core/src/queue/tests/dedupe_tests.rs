//! Tests of deduplication by message ID.

use super::*;

fn deduped(window_ms: u64) -> Queue<Letter> {
    queue(QueueTerms { dedupe_window_ms: window_ms, ..TERMS })
}

/// Pushes a message with an ID. Returns true if the ID was new.
fn push_id(queue: &mut Queue<Letter>, now_ms: u64, id: &str) -> bool {
    let pushed = queue.push(now_ms, 4, None, Some(id.as_bytes()), letter(0)).unwrap();
    check(queue);
    matches!(pushed, PushOutcome::New(..))
}

fn forgotten(queue: &mut Queue<Letter>) -> Vec<String> {
    let ids = queue.storage().poll_forgotten_ids();
    ids.into_iter().map(|id| String::from_utf8(id.into()).unwrap()).collect()
}

#[test]
fn id_is_deduplicated_only_within_window() {
    let mut queue = deduped(10);
    assert!(push_id(&mut queue, 0, "a"));
    assert!(push_id(&mut queue, 5, "b"));
    let PushOutcome::Duplicate(position, _) = queue.push(9, 4, None, Some(b"a"), letter(1)).unwrap() else { panic!() };
    assert_eq!((position, queue.len(), queue.inspect().counts().duplicates), (Position(0), 2, 1));
    assert!(push_id(&mut queue, 10, "a"));
    assert!(!push_id(&mut queue, 14, "b"));
    assert!(!push_id(&mut queue, 19, "a"));
    queue.handle_timeout(15);
    assert_eq!(forgotten(&mut queue), ["b"], "the other ID was reused and must be kept");
    queue.handle_timeout(20);
    assert_eq!(forgotten(&mut queue), ["a"]);
    assert!(queue.dedupe.is_some(), "expired IDs may still need to be reported");
    queue.handle_timeout(21);
    assert!(queue.dedupe.is_none());
}

#[test]
fn zero_window_disables_deduplication() {
    let mut queue = deduped(0);
    assert!(push_id(&mut queue, 0, "a") && push_id(&mut queue, 0, "a"));
    assert!(queue.dedupe.is_none());
}

/// Regression test: when several IDs had expired, only the oldest was checked.
#[test]
fn all_expired_ids_are_forgotten() {
    let mut queue = deduped(10);
    assert!(push_id(&mut queue, 0, "a") && push_id(&mut queue, 1, "b"));
    assert!(push_id(&mut queue, 30, "b"));
}

/// Regression test: an ID that was reused after its first message was rejected still expired at the first message's
/// time.
#[test]
fn reused_id_starts_new_window() {
    let mut queue = deduped(10);
    assert!(push_id(&mut queue, 0, "a"));
    queue.storage().forget_dedupe_id(b"a", Position(7));
    assert!(!push_id(&mut queue, 1, "a"), "the ID belongs to a different message");
    queue.storage().forget_dedupe_id(b"a", Position(0));
    assert!(push_id(&mut queue, 8, "a"));
    queue.handle_timeout(10);
    assert!(forgotten(&mut queue).is_empty());
    assert!(!push_id(&mut queue, 17, "a"));
    queue.handle_timeout(18);
    assert_eq!(forgotten(&mut queue), ["a"]);
}

#[test]
fn restored_ids_deduplicate_in_any_order() {
    let mut queue = deduped(100);
    for (until_ms, id) in [(50, "a"), (30, "b"), (40, "c")] {
        queue.storage().restore_id(until_ms, id.as_bytes(), Position(3));
    }
    queue.storage().skip_to(Position(10));
    assert!(!push_id(&mut queue, 29, "b"));
    assert!(push_id(&mut queue, 30, "b") && !push_id(&mut queue, 39, "c") && push_id(&mut queue, 41, "c"));
    assert!(!push_id(&mut queue, 49, "a"));
    queue.handle_timeout(200);
    assert_eq!(forgotten(&mut queue), ["a", "b", "c"]);
    assert_eq!(queue.len(), 2);
}

#[test]
fn rejected_push_does_not_record_id() {
    let mut queue = queue(QueueTerms { messages_max: 1, dedupe_window_ms: 10, ..TERMS });
    assert!(push_id(&mut queue, 0, "a"));
    assert!(queue.push(0, 4, None, Some(b"b"), letter(1)).is_err());
    queue.purge();
    assert!(push_id(&mut queue, 1, "b"));
}

#[test]
fn id_limit_evicts_oldest_ids_of_largest_user() {
    let mut queue = deduped(1_000);
    let mut is_new = |user: &str, id: usize| {
        let id = user_scoped_id(Some(user), id.to_string().as_bytes());
        let pushed = queue.push(0, 4, None, Some(&id), letter(0)).unwrap();
        queue.memory_mut().limit_ids(2_000);
        matches!(pushed, PushOutcome::New(..))
    };
    assert!(is_new("y", 0) && (0..50).all(|id| is_new("x", id)));
    assert_eq!([is_new("y", 0), is_new("x", 49), is_new("x", 0)], [false, false, true]);
}
