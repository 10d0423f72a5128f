//! Guards against accidental format changes: a recorded store must still open with all of its content and accept
//! writes.
//!
//! `golden/vN` holds the files of a store in format N, each encoded as its length and its nonzero pages. Set
//! `PRIMER_WRITE_GOLDEN=1` to write the directory for a new format. An existing directory is never replaced.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::sim::{
    Error, Fault, Folder, SimDisk, What,
    drive::{Driver, Found, open, small, wait},
};
use primer_storage::{Draft, QueueId, StoreChange, offline::OfflineStore};

const PAGE: usize = 4096;

fn golden(format: u8) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/v{format}"))
}

/// Encodes a file as its length (u64), followed by the number (u32) and bytes of each nonzero page.
fn deflate(bytes: &[u8]) -> Vec<u8> {
    let mut out = (bytes.len() as u64).to_le_bytes().to_vec();
    for (number, page) in bytes.chunks(PAGE).enumerate().filter(|(_, page)| page.iter().any(|byte| *byte != 0)) {
        out.extend_from_slice(&(number as u32).to_le_bytes());
        out.extend_from_slice(page);
    }
    out
}

fn inflate(bytes: &[u8]) -> Vec<u8> {
    let (len, rest) = bytes.split_first_chunk::<8>().expect("a length");
    let mut out = vec![0; u64::from_le_bytes(*len) as usize];
    for page in rest.chunks(4 + PAGE) {
        let (number, page) = page.split_first_chunk::<4>().expect("a number");
        let at = u32::from_le_bytes(*number) as usize * PAGE;
        out[at..at + page.len()].copy_from_slice(page);
    }
    out
}

pub(crate) fn read(format: u8) -> Folder {
    let mut folder = Folder::default();
    for entry in fs::read_dir(golden(format)).expect("failed to list golden files") {
        let entry = entry.expect("a file");
        let name = entry.file_name().into_string().expect("a name");
        folder.put(&name, &inflate(&fs::read(entry.path()).expect("failed to read golden file")));
    }
    folder
}

fn write(directory: &Path) {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let a = driver.define();
    let b = driver.define();
    let dropped = driver.define();
    for position in 0..10 {
        driver.message(&[a, b], 40);
        driver.message(&[dropped], 40);
        driver.lease(a, position, position as u16);
    }
    driver.put(a, b"key", b"value");
    driver.put(a, b"removed", b"value");
    driver.put(b, b"longer than a row", &vec![3; 70_000]);
    assert!(driver.submit());
    // After the failed commit, the writer starts the next segment and cleans the first one.
    disk.set_fault(Some(Fault { what: What::Sync, after: 0, times: u64::MAX, error: Error::Eio }));
    driver.gone(a, 0);
    assert!(!driver.submit());
    disk.set_fault(None);
    while driver.store.admits().is_err() || disk.snapshot().segments().len() != 1 {
        std::thread::yield_now();
    }
    driver.message(&[b], 70_000);
    assert!(driver.submit());
    // The store is killed while the last commit exists only in the journal.
    driver.gone(a, 3);
    driver.gone(b, 0);
    driver.remove(a, b"removed");
    driver.drop_queue(dropped);
    driver.message(&[b], 100);
    assert!(driver.submit());
    fs::create_dir(directory).expect("a folder");
    let mut folder = disk.snapshot();
    folder.lose("RESERVE");
    // Zero the journal's unused pages, which are irrelevant and would not compress.
    folder.file("JOURNAL").write(4 * PAGE as u64, &vec![0; 251 * PAGE]);
    for name in folder.names.keys().cloned().collect::<Vec<_>>() {
        fs::write(directory.join(&name), deflate(&folder.file(&name).bytes())).expect("failed to write golden file");
    }
}

#[test]
fn golden_store_opens_and_accepts_writes() {
    let newest = golden(OfflineStore::FORMAT);
    if std::env::var_os("PRIMER_WRITE_GOLDEN").is_some() && !newest.exists() {
        write(&newest);
    }
    (5..=OfflineStore::FORMAT).for_each(assert_opens_and_accepts_writes);
}

fn assert_opens_and_accepts_writes(format: u8) {
    let disk = SimDisk::of(read(format));
    let (store, found) = open(&disk, &small()).expect("it opens");
    assert!(found.report.was_unclean);
    assert_content(&found);
    for tag in [70, 1] {
        let mut draft = Draft::default();
        draft.change(StoreChange::Lease { queue: QueueId(0), position: 1, tag, ticket: None });
        assert!(wait(&store, store.submit(draft)));
    }
    let killed = disk.snapshot();
    assert_content(&open(&SimDisk::of(killed), &small()).expect("the store must reopen").1);
}

fn assert_content(found: &Found) {
    assert!(found.report.files_damaged() == 0 && found.report.damaged == 0);
    let queues: Vec<(u32, &[u8])> = found.state.queues().map(|(id, queue)| (id.0, &*queue.name)).collect();
    assert_eq!(queues, [(0, &b"queue 0"[..]), (1, &b"queue 1"[..])]);
    let a = found.state.queue(QueueId(0)).expect("a");
    let b = found.state.queue(QueueId(1)).expect("b");
    assert_eq!((a.floor(), b.floor()), (1, 1));
    let leases: Vec<(u64, u16)> = a.leases.iter().map(|(position, tag)| (*position, *tag)).collect();
    assert_eq!(leases, [1, 2, 4, 5, 6, 7, 8, 9].map(|position| (position, position as u16)));
    let entries: Vec<(&[u8], usize)> = a.entries.iter().chain(b.entries.iter()).map(|(k, v)| (k, v.len())).collect();
    assert_eq!(entries, [(&b"key"[..], 5), (&b"longer than a row"[..], 70_000)]);
    let wanted = (0..2_u32).flat_map(|queue| (1..10).map(move |position| (queue, position)));
    let wanted = wanted.filter(|place| *place != (0, 3)).chain([(1, 10), (1, 11)]);
    let lens: Vec<((u32, u64), usize)> = found
        .messages
        .iter()
        .map(|(place, what)| (*place, what[0].as_ref().expect("the message must be intact").1))
        .collect();
    let len = |place: (u32, u64)| match place {
        (1, 10) => 70_000,
        (1, 11) => 100,
        _ => 40,
    };
    assert_eq!(lens, wanted.map(|place| (place, len(place))).collect::<Vec<_>>());
}
