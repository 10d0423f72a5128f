use primer_random::Random;

use super::*;
use crate::limits::DELETION_OVERHEAD_BYTES;

/// A number from 100,000 stands for a value of so many bytes.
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

/// `to` learns what it lacks from `from`.
fn exchange(feeds: &mut [Feed<u32>], from: usize, to: usize, now_ms: u64) -> usize {
    let difference = feeds[from].difference(feeds[to].known());
    feeds[to].apply(now_ms, difference).changed.len()
}

#[test]
fn the_later_write_is_valid_whatever_the_clocks_say() {
    let mut feeds = feeds(2);
    feeds[0].write(9_000, b"lamp", 1); // this clock is ahead
    exchange(&mut feeds, 0, 1, 10);
    feeds[1].write(10, b"lamp", 2);
    exchange(&mut feeds, 1, 0, 9_001);
    assert_eq!((feeds[0].get(b"lamp"), feeds[1].get(b"lamp")), (Some(&2), Some(&2)));
}

/// Each write once moved the time of its node forward by a millisecond, so that the side with more writes won.
#[test]
fn the_later_write_of_a_cut_wins_against_any_number_of_earlier_ones() {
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
fn batches_are_applied_in_order_and_a_gap_is_noticed() {
    let mut feeds = feeds(2);
    let batches = [1, 2, 3].map(|value| feeds[0].write(5, format!("k{value}").as_bytes(), value));
    let mut apply = |batch| {
        let Merged { changed, has_gap, .. } = feeds[1].apply_batch(5, batch);
        (changed.len(), has_gap)
    };
    assert_eq!(apply(&batches[0]), (1, false));
    assert_eq!(apply(&batches[2]), (1, true));
    assert_eq!(feeds[1].seen_of(origin(1, 1)), 1, "the second batch is missing");
    assert_eq!(exchange(&mut feeds, 0, 1, 5), 1, "only the missing row changes anything");
    assert!(feeds[0].is_equal(&feeds[1]));
    assert_eq!(feeds[1].apply_batch(5, &batches[1]).changed, []);
}

/// A replaced row is not sent any more, and is not missing.
#[test]
fn a_difference_has_only_present_rows() {
    let mut feeds = feeds(2);
    (0..100).for_each(|value| drop(feeds[0].write(5, b"counter", value)));
    let difference = feeds[0].difference(&Known::default());
    assert_eq!((difference.rows.len(), difference.seen[&origin(1, 1)]), (1, 100));
    exchange(&mut feeds, 0, 1, 5);
    assert!(feeds[0].difference(feeds[1].known()).rows.is_empty());
}

/// Regression: a thousand retained messages of 300 KB made a difference that was longer than a frame may be, and a new
/// node could never join.
#[test]
fn a_difference_of_large_rows_has_several_parts() {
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

/// Three nodes: the first was away while a row was deleted, and longer than deletions are remembered. It meets the
/// third node, which has the deletion only from the complete list of the second.
#[test]
fn a_node_that_was_away_for_long_does_not_bring_deleted_rows_back() {
    let mut feeds = feeds(3);
    feeds[0].write(1, b"old", 1);
    feeds[0].write(1, b"kept", 2);
    for to in 1..3 {
        exchange(&mut feeds, 0, to, 1);
    }
    feeds[1].delete(2, b"old").unwrap();
    feeds[1].forget_deletions(2 + DELETIONS_KEPT_MS);
    assert!(!feeds[1].has_rows_of(NodeId(2)), "the deletion is forgotten");
    let late = 3 + DELETIONS_KEPT_MS;
    assert_eq!(exchange(&mut feeds, 1, 2, late), 1);
    assert_eq!(feeds[2].get(b"old"), None);
    feeds[0].write(late, b"new", 3);
    assert_eq!(exchange(&mut feeds, 2, 0, late), 1);
    assert_eq!((feeds[0].get(b"old"), feeds[0].get(b"kept"), feeds[0].get(b"new")), (None, Some(&2), Some(&3)));
    exchange(&mut feeds, 0, 2, late);
    assert!(feeds[0].is_equal(&feeds[2]));
}

/// A key that is written and deleted all the time, such as the presence of a device.
#[test]
fn a_replaced_deletion_takes_no_memory() {
    let mut feeds = feeds(1);
    for value in 0..1_000 {
        feeds[0].write(value, b"door", 1);
        feeds[0].delete(value, b"door").unwrap();
        assert_eq!(feeds[0].delete(value, b"door"), None, "once is enough");
    }
    assert_eq!(
        (feeds[0].deletions.bytes(), feeds[0].rows.iter().count()),
        (b"door".len() + DELETION_OVERHEAD_BYTES, 1)
    );
    feeds[0].forget_deletions(u64::MAX);
    assert_eq!((feeds[0].rows.iter().count(), feeds[0].rows.marks().count()), (0, 0));
}

/// Regression: deletions were limited by their number alone, and the oldest went first. A client that cleared long
/// topics filled the memory, and one that cleared many made the cluster forget the deletion of an API key.
#[test]
#[ignore = "slow"]
fn the_deletions_of_one_table_push_out_only_their_own() {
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
fn a_restart_of_any_node_makes_no_deletion_younger_or_unsaved() {
    let mut running = Feed::<u32>::new(origin(1, 1));
    let stamp = running.stamp(0);
    running.write_at(0, b"key", None, stamp);
    let key: Arc<[u8]> = b"key".as_slice().into();
    assert_eq!(running.take_unsaved(), [Unsaved::Row { key: Arc::clone(&key), value: None, stamp }]);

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
        assert_eq!(feed.take_unsaved(), [Unsaved::Writer(writer), Unsaved::Gone(Arc::clone(&key))]);
    }

    // A third node has learned of the deletion late, and still has it.
    let mut late = Feed::new(origin(3, 2));
    late.restore(DELETIONS_KEPT_MS, b"key", None, stamp, 0);
    let now_ms = DELETIONS_KEPT_MS + stamp.time.as_ms();
    running.apply(now_ms, late.difference(running.known()));
    running.forget_deletions(now_ms);
    assert!(running.row(b"key").is_none());
}

#[test]
fn a_value_takes_the_saved_deletion_of_its_key_away() {
    let mut feed = Feed::<u32>::new(origin(1, 1));
    feed.write(1, b"key", 1);
    assert_eq!(feed.take_unsaved(), []);
    feed.delete(2, b"key");
    feed.take_unsaved();
    feed.write(3, b"key", 2);
    assert_eq!(feed.take_unsaved(), [Unsaved::Gone(b"key".as_slice().into())]);
}

/// Both sides of a cut have forgotten deletions when they meet. The side without the row once took the row back.
#[test]
fn rows_that_were_deleted_during_a_long_cut_stay_deleted() {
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
    assert!(feeds.iter().all(|feed| feed.rows.iter().next().is_none()), "{}", shown(&feeds));
}

/// A node whose clock stands in 1970 joins a cluster and writes a key twice. The receivers once took the first value
/// for one that is older than a forgotten deletion, and wrote it again, with a later time than that of the second
/// value.
#[test]
fn a_clock_in_1970_does_not_bring_an_old_value_back() {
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
    assert!(feeds.iter().all(|feed| feed.get(b"k") == Some(&2)), "{}", shown(&feeds));
}

/// Two nodes with copies of one disk write different rows with equal marks. A third node once panicked.
#[test]
fn the_rows_of_a_copied_disk_are_refused() {
    let mut one = Feed::new(origin(1, 1));
    let mut copy = Feed::new(origin(1, 1));
    let mut other = Feed::new(origin(2, 1));
    other.apply_batch(1, &one.write(1, b"a", 1));
    let merged = other.apply_batch(1, &copy.write(1, b"b", 2));
    assert_eq!((merged.changed.len(), other.get(b"a"), other.get(b"b")), (0, Some(&1), None));
}

#[test]
fn a_large_difference_has_several_parts() {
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

/// Numbers in a damaged frame must not change which numbers the node itself uses.
#[test]
fn nobody_else_decides_about_the_own_numbers() {
    let mut feeds = feeds(2);
    let mut difference = feeds[1].difference(&Known::default());
    difference.seen.insert(origin(1, 1), u64::MAX);
    feeds[0].apply(1, difference);
    assert_eq!(feeds[0].write(1, b"a", 1).rows[0].mark.number, 1);
    let mut batch = feeds[1].write(1, b"b", 2);
    batch.after = 7;
    assert!(feeds[0].apply_batch(1, &batch).has_gap, "the numbers of the rows do not follow");
    assert_eq!(feeds[0].get(b"b"), None);
}

#[test]
fn rows_are_found_by_their_prefix() {
    let mut feeds = feeds(1);
    for key in ["a", "b/1", "b/2", "b/3", "c"] {
        feeds[0].write(1, key.as_bytes(), 1);
    }
    feeds[0].delete(1, b"b/2").unwrap();
    let found: Vec<&[u8]> = feeds[0].with_prefix(b"b/").map(|row| &*row.key).collect();
    assert_eq!(found, [b"b/1", b"b/3"]);
}

/// Rows by key: value, time, writer and number at each node.
fn shown(feeds: &[Feed<u32>]) -> String {
    let row = |row: &Row<u32>| {
        let Mark { origin, number } = row.mark;
        format!(" {:?}={:?}@{}/{}.{number}", row.key, row.value, row.stamp.time.as_ms(), origin.node.0)
    };
    let feed = |feed: &Feed<u32>| feed.rows.iter().map(|one| row(one)).collect::<String>();
    feeds.iter().map(|one| format!("\n{}:{}", one.origin.node.0, feed(one))).collect()
}

/// Last write of each key.
type Newest = BTreeMap<u8, (Stamp, Option<u32>)>;

/// Runs random writes at random nodes whose clocks differ, with lost and repeated batches, then a few rounds of
/// exchanges. Returns the feeds and, for each key, the value with the highest stamp.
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
fn feeds_become_equal_and_have_the_newest_values() {
    for seed in 0..1_000 {
        let (feeds, newest) = run(seed, false);
        assert!(feeds.windows(2).all(|two| two[0].is_equal(&two[1])), "seed {seed}: {}", shown(&feeds));
        for (key, (_, value)) in newest {
            assert_eq!(feeds[0].get(&[key]), value.as_ref(), "seed {seed}, key {key}");
        }
    }
}

/// An older value can return if its writer was away until the deletion was forgotten. Then it returns on every node.
#[test]
#[ignore = "slow"]
fn feeds_become_equal_when_deletions_are_forgotten() {
    for seed in 0..1_000 {
        let (feeds, _) = run(seed, true);
        assert!(feeds.windows(2).all(|two| two[0].is_equal(&two[1])), "seed {seed}: {}", shown(&feeds));
    }
}

/// Returns the feed of a process that starts with the saved rows and writers of an earlier one.
fn restarted(before: &Feed<u32>, writers: &[SavedWriter], now_ms: u64) -> Feed<u32> {
    let mut feed = Feed::new(origin(before.origin.node.0, before.origin.term + 1));
    writers.iter().for_each(|saved| feed.restore_writer(*saved));
    before.rows.iter().for_each(|row| feed.restore(now_ms, &row.key, row.value, row.stamp, 0));
    feed.end_restoring(now_ms);
    feed
}

/// Regression: a node that restarts gives its rows new marks, so they passed for rows that nobody had seen.
#[test]
fn a_restarted_node_loses_the_values_whose_deletions_are_forgotten_and_no_others() {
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
    let writer_of = |change| if let Unsaved::Writer(saved) = change { Some(saved) } else { None };
    let writers: Vec<SavedWriter> = feeds[0].take_unsaved().into_iter().filter_map(writer_of).collect();
    let mut feeds = vec![restarted(&feeds[0], &writers, 400), restarted(&feeds[1], &[], 400)];
    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        exchange(&mut feeds, from, to, 400);
    }
    let keys: Vec<&[u8]> = feeds[1].with_prefix(b"").map(|row| &*row.key).collect();
    assert!(keys == [&b"in the cut"[..], b"stays"] && feeds[0].is_equal(&feeds[1]), "{}", shown(&feeds));
}

#[test]
fn a_value_that_a_disk_has_lost_comes_back_from_a_node_that_has_missed_no_deletion() {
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
fn a_node_that_has_joined_after_a_deletion_was_forgotten_knows_of_it() {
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
fn rows_from_before_the_time_was_known_move_with_it_and_stored_rows_stay() {
    let mut before = Feed::new(origin(1, 1));
    before.write(1_000, b"stored", 1);
    let mut feed = restarted(&before, &[], 1_000);
    feed.write(1_500, b"new", 2);
    let under_way = feed.next_stamp(1_600, b"new");
    feed.learn_time(1_600, ClusterTime::from_ms(61_600));
    let time_of = |feed: &Feed<u32>, key: &[u8]| feed.row(key).unwrap().stamp.time.as_ms();
    assert_eq!((time_of(&feed, b"stored"), time_of(&feed, b"new")), (1_000, 61_500));
    assert!(feed.write_at(1_600, b"new", Some(3), under_way).is_some());
    assert_eq!((feed.get(b"new"), time_of(&feed, b"new")), (Some(&3), 61_600));
}

/// Regression: a wall clock that jumped ahead took the earlier rows along, which then beat later ones.
#[test]
fn a_step_of_the_own_clock_leaves_each_row_its_age() {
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
