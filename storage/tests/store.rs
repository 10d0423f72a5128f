//! Tests the store on a real directory: submitted data survives a restart, and messages without destinations are not
//! written.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use primer_scratch::ScratchDir;
use primer_storage::{
    Draft, DraftDestinations, Folder, LoadRequest, Location, Move, Options, QueueId, RecoveryReport, Store,
    StoreChange, StoreState, Sync, Ticket,
    limits::{BUDGET_BYTES_MIN, IDLE_COMMIT},
};

use crate::sim::drive::wait;

/// A message in the store: queue, position, sequence number, length, content.
type Found = (u32, u64, u64, u32, Vec<u8>);

fn open(path: &Path, options: &Options) -> (Store, StoreState, RecoveryReport, Vec<Found>) {
    let folder = Folder::take(path).unwrap();
    let mut found = Vec::new();
    let mut visit = |_: &StoreState, scan_item: primer_storage::ScanItem<'_>| {
        let stored = crate::sim::drive::whole(scan_item);
        found.push((stored.queue.0, stored.position, stored.sequence, stored.len, stored.content.to_vec()));
    };
    let (store, state, report) = Store::open(Arc::new(folder), options.clone(), None, &mut visit).unwrap();
    (store, state, report, found)
}

fn define(store: &Store, draft: &mut Draft, name: &[u8]) -> QueueId {
    let queue = store.new_queue();
    draft.change(StoreChange::Define { queue, name: name.into() });
    queue
}

fn put(draft: &mut Draft, to: &[(QueueId, u64)], content: &[u8]) -> Arc<Ticket> {
    let ticket = Arc::new(Ticket::new());
    let mut destinations = DraftDestinations::default();
    for (queue, position) in to {
        ticket.add();
        destinations.push(*queue, *position, b"note");
    }
    draft.message(Arc::clone(&ticket), &destinations, None, &[content]);
    ticket
}

fn gone(queue: QueueId, position: u64, floor: u64, ticket: &Arc<Ticket>) -> StoreChange {
    StoreChange::Gone { queue, position, floor, at: Store::release(ticket) }
}

#[test]
fn submitted_data_survives_restart() {
    let place = ScratchDir::new("store");
    let (store, state, report, found) = open(&place, &Options::default());
    assert_eq!((state.queues().count(), report.was_unclean, found.len()), (0, false, 0));
    let mut draft = Draft::default();
    let a = define(&store, &mut draft, b"a");
    let b = define(&store, &mut draft, b"b");
    let large = vec![7; 300_000];
    let first = put(&mut draft, &[(a, 0), (b, 0)], b"both");
    let _second = put(&mut draft, &[(a, 1)], &large);
    let _third = put(&mut draft, &[(b, 1)], b"only b");
    draft.change(StoreChange::Put { queue: a, key: b"k".as_slice().into(), value: b"v".as_slice().into() });
    draft.change(StoreChange::Lease { queue: a, position: 1, tag: 9, ticket: None });
    assert!(wait(&store, store.submit(draft)));
    assert!(first.written().is_some());
    let mut draft = Draft::default();
    draft.change(gone(a, 0, 1, &first));
    store.note(draft);
    store.close();
    drop(store);

    let (store, state, report, found) = open(&place, &Options::default());
    assert!(!report.was_unclean);
    let contents: Vec<(u32, u64, usize)> = found.iter().map(|(q, p, _, _, c)| (*q, *p, c.len())).collect();
    assert_eq!(contents, [(b.0, 0, 4), (a.0, 1, 300_000), (b.0, 1, 6)], "messages must be in submission order");
    let queue = state.queue(a).unwrap();
    assert_eq!((&*queue.name, queue.floor(), queue.leases.get(&1)), (&b"a"[..], 1, Some(&9)));
    assert_eq!(queue.entries.get(b"k"), Some(&b"v"[..]));
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    let wants = found.iter().map(|(q, p, sequence, ..)| LoadRequest {
        slack: 0,
        queue: QueueId(*q),
        position: *p,
        sequence: *sequence,
    });
    store.load(wants.collect(), move |loaded| sender.send(loaded).unwrap());
    let loaded = receiver.recv_timeout(Duration::from_secs(10)).unwrap();
    for (result, (.., content)) in loaded.iter().zip(&found) {
        let message = result.message.as_ref().unwrap();
        assert_eq!((&message.note[..], &message.content), (&b"note"[..], content));
    }
    assert!(store.new_queue().0 > b.0, "a queue ID was reused");
}

/// Regression: one client in forty waited out the whole gather window if it had been opened by a change that no caller
/// was waiting for.
#[test]
fn awaited_change_ends_gather_window_without_messages() {
    let place = ScratchDir::new("store");
    let (store, ..) = open(&place, &Options { gather: Duration::from_secs(60), ..Options::default() });
    let mut draft = Draft::default();
    define(&store, &mut draft, b"noted");
    store.note(draft);
    std::thread::park_timeout(Duration::from_millis(300)); // the gather window has begun
    let mut draft = Draft::default();
    define(&store, &mut draft, b"waited for");
    assert!(wait(&store, store.submit(draft)));
}

#[test]
fn message_released_before_commit_is_not_written() {
    let place = ScratchDir::new("store");
    let (store, ..) = open(&place, &Options::default());
    let mut draft = Draft::default();
    let queue = define(&store, &mut draft, b"q");
    let ticket = put(&mut draft, &[(queue, 0)], b"gone before it was written");
    draft.change(gone(queue, 0, 1, &ticket));
    assert!(wait(&store, store.submit(draft)));
    assert_eq!((store.stats().messages, store.stats().skipped), (0, 1));
}

#[test]
fn durable_messages_survive_crash() {
    let place = ScratchDir::new("store");
    let (store, ..) = open(&place, &Options::default());
    let mut draft = Draft::default();
    let queue = define(&store, &mut draft, b"q");
    for position in 0..100 {
        put(&mut draft, &[(queue, position)], &position.to_be_bytes());
    }
    assert!(wait(&store, store.submit(draft)));
    // Copy the files while the store is running, to simulate `kill -9`.
    let copy = ScratchDir::new("store");
    for entry in std::fs::read_dir(&place).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), copy.join(entry.file_name())).unwrap();
    }
    let (_store, _, report, found) = open(&copy, &Options::default());
    assert!(report.was_unclean && report.set_aside.is_empty(), "{report:?}");
    let positions: Vec<u64> = found.iter().map(|(_, position, ..)| *position).collect();
    assert_eq!(positions, (0..100).collect::<Vec<_>>());
}

/// Writes ten times the budget. Most messages are acknowledged quickly, and a few are kept until the end.
#[test]
#[ignore = "slow"]
fn budget_is_hard_cap_and_live_messages_are_relocated() {
    let place = ScratchDir::new("store");
    let options = Options { budget_bytes: 36 << 20, ..Options::default() };
    let (store, ..) = open(&place, &options);
    let mut draft = Draft::default();
    let flow = define(&store, &mut draft, b"flow");
    let kept = define(&store, &mut draft, b"kept");
    store.submit(draft);
    let payload = vec![1; 4000];
    let mut waiting: std::collections::VecDeque<(u64, Arc<Ticket>)> = std::collections::VecDeque::new();
    let mut position = 0;
    let mut kept_position = 0;
    let mut peak = 0;
    while position < 10 * 9 * 1024 {
        let mut draft = Draft::default();
        for _ in 0..100 {
            waiting.push_back((position, put(&mut draft, &[(flow, position)], &payload)));
            position += 1;
        }
        if position % 1_000 == 0 {
            put(&mut draft, &[(kept, kept_position)], &kept_position.to_be_bytes());
            kept_position += 1;
        }
        while waiting.len() > 800 {
            let (position, ticket) = waiting.pop_front().unwrap();
            draft.change(gone(flow, position, position + 1, &ticket));
        }
        assert!(wait(&store, store.submit(draft)), "position {position}: {:?}", store.stats());
        peak = peak.max(store.stats().file_bytes);
    }
    let stats = store.stats();
    assert!(stats.written_bytes > 10 * options.budget_bytes, "{stats:?}");
    assert!(peak <= options.budget_bytes, "{peak} bytes of {}", options.budget_bytes);
    store.close();
    drop(store);
    let (_store, _, report, found) = open(&place, &options);
    assert_eq!(report.damaged, 0);
    let mut kept_found: Vec<u64> = found.iter().filter(|f| f.0 == kept.0).map(|f| f.1).collect();
    kept_found.sort_unstable();
    assert_eq!(kept_found, (0..kept_position).collect::<Vec<_>>());
    assert_eq!(found.iter().filter(|f| f.0 == flow.0).count(), waiting.len());
}

#[test]
#[ignore = "slow"]
fn full_store_rejects_messages_but_accepts_changes() {
    let place = ScratchDir::new("store");
    let options = Options { budget_bytes: 36 << 20, evicts: false, ..Options::default() };
    let (store, ..) = open(&place, &options);
    let mut draft = Draft::default();
    let queue = define(&store, &mut draft, b"q");
    store.submit(draft);
    let mut tickets = Vec::new();
    let payload = vec![1; 4000];
    while store.admits().is_ok() {
        let mut draft = Draft::default();
        for _ in 0..50 {
            tickets.push(put(&mut draft, &[(queue, tickets.len() as u64)], &payload));
        }
        assert!(wait(&store, store.submit(draft)), "an admitted commit was rejected: {:?}", store.stats());
        assert!(store.stats().file_bytes <= options.budget_bytes, "{:?}", store.stats());
    }
    assert!(tickets.len() * 4000 > 16 << 20, "only {} messages fit", tickets.len());
    let half = tickets.len() as u64 / 2;
    let mut draft = Draft::default();
    for (position, ticket) in (0..half).zip(&tickets) {
        let (sequence, len) = ticket.written().unwrap();
        let at = Location::At { sequence, len };
        draft.change(StoreChange::Gone { queue, position, floor: position + 1, at });
    }
    assert!(wait(&store, store.submit(draft)), "a full store must accept removals");
    let end = Instant::now() + Duration::from_secs(20);
    while store.admits().is_err() {
        assert!(Instant::now() < end, "messages are still rejected after freeing space: {:?}", store.stats());
        std::thread::yield_now();
    }
}

/// A draft with moves gets its own commit. `last` used to return the following commit, which might never be written.
#[test]
fn last_commit_completes_without_later_draft() {
    let folder = ScratchDir::new("store-last");
    let options = Options { sync: Sync::Each, ..Options::default() };
    let (store, ..) = open(folder.path(), &options);
    let mut draft = Draft::default();
    let queue = define(&store, &mut draft, b"q");
    draft.when_durable(Move::Put { queue, key: (*b"k").into(), value: (*b"v").into() });
    let commit = store.note(draft);
    assert_eq!(store.last(), commit);
    assert!(wait(&store, store.last()));
    assert!(wait(&store, store.submit(Draft::default())), "an empty draft must become durable with the previous one");
}

/// The only copy of a record is in a damaged file, and the record is larger than a segment under the current budget.
/// Startup used to create segments endlessly.
#[test]
#[ignore = "slow"]
fn record_larger_than_segment_is_salvaged() {
    let folder = ScratchDir::new("store-long");
    let (store, ..) = open(folder.path(), &Options::default());
    let mut draft = Draft::default();
    let queue = define(&store, &mut draft, b"q");
    let content = vec![7; 10 << 20];
    put(&mut draft, &[(queue, 0)], &content);
    assert!(wait(&store, store.submit(draft)));
    drop(store);
    let file = folder.path().join("0000000001.redb");
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[..64].fill(0xEE);
    std::fs::write(&file, bytes).unwrap();
    let options = Options { budget_bytes: BUDGET_BYTES_MIN, ..Options::default() };
    let (_store, _, report, found) = open(folder.path(), &options);
    assert_eq!(report.set_aside.len(), 1);
    assert_eq!(found.iter().map(|(.., content)| content.len()).collect::<Vec<_>>(), [content.len()]);
}

/// Regression: the last eighth of each segment was copied just before the consumer reached it.
#[test]
#[ignore = "slow"]
fn cleaning_skips_draining_backlog_but_moves_stragglers() {
    let place = ScratchDir::new("store");
    let (store, ..) = open(&place, &Options { budget_bytes: 8 * BUDGET_BYTES_MIN, ..Options::default() });
    let mut draft = Draft::default();
    let mut tickets = Vec::new();
    let queue = define(&store, &mut draft, b"q");
    while store.stats().segments < 4 {
        (0..20).for_each(|_| tickets.push(put(&mut draft, &[(queue, tickets.len() as u64)], &[7; 1_000])));
        assert!(wait(&store, store.submit(std::mem::take(&mut draft))));
    }
    let mut last = Instant::now();
    let mut has_paused = false;
    let mut position = 0;
    let mut finish = |positions: std::ops::Range<u64>, floor: u64| {
        positions.for_each(|at| draft.change(gone(queue, at, floor, &tickets[at as usize])));
        assert!(wait(&store, store.submit(std::mem::take(&mut draft))));
        has_paused |= std::mem::replace(&mut last, Instant::now()).elapsed() > IDLE_COMMIT / 2; // on a busy machine
        has_paused
    };
    while store.stats().segments > 2 {
        let has_paused = finish(position..position + 10, position + 10);
        assert!(has_paused || store.stats().cleaned_bytes == 0);
        position += 10;
    }
    finish(position + 1..tickets.len() as u64, position);
    let end = Instant::now() + Duration::from_secs(30);
    while store.stats().segments > 1 {
        assert!(Instant::now() < end, "a single message still pins its segment");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}
