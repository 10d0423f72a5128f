use primer_random::Random;

use super::*;
use crate::limits::DELETION_OVERHEAD_BYTES;

/// A number of 100,000 or more represents a value of that many bytes.
impl RowValue for u32 {
    fn bytes(&self) -> usize {
        if *self < 100_000 { 4 } else { *self as usize }
    }

    fn table_len(_key: &[u8]) -> usize {
        1
    }

    fn is_saved(_key: &[u8], value: Option<&Self>) -> bool {
        value.is_none()
    }
}

const fn origin(node: u64, term: u64) -> Origin {
    Origin { node: NodeId(node), term }
}

fn feeds(count: u64) -> Vec<Feed<u32>> {
    (1..=count).map(|node| Feed::new(origin(node, 1))).collect()
}

/// Sends `to` the rows it is missing from `from`.
fn exchange(feeds: &mut [Feed<u32>], from: usize, to: usize, now_ms: u64) -> usize {
    let difference = feeds[from].difference(feeds[to].known());
    feeds[to].apply(now_ms, difference).changed.len()
}

#[test]
fn later_write_wins_despite_clock_skew() {
    let mut feeds = feeds(2);
    feeds[0].write(9_000, b"lamp", 1); // this clock is ahead
    exchange(&mut feeds, 0, 1, 10);
    feeds[1].write(10, b"lamp", 2);
    exchange(&mut feeds, 1, 0, 9_001);
    assert_eq!((feeds[0].get(b"lamp"), feeds[1].get(b"lamp")), (Some(&2), Some(&2)));
}

/// Regression: each write advanced its node's time by a millisecond, so the side with more writes won.
#[test]
fn later_write_in_partition_beats_many_earlier_writes() {
    let mut feeds = feeds(2);
    let late_ms = 3_600_000; // lead of the first node's own time
    feeds[1].advance(0, ClusterTime::from_ms(late_ms));
    for value in 0..50_000 {
        feeds[0].write(late_ms + u64::from(value / 100), b"valve", value);
    }
    feeds[1].write(510, b"valve", 7);
    exchange(&mut feeds, 0, 1, 510);
    exchange(&mut feeds, 1, 0, late_ms + 510);
    assert_eq!((feeds[0].get(b"valve"), feeds[1].get(b"valve")), (Some(&7), Some(&7)));
}

#[test]
fn skipped_batch_is_reported_as_gap() {
    let mut feeds = feeds(2);
    let batches = [1, 2, 3].map(|value| feeds[0].write(5, format!("k{value}").as_bytes(), value));
    let mut apply = |batch| {
        let MergeResult { changed, has_gap, .. } = feeds[1].apply_batch(5, batch);
        (changed.len(), has_gap)
    };
    assert_eq!(apply(&batches[0]), (1, false));
    assert_eq!(apply(&batches[2]), (1, true));
    assert_eq!(feeds[1].seen_of(origin(1, 1)), 1, "the second batch is missing");
    assert_eq!(exchange(&mut feeds, 0, 1, 5), 1, "only the missing row must cause a change");
    assert!(feeds[0].is_equal(&feeds[1]));
    assert_eq!(feeds[1].apply_batch(5, &batches[1]).changed, []);
}

/// A replaced row is no longer sent, and is not considered missing.
#[test]
fn difference_omits_replaced_rows() {
    let mut feeds = feeds(2);
    (0..100).for_each(|value| drop(feeds[0].write(5, b"counter", value)));
    let difference = feeds[0].difference(&FeedDigest::default());
    assert_eq!((difference.rows.len(), difference.seen[&origin(1, 1)]), (1, 100));
    exchange(&mut feeds, 0, 1, 5);
    assert!(feeds[0].difference(feeds[1].known()).rows.is_empty());
}

/// Regression: a thousand 300 KB retained messages produced a difference that exceeded the frame size limit, so a new
/// node could never join.
#[test]
fn difference_is_split_by_byte_size() {
    let mut feeds = feeds(2);
    let large = 300_000;
    (0..10).for_each(|key| drop(feeds[0].write(5, &[key], large)));
    feeds[0].write(5, b"larger than a difference", 2 << 20);
    let parts = std::iter::from_fn(|| {
        let difference = feeds[0].difference(feeds[1].known());
        let rows = difference.rows.len();
        feeds[1].apply(5, difference);
        Some(rows).filter(|rows| *rows > 0)
    });
    assert_eq!(parts.collect::<Vec<_>>(), [3, 3, 3, 1, 1]);
    assert!(feeds[0].is_equal(&feeds[1]));
}

/// Of three nodes, the first was away while a row was deleted, and for longer than deletions are retained. It then
/// syncs with the third node, which only learned of the deletion from the second node's complete list.
#[test]
fn long_absent_node_does_not_resurrect_deleted_rows() {
    let mut feeds = feeds(3);
    feeds[0].write(1, b"old", 1);
    feeds[0].write(1, b"kept", 2);
    for to in 1..3 {
        exchange(&mut feeds, 0, to, 1);
    }
    feeds[1].delete(2, b"old").unwrap();
    feeds[1].forget_deletions(2 + DELETIONS_KEPT_MS);
    assert!(!feeds[1].has_rows_from(NodeId(2)), "the deletion must be forgotten");
    let late = 3 + DELETIONS_KEPT_MS;
    assert_eq!(exchange(&mut feeds, 1, 2, late), 1);
    assert_eq!(feeds[2].get(b"old"), None);
    feeds[0].write(late, b"new", 3);
    assert_eq!(exchange(&mut feeds, 2, 0, late), 1);
    assert_eq!((feeds[0].get(b"old"), feeds[0].get(b"kept"), feeds[0].get(b"new")), (None, Some(&2), Some(&3)));
    exchange(&mut feeds, 0, 2, late);
    assert!(feeds[0].is_equal(&feeds[2]));
}

/// Models a key that is constantly written and deleted, such as a device's presence.
#[test]
fn replaced_deletion_is_freed() {
    let mut feeds = feeds(1);
    for value in 0..1_000 {
        feeds[0].write(value, b"door", 1);
        feeds[0].delete(value, b"door").unwrap();
        assert_eq!(feeds[0].delete(value, b"door"), None, "a second delete must be a no-op");
    }
    assert_eq!(
        (feeds[0].deletions.bytes(), feeds[0].rows.iter().count()),
        (b"door".len() + DELETION_OVERHEAD_BYTES, 1)
    );
    feeds[0].forget_deletions(u64::MAX);
    assert_eq!((feeds[0].rows.iter().count(), feeds[0].rows.marks().count()), (0, 0));
}

/// Regression: deletions were only limited by count, and the oldest were evicted first. A client that cleared long
/// topics exhausted memory, and one that cleared many made the cluster forget an API key's deletion.
#[test]
#[ignore = "slow"]
fn deletions_only_evict_within_their_own_table() {
    let mut feed = Feed::<u32>::new(origin(1, 1));
    feed.write_at(1, b"key", None, feed.stamp(1));
    let topic = |number: u32| format!("t{number:060000}").into_bytes();
    for number in 0..2_000 {
        feed.write_at(2, &topic(number), None, feed.stamp(2));
        assert!(feed.deletions.bytes() <= DELETION_BYTES_MAX);
    }
    assert!(feed.row(b"key").is_some() && feed.row(&topic(1_999)).is_some());
    assert!(feed.row(&topic(0)).is_none());
}

#[test]
fn restart_does_not_reset_age_or_resave_deletions() {
    let mut running = Feed::<u32>::new(origin(1, 1));
    let stamp = running.stamp(0);
    running.write_at(0, b"key", None, stamp);
    let key: Arc<[u8]> = b"key".as_slice().into();
    assert_eq!(running.take_unsaved(), [UnsavedChange::Row { key: Arc::clone(&key), value: None, stamp }]);

    let later_ms = DELETIONS_KEPT_MS - 1;
    let mut restarted = Feed::new(origin(2, 2));
    restarted.restore(later_ms, b"key", None, stamp, later_ms);
    running.apply(later_ms, restarted.difference(running.known()));
    for feed in [&mut running, &mut restarted] {
        feed.forget_deletions(later_ms);
        assert_eq!(feed.take_unsaved(), []);
        feed.forget_deletions(DELETIONS_KEPT_MS);
        let writer =
            SavedWriter { writer: 0, had_cluster_ms: stamp.time.as_ms(), forgotten_cluster_ms: stamp.time.as_ms() };
        assert_eq!(feed.take_unsaved(), [UnsavedChange::Writer(writer), UnsavedChange::Gone(Arc::clone(&key))]);
    }

    // A third node learned of the deletion late and still has it.
    let mut late = Feed::new(origin(3, 2));
    late.restore(DELETIONS_KEPT_MS, b"key", None, stamp, 0);
    let now_ms = DELETIONS_KEPT_MS + stamp.time.as_ms();
    running.apply(now_ms, late.difference(running.known()));
    running.forget_deletions(now_ms);
    assert!(running.row(b"key").is_none());
}

#[test]
fn new_value_removes_saved_deletion() {
    let mut feed = Feed::<u32>::new(origin(1, 1));
    feed.write(1, b"key", 1);
    assert_eq!(feed.take_unsaved(), []);
    feed.delete(2, b"key");
    feed.take_unsaved();
    feed.write(3, b"key", 2);
    assert_eq!(feed.take_unsaved(), [UnsavedChange::Gone(b"key".as_slice().into())]);
}

/// Both sides of a partition have forgotten their deletions by the time they reconnect. The side without the row used
/// to get it back.
#[test]
fn rows_deleted_during_long_partition_stay_deleted() {
    let mut feeds = feeds(2);
    feeds[0].write(1, b"deleted", 1);
    feeds[0].write(1, b"other", 2);
    exchange(&mut feeds, 0, 1, 1);
    feeds[0].delete(2, b"deleted").unwrap();
    feeds[1].delete(2, b"other").unwrap();
    let late = 3 + DELETIONS_KEPT_MS;
    feeds.iter_mut().for_each(|feed| feed.forget_deletions(late));
    exchange(&mut feeds, 1, 0, late);
    exchange(&mut feeds, 0, 1, late);
    assert!(feeds.iter().all(|feed| feed.rows.iter().next().is_none()), "{}", format_feeds(&feeds));
}

/// A node whose clock is in 1970 joins a cluster and writes a key twice. Receivers used to mistake the first value for
/// one older than a forgotten deletion, and rewrote it with a later time than the second value's.
#[test]
fn clock_in_1970_does_not_resurrect_old_value() {
    let mut feeds = feeds(3);
    let today = 1_790_000_000_000;
    feeds[0].write(today, b"x", 0);
    feeds[0].delete(today, b"x").unwrap();
    feeds[0].forget_deletions(today + DELETIONS_KEPT_MS);
    exchange(&mut feeds, 0, 1, 1);
    let batches = [1, 2].map(|value| feeds[1].write(u64::from(value), b"k", value));
    let late = today + DELETIONS_KEPT_MS + 1;
    for batch in &batches {
        let written = feeds[0].apply_batch(late, batch).written;
        written.iter().for_each(|batch| drop(feeds[2].apply_batch(late, batch)));
    }
    for _ in 0..2 {
        for (from, to) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
            exchange(&mut feeds, from, to, late);
        }
    }
    assert!(feeds.iter().all(|feed| feed.get(b"k") == Some(&2)), "{}", format_feeds(&feeds));
}

/// Two nodes with copies of the same disk write different rows with equal marks. This used to make a third node panic.
#[test]
fn rows_from_cloned_disk_are_rejected() {
    let mut one = Feed::new(origin(1, 1));
    let mut copy = Feed::new(origin(1, 1));
    let mut other = Feed::new(origin(2, 1));
    other.apply_batch(1, &one.write(1, b"a", 1));
    let merged = other.apply_batch(1, &copy.write(1, b"b", 2));
    assert_eq!((merged.changed.len(), other.get(b"a"), other.get(b"b")), (0, Some(&1), None));
}

#[test]
fn difference_is_split_by_row_count() {
    let mut feeds = feeds(3);
    for value in 0..2_500_u32 {
        feeds[value as usize % 2].write(1, &value.to_be_bytes(), value);
    }
    exchange(&mut feeds, 0, 1, 1);
    exchange(&mut feeds, 0, 1, 1);
    let mut parts = Vec::new();
    loop {
        let difference = feeds[1].difference(feeds[2].known());
        parts.push(difference.rows.len());
        if !feeds[2].apply(1, difference).has_gap {
            break;
        }
    }
    assert_eq!(parts, [1_000, 1_000, 500]);
    assert!(feeds[1].is_equal(&feeds[2]));
}

/// Numbers in a corrupt frame must not affect the numbers that the node itself uses.
#[test]
fn peers_cannot_change_local_row_numbers() {
    let mut feeds = feeds(2);
    let mut difference = feeds[1].difference(&FeedDigest::default());
    difference.seen.insert(origin(1, 1), u64::MAX);
    feeds[0].apply(1, difference);
    assert_eq!(feeds[0].write(1, b"a", 1).rows[0].mark.number, 1);
    let mut batch = feeds[1].write(1, b"b", 2);
    batch.after = 7;
    assert!(feeds[0].apply_batch(1, &batch).has_gap, "non-consecutive row numbers must be reported as a gap");
    assert_eq!(feeds[0].get(b"b"), None);
}

#[test]
fn with_prefix_returns_matching_live_rows() {
    let mut feeds = feeds(1);
    for key in ["a", "b/1", "b/2", "b/3", "c"] {
        feeds[0].write(1, key.as_bytes(), 1);
    }
    feeds[0].delete(1, b"b/2").unwrap();
    let found: Vec<&[u8]> = feeds[0].with_prefix(b"b/").map(|row| &*row.key).collect();
    assert_eq!(found, [b"b/1", b"b/3"]);
}

/// Formats each node's rows with their key, value, time, writer and number.
fn format_feeds(feeds: &[Feed<u32>]) -> String {
    let row = |row: &Row<u32>| {
        let Mark { origin, number } = row.mark;
        format!(" {:?}={:?}@{}/{}.{number}", row.key, row.value, row.stamp.time.as_ms(), origin.node.0)
    };
    let feed = |feed: &Feed<u32>| feed.rows.iter().map(|entry| row(entry)).collect::<String>();
    feeds.iter().map(|replica| format!("\n{}:{}", replica.origin.node.0, feed(replica))).collect()
}

/// The last write to each key.
type Newest = BTreeMap<u8, (Stamp, Option<u32>)>;

/// Runs random writes on random nodes with differing clocks, losing and duplicating batches, followed by a few rounds
/// of exchanges. Returns the feeds and each key's value with the highest stamp.
fn run(seed: u64, forgets: bool) -> (Vec<Feed<u32>>, Newest) {
    let mut random = Random::new(seed);
    let count = 2 + random.index(4);
    let mut feeds = feeds(count as u64);
    let mut now_ms = 1_000_000;
    let mut newest = Newest::new();
    for step in 0..60 {
        let node = random.index(count);
        now_ms += random.index(1_000) as u64;
        match random.index(12) {
            0 => {
                exchange(&mut feeds, (node + 1) % count, node, now_ms);
            }
            1 if forgets => {
                now_ms += DELETIONS_KEPT_MS / 3;
                feeds[node].forget_deletions(now_ms);
            }
            _ => {
                let key = b'a' + u8::try_from(random.index(5)).unwrap();
                let clock_ms = now_ms + 5_000 * node as u64;
                let batch = match random.index(3) {
                    0 => feeds[node].delete(clock_ms, &[key]),
                    _ => Some(feeds[node].write(clock_ms, &[key], step)),
                };
                let Some(batch) = batch else { continue };
                let written = (batch.rows[0].stamp, batch.rows[0].value);
                let best = newest.entry(key).or_insert(written);
                *best = written.max(*best);
                for other in (0..count).filter(|other| *other != node) {
                    (0..random.index(3)).for_each(|_| drop(feeds[other].apply_batch(now_ms, &batch)));
                }
            }
        }
    }
    for _ in 0..2 {
        for from in 0..count {
            for to in (0..count).filter(|to| *to != from) {
                exchange(&mut feeds, from, to, now_ms);
            }
        }
    }
    (feeds, newest)
}

#[test]
#[ignore = "slow"]
fn feeds_converge_on_newest_values() {
    for seed in 0..1_000 {
        let (feeds, newest) = run(seed, false);
        assert!(feeds.windows(2).all(|two| two[0].is_equal(&two[1])), "seed {seed}: {}", format_feeds(&feeds));
        for (key, (_, value)) in newest {
            assert_eq!(feeds[0].get(&[key]), value.as_ref(), "seed {seed}, key {key}");
        }
    }
}

/// An older value can reappear if its writer was away until the deletion was forgotten. If so, it reappears on every
/// node.
#[test]
#[ignore = "slow"]
fn feeds_converge_when_deletions_are_forgotten() {
    for seed in 0..1_000 {
        let (feeds, _) = run(seed, true);
        assert!(feeds.windows(2).all(|two| two[0].is_equal(&two[1])), "seed {seed}: {}", format_feeds(&feeds));
    }
}

/// Returns the feed of a process that starts from an earlier one's saved rows and writers.
fn restarted(before: &Feed<u32>, writers: &[SavedWriter], now_ms: u64) -> Feed<u32> {
    let mut feed = Feed::new(origin(before.origin.node.0, before.origin.term + 1));
    writers.iter().for_each(|saved| feed.restore_writer(*saved));
    before.rows.iter().for_each(|row| feed.restore(now_ms, &row.key, row.value, row.stamp, 0));
    feed.end_restoring(now_ms);
    feed
}

/// Regression: a restarted node gives its rows new marks, so they were mistaken for rows that nobody had seen.
#[test]
fn restarted_node_drops_only_values_with_forgotten_deletions() {
    let mut feeds = [Feed::new(origin(1 << 32, 1)), Feed::new(origin(2 << 32, 1))];
    for (writer, key) in [(0, "a"), (1, "b"), (0, "stays")] {
        let batch = feeds[writer].write(100, key.as_bytes(), 1);
        feeds[1 - writer].apply_batch(100, &batch);
    }
    feeds[1].write(200, b"in the cut", 2);
    feeds[0].limit_deletions(0);
    for key in ["a", "b"] {
        feeds[0].delete(300, key.as_bytes());
    }
    let writer_of = |change| if let UnsavedChange::Writer(saved) = change { Some(saved) } else { None };
    let writers: Vec<SavedWriter> = feeds[0].take_unsaved().into_iter().filter_map(writer_of).collect();
    let mut feeds = vec![restarted(&feeds[0], &writers, 400), restarted(&feeds[1], &[], 400)];
    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        exchange(&mut feeds, from, to, 400);
    }
    let keys: Vec<&[u8]> = feeds[1].with_prefix(b"").map(|row| &*row.key).collect();
    assert!(keys == [&b"in the cut"[..], b"stays"] && feeds[0].is_equal(&feeds[1]), "{}", format_feeds(&feeds));
}

#[test]
fn value_lost_from_disk_is_restored_by_up_to_date_peer() {
    let mut feeds = vec![Feed::new(origin(1 << 32, 1)), Feed::new(origin(2 << 32, 1))];
    feeds[0].write(100, b"lost", 1);
    feeds[0].write(100, b"deleted", 1);
    feeds[0].delete(200, b"deleted");
    exchange(&mut feeds, 0, 1, 200);
    let writers = [SavedWriter { writer: 1, had_cluster_ms: 200, forgotten_cluster_ms: 200 }];
    let mut feeds = vec![restarted(&Feed::new(feeds[0].origin), &writers, 400), restarted(&feeds[1], &[], 400)];
    exchange(&mut feeds, 1, 0, 400);
    assert_eq!(feeds[0].get(b"lost"), Some(&1));
}

#[test]
fn late_joiner_honors_forgotten_deletion() {
    let mut feeds: Vec<Feed<u32>> = (1..=3).map(|node| Feed::new(origin(node << 32, 1))).collect();
    feeds[0].write(100, b"a", 1);
    exchange(&mut feeds, 0, 1, 100);
    feeds[0].limit_deletions(0);
    feeds[0].delete(300, b"a");
    exchange(&mut feeds, 0, 2, 300);
    feeds[1] = restarted(&feeds[1], &[], 400);
    exchange(&mut feeds, 1, 2, 400);
    assert_eq!(feeds[2].get(b"a"), None);
}

#[test]
fn learning_time_restamps_new_rows_but_not_stored_ones() {
    let mut before = Feed::new(origin(1, 1));
    before.write(1_000, b"stored", 1);
    let mut feed = restarted(&before, &[], 1_000);
    feed.write(1_500, b"new", 2);
    let in_flight = feed.next_stamp(1_600, b"new");
    feed.learn_time(1_600, ClusterTime::from_ms(61_600));
    let time_of = |feed: &Feed<u32>, key: &[u8]| feed.row(key).unwrap().stamp.time.as_ms();
    assert_eq!((time_of(&feed, b"stored"), time_of(&feed, b"new")), (1_000, 61_500));
    assert!(feed.write_at(1_600, b"new", Some(3), in_flight).is_some());
    assert_eq!((feed.get(b"new"), time_of(&feed, b"new")), (Some(&3), 61_600));
}

/// Regression: a wall clock that jumped ahead moved the earlier rows with it, so they beat later ones.
#[test]
fn local_clock_step_preserves_row_ages() {
    for (their_ms, expected_ms) in [(2_000, 1_500), (62_000, 61_500)] {
        let mut feed = restarted(&Feed::new(origin(1, 1)), &[], 1_000);
        feed.write(1_500, b"early", 1);
        feed.advance_alone(1_600, ClusterTime::from_ms(61_600));
        feed.write(1_700, b"late", 2);
        feed.learn_time(2_000, ClusterTime::from_ms(their_ms));
        let times = [&b"early"[..], b"late"].map(|key| feed.row(key).unwrap().stamp.time.as_ms());
        assert_eq!(times, [expected_ms, 61_700]);
    }
}
