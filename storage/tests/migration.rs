//! Migration of a store in an older format, with power cuts and disk faults.

use std::{collections::BTreeMap, fs::File, io::Read, sync::Arc, time::Instant};

use flate2::read::GzDecoder;
use primer_storage::{
    Disk, OpenError, RecoveryReport, ScanItem, Store, StoreState,
    offline::{self, DiskView, OfflineStore},
};

use crate::{
    golden,
    sim::{
        CrashSimulator, Error, Fault, Folder, Op, SimDisk, What,
        drive::{small, whole},
        seed,
    },
};

const SITE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/tests/dump/golden/store-5.tar.gz");

/// The state, and the note and content checksum of each message by queue and position.
type Content = (String, BTreeMap<(u32, u64), (Vec<u8>, u32)>);

/// Returns the golden store, whose last commit is only in the journal, with a leftover summary.
fn format_5() -> Folder {
    let mut folder = golden::read(5);
    folder.put("0000000001.summary", b"in the layout of format 5");
    folder
}

/// Returns a broker's data directory, which also has a sealed segment with a summary.
fn format_5_site() -> Folder {
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(SITE).expect("failed to open the archive")));
    let mut folder = Folder::default();
    for entry in archive.entries().expect("failed to read the archive") {
        let mut entry = entry.expect("failed to read the archive");
        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let Some(name) = path.strip_prefix("data/") else { continue };
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).expect("failed to read the archive");
        folder.put(name, &bytes);
    }
    assert!(folder.segments().len() > 1 && has_summary(&folder));
    folder
}

fn has_summary(folder: &Folder) -> bool {
    folder.names.keys().any(|name| name.ends_with(".summary"))
}

/// Opens a store without running its writer, so that the disk sees the same operations in every run.
fn open(disk: &SimDisk) -> Result<(Content, RecoveryReport), OpenError> {
    open_disk(Arc::new(disk.clone()))
}

fn open_disk(disk: Arc<dyn Disk>) -> Result<(Content, RecoveryReport), OpenError> {
    let mut messages = BTreeMap::new();
    let mut visit = |_: &StoreState, item: ScanItem<'_>| {
        let stored = whole(item);
        let message = (stored.note.to_vec(), crc32c::crc32c(stored.content));
        assert!(messages.insert((stored.queue.0, stored.position), message).is_none(), "duplicate message");
    };
    let opened = Store::open_without_threads(disk, small(), Instant::now(), None, &mut visit)?;
    Ok(((format!("{:?}", Vec::from_iter(opened.state.queues())), messages), opened.report))
}

#[track_caller]
fn open_intact(disk: &SimDisk, context: &str) -> Content {
    let (content, report) = open(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
    assert!(report.damaged == 0 && report.files_damaged() == 0, "{context}: {report:?}");
    assert_eq!(disk.snapshot().file("STORE").bytes()[8], OfflineStore::FORMAT, "{context}");
    content
}

/// Cuts the power before each operation of a migration, with each of the seeds that `fates` returns for that operation.
fn assert_survives_power_cuts(folder: Folder, fates: impl Fn(u64, &Op) -> Vec<u64>) {
    let disk = SimDisk::of(folder.clone()).record();
    let expected = open_intact(&disk, "without a power cut");
    assert!(!expected.1.is_empty());
    assert!(!has_summary(&disk.snapshot()));
    // The migration ends with the directory sync after this rename. Ordinary recovery follows.
    let mut log = disk.log();
    let renamed = log.iter().rposition(|op| matches!(op, Op::Rename { to, .. } if to == "STORE"));
    log.truncate(renamed.expect("the migration must replace STORE") + 3);
    let mut crashes = CrashSimulator::of(folder);
    for (at, op) in (0..).zip(log) {
        for fate in fates(at, &op) {
            let context = format!("before operation {at}, fate {fate}");
            let disk = SimDisk::of(crashes.cut(fate));
            assert!(open_intact(&disk, &context) == expected, "{context}: the content differs");
        }
        crashes.pass(&op);
    }
}

#[test]
fn migration_survives_power_cut_before_every_operation() {
    assert_survives_power_cuts(format_5(), |at, _| vec![2 + seed(0) + at]);
}

#[test]
#[ignore = "slow"]
fn migration_survives_many_outcomes_of_every_power_cut() {
    let fates = |at, _: &Op| [0, 1].into_iter().chain((1..4).map(|n| seed(0) + 1_000 * n + at)).collect();
    assert_survives_power_cuts(format_5(), fates);
}

#[test]
#[ignore = "slow"]
fn migration_of_several_segments_survives_power_cut_before_every_sync() {
    let fates = |at, op: &Op| Vec::from_iter(matches!(op, Op::Sync { .. } | Op::SyncNames).then(|| 2 + seed(0) + at));
    assert_survives_power_cuts(format_5_site(), fates);
}

#[test]
#[ignore = "slow"]
fn migration_resumes_after_disk_error_in_any_operation() {
    let folder = format_5();
    let recorded = SimDisk::of(folder.clone()).record();
    let expected = open_intact(&recorded, "without an error");
    let mut failures = 0;
    for after in 0..recorded.log().len() as u64 {
        let disk = SimDisk::of(folder.clone());
        disk.set_fault(Some(Fault { what: What::Any, after, times: u64::MAX, error: Error::Eio }));
        failures += u32::from(open(&disk).is_err());
        disk.set_fault(None);
        assert!(open_intact(&disk, &format!("after operation {after}")) == expected, "after operation {after}");
    }
    assert!(failures > 0);
}

#[test]
fn migration_fits_into_reserve_on_full_disk() {
    let mut folder = golden::read(5);
    let expected = open_intact(&SimDisk::of(folder.clone()), "with free space");
    folder.put("RESERVE", &vec![1; 512 << 10]);
    let disk = SimDisk::of(folder);
    disk.set_free_pages(Some(0));
    assert!(open_intact(&disk, "on a full disk") == expected);
}

/// A broker that was running on a full disk has already used its reserve. If the migration then fails, the older build
/// must still be able to open the store.
#[test]
fn failed_migration_on_full_disk_changes_nothing() {
    let folder = golden::read(5);
    let expected = open_intact(&SimDisk::of(folder.clone()), "with free space");
    let disk = SimDisk::of(folder.clone());
    disk.set_free_pages(Some(0));
    assert!(matches!(open(&disk), Err(OpenError::Unwritable(_))));
    let (mut before, mut after) = (folder, disk.snapshot());
    for name in before.segments().into_iter().chain(["STORE".to_owned()]) {
        assert!(before.file(&name).bytes() == after.file(&name).bytes(), "{name} has changed");
    }
    disk.set_free_pages(None);
    assert!(open_intact(&disk, "after space was freed") == expected);
}

#[test]
fn migration_works_without_store_file() {
    let mut folder = format_5();
    let expected = open_intact(&SimDisk::of(folder.clone()), "with STORE");
    folder.lose("STORE");
    let disk = SimDisk::of(folder);
    assert!(open_intact(&disk, "without STORE") == expected);
    assert!(!has_summary(&disk.snapshot()));
}

#[test]
fn migration_leaves_corrupt_segment_to_salvage() {
    let mut folder = format_5();
    let (_, expected) = open_intact(&SimDisk::of(folder.clone()), "without corruption");
    let oldest = folder.segments().remove(0);
    folder.file(&oldest).write(0, &[0; 64]);
    let ((_, messages), report) = open(&SimDisk::of(folder)).expect("failed to open the store");
    assert_eq!(report.set_aside.len(), 1);
    assert!(messages == expected);
}

#[test]
fn offline_tools_migrate_only_in_memory() {
    let disk = SimDisk::of(format_5()).record();
    assert!(offline::check(Arc::new(disk.clone())).expect("failed to check the store").is_intact());
    assert_eq!(OfflineStore::open(Arc::new(disk.clone())).expect("failed to open the store").format(), 5);
    assert!(disk.log().is_empty());
}

#[test]
fn read_only_disk_is_migrated_in_memory() {
    let expected = open_intact(&SimDisk::of(format_5()), "on a writable disk");
    let disk = SimDisk::of(format_5()).record();
    let view = DiskView::for_serving(Arc::new(disk.clone())).expect("failed to create the view");
    assert!(open_disk(Arc::new(view)).expect("failed to open the store").0 == expected);
    assert!(disk.log().is_empty());
}
