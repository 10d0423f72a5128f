//! Tests the offline tools: inspecting and checking a store modify no files, and replacing one is atomic.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use primer_scratch::ScratchDir;
use primer_storage::{
    CommitId, Draft, DraftDestinations, Folder, Options, QueueId, RecoveryReport, Store, StoreChange, StoreState,
    Ticket,
    offline::{OfflineStore, StagedStore, check},
};

/// Contents of a store's messages, by queue and position.
type Found = BTreeMap<(u32, u64), Vec<u8>>;

fn open(path: &Path, options: &Options) -> (Store, StoreState, RecoveryReport, Found) {
    let folder = Folder::take(path).unwrap();
    let mut found = Found::new();
    let (store, state, report) = Store::open(Arc::new(folder), options.clone(), None, &mut |_, scan_item| {
        let stored = crate::sim::drive::whole(scan_item);
        found.insert((stored.queue.0, stored.position), stored.content.to_vec());
    })
    .unwrap();
    (store, state, report, found)
}

fn wait(store: &Store, commit: CommitId) {
    assert!(crate::sim::drive::wait(store, commit));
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

fn define(store: &Store, draft: &mut Draft, name: &[u8]) -> QueueId {
    let queue = store.new_queue();
    draft.change(StoreChange::Define { queue, name: name.into() });
    queue
}

/// Returns options with small segments.
fn small() -> Options {
    Options { budget_bytes: 1 << 30, ..Options::default() }
}

/// Fills many segments and keeps every tenth message. Of those, some belong to two queues, some span several rows, and
/// one is leased.
fn fill(path: &Path, messages: u64) -> Found {
    let options = Options { budget_bytes: 64 << 20, ..Options::default() };
    let (store, ..) = open(path, &options);
    let mut draft = Draft::default();
    let a = define(&store, &mut draft, b"a");
    let b = define(&store, &mut draft, b"b");
    draft.change(StoreChange::Put { queue: a, key: b"k".as_slice().into(), value: vec![3; 1000].into() });
    let mut kept = Found::new();
    for position in 0..messages {
        let len = if position % 70 == 0 { 150_000 } else { 3_000 + (position % 500) as usize };
        let mut content = vec![position as u8; len];
        content[..8].copy_from_slice(&position.to_be_bytes());
        let both = position % 20 == 0;
        let to = [(a, position), (b, position / 20)];
        let ticket = put(&mut draft, if both { &to } else { &to[..1] }, &content);
        if position % 10 == 0 {
            kept.insert((a.0, position), content.clone());
            if both {
                kept.insert((b.0, position / 20), content);
            }
        }
        let group = store.submit(std::mem::take(&mut draft));
        if position % 10 != 0 {
            if position % 100 == 1 {
                wait(&store, group); // written now, removed later
            }
            let at = Store::release(&ticket);
            draft.change(StoreChange::Gone { queue: a, position, floor: 0, at });
        }
        if position % 50 == 0 {
            wait(&store, group);
        }
    }
    draft.change(StoreChange::Lease { queue: a, position: 30, tag: 77, ticket: None });
    wait(&store, store.submit(draft));
    store.close();
    kept
}

fn bytes(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    entries.map(|path| (path.clone(), fs::read(&path).unwrap())).collect()
}

#[test]
fn inspect_and_check_do_not_modify_files() {
    let place = ScratchDir::new("offline");
    let kept = fill(&place, 500);
    // Add an unfinished segment and a damaged one, as after a crash.
    fs::write(place.file("0000000099.redb.new"), b"unfinished").unwrap();
    fs::write(place.file("0000000098.redb"), vec![7; 100_000]).unwrap();
    let before = bytes(&place);
    let mut reading = OfflineStore::open(Arc::new(Folder::take(&place).unwrap())).unwrap();
    let mut found = Found::new();
    reading
        .visit(&mut |_, stored| {
            found.insert((stored.queue.0, stored.position), stored.content.to_vec());
        })
        .unwrap();
    assert!(found == kept);
    assert_eq!(reading.report().set_aside.len(), 1, "{:?}", reading.report());
    assert!(reading.files().iter().all(|file| before.keys().any(|path| path.ends_with(&file.name))));
    drop(reading);
    let checked = check(Arc::new(Folder::take(&place).unwrap())).unwrap();
    let damaged: Vec<&str> =
        checked.files.iter().filter(|file| file.problems > 0).map(|file| file.name.as_str()).collect();
    assert_eq!((damaged, checked.unfinished.len()), (vec!["0000000098.redb"], 1));
    assert!(bytes(&place) == before, "a file was modified");
}

/// Flips single bits at many offsets. Each flip must be reported, unless it hit unused space.
#[test]
#[ignore = "slow"]
fn check_detects_bit_flips_that_affect_messages() {
    let place = ScratchDir::new("offline");
    let kept = fill(&place, 60);
    let (path, intact) = bytes(&place).into_iter().find(|(path, _)| path.extension().is_some()).unwrap();
    for at in (0..intact.len()).step_by(4_001) {
        let mut damaged = intact.clone();
        damaged[at] ^= 1 << (at % 8);
        fs::write(&path, &damaged).unwrap();
        let checked = check(Arc::new(Folder::take(&place).unwrap())).unwrap();
        if checked.is_intact() {
            let mut reading = OfflineStore::open(Arc::new(Folder::take(&place).unwrap())).unwrap();
            let mut found = Found::new();
            reading
                .visit(&mut |_, stored| {
                    found.insert((stored.queue.0, stored.position), stored.content.to_vec());
                })
                .unwrap();
            assert!(found == kept, "damage at byte {at} was not reported");
        }
    }
}

#[test]
fn new_store_replaces_old_only_when_complete() {
    let place = ScratchDir::new("offline");
    let kept = fill(&place, 40);
    let held = Folder::take(&place).unwrap();
    let build = || {
        let building = StagedStore::begin(&place).unwrap();
        let store = building.store(small(), 41).unwrap();
        let mut draft = Draft::default();
        let queue = define(&store, &mut draft, b"new");
        put(&mut draft, &[(queue, 0)], b"the new one");
        wait(&store, store.submit(draft));
        store.close();
        building
    };
    drop(build());
    assert!(!place.file("next.building").exists());
    // After a crash before the swap, the next open discards the new store and keeps the old one.
    std::mem::forget(build());
    drop(held);
    let (store, .., found) = open(&place, &small());
    assert!(found == kept && !place.file("next.building").exists());
    drop(store);
    let held = Folder::take(&place).unwrap();
    build().take_place().unwrap();
    drop(held);
    let (_store, state, report, found) = open(&place, &small());
    assert_eq!((found.len(), state.queues().count(), report.incarnation), (1, 1, 41), "{report:?}");
    assert!(report.set_aside.is_empty() && !report.was_unclean, "{report:?}");
}
