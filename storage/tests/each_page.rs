//! Damages every page of every file in turn, and checks that a bad page loses only the messages stored in it.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc::sync_channel},
    task::Waker,
    time::{Duration, Instant},
};

use crate::sim::{
    Error, Fault, SimDisk, What,
    drive::{Driver, Found, Model, identify, open, small, whole},
};
use primer_storage::{Draft, LoadRequest, Location, OpenedStore, StepOutcome, Store, StoreChange};

const PAGE: u64 = 4096;
const MESSAGE_BYTES: usize = 400;

/// Number of such messages per page, including one that starts in the previous page.
const MESSAGES_PER_PAGE: usize = PAGE as usize / MESSAGE_BYTES + 1;

#[derive(Debug, Clone, Copy)]
enum PageDamage {
    Zeros,
    FlippedBit,
    ReadError,
}

/// A store whose writer and loader are stepped by the test, plus the locations of the messages found at startup.
struct SteppedStore {
    opened: OpenedStore,
    now: Instant,
    messages: Vec<(LoadRequest, u32)>,
}

/// Creates a store whose first segment has been deleted. Its state is spread over a snapshot, segment deltas, and the
/// journal.
fn aged_store() -> Driver {
    let disk = SimDisk::new();
    let mut driver = Driver::without_threads(&disk, &small());
    let queues: Vec<u32> = (0..30).map(|_| driver.define()).collect();
    queues.iter().for_each(|queue| driver.put(*queue, b"in the snapshot", &[7; 300]));
    for position in (0..100).take_while(|_| disk.snapshot().segments() == ["0000000001.redb"]) {
        driver.message(&queues[..1], 50_000);
        assert!(driver.submit());
        driver.gone(queues[0], position);
    }
    for round in 0..3_u8 {
        let queue = driver.define();
        driver.put(queue, b"in a delta", &[round; 300]);
        (0..70).for_each(|_| drop(driver.message(&[queue], MESSAGE_BYTES)));
        assert!(driver.submit());
    }
    driver.advance_clock_ms(3_000);
    for round in 0..3_u8 {
        let queue = driver.define();
        driver.put(queue, b"in the journal", &[round; 300]);
        driver.message(&[queue], MESSAGE_BYTES);
        assert!(driver.submit());
    }
    driver.advance_clock_ms(3_000);
    assert_eq!(driver.disk.snapshot().segments(), ["0000000002.redb"]);
    driver
}

fn damage(disk: &SimDisk, name: &str, page: u64, kind: PageDamage) {
    match kind {
        PageDamage::Zeros => disk.edit(|folder| {
            let file = folder.file(name);
            let len = PAGE.min(file.len() - page * PAGE);
            file.write(page * PAGE, &vec![0; len as usize]);
        }),
        PageDamage::FlippedBit => disk.edit(|folder| {
            let file = folder.file(name);
            let bits = PAGE.min(file.len() - page * PAGE) * 8;
            file.flip(page * PAGE * 8 + page * 997 % bits);
        }),
        PageDamage::ReadError => disk.set_bad_page(name, page),
    }
}

/// Checks that the state is complete and no message is corrupt. Returns the number of lost messages.
fn count_lost(found: &Found, model: &Model, context: &str) -> usize {
    let mut left = model.clone();
    for (id, queue) in &mut left.queues {
        queue.messages.retain(|position, _| found.messages.contains_key(&(*id, *position)));
    }
    assert_eq!(found.differs(&left), None, "{context}");
    let count = |model: &Model| model.queues.values().map(|queue| queue.messages.len()).sum::<usize>();
    count(model) - count(&left)
}

impl SteppedStore {
    fn start(disk: &SimDisk) -> Self {
        let now = Instant::now();
        let mut messages = Vec::new();
        let opened = Store::open_without_threads(Arc::new(disk.clone()), small(), now, None, &mut |_, scan_item| {
            let stored = whole(scan_item);
            messages.push((
                LoadRequest { slack: 0, sequence: stored.sequence, queue: stored.queue, position: stored.position },
                stored.len,
            ));
        });
        Self { opened: opened.expect("an intact store must open"), now, messages }
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            let OpenedStore { writer, loader, .. } = &mut self.opened;
            let mut is_busy = || {
                let steps = [writer.step(self.now, Waker::noop()), loader.step(self.now, Waker::noop())];
                steps.iter().any(|step| matches!(step, StepOutcome::Again))
            };
            assert!((0..10_000).any(|_| !is_busy()), "the store never goes idle");
            self.now += Duration::from_millis(100);
        }
    }

    /// Forces a checkpoint by committing a no-op draft that is too large for the journal. Returns true if it is
    /// durable.
    fn checkpoint(&mut self) -> bool {
        let mut draft = Draft::default();
        let queue = self.opened.store.new_queue();
        draft.change(StoreChange::Define { queue, name: vec![1; 30_000].into() });
        draft.change(StoreChange::Drop(queue));
        let commit = self.opened.store.submit(draft);
        self.pass(Duration::from_secs(2));
        self.opened.store.outcome(commit) == Some(true)
    }

    /// Reads all messages the way a queue would, and returns the lost ones.
    fn read_all(&mut self, model: &Model, context: &str) -> Vec<(LoadRequest, u32)> {
        for _ in 0..5 {
            let (answer, answered) = sync_channel(1);
            let wants = self.messages.iter().map(|(want, _)| *want).collect();
            self.opened.store.load(wants, move |loaded| answer.send(loaded).expect("the test holds the receiver"));
            self.pass(Duration::from_secs(4));
            let loaded = answered.try_recv().expect("an answer");
            if loaded.iter().any(|result| result.is_unreadable) {
                continue;
            }
            for (want, message) in loaded.iter().filter_map(|result| Some((result.want, result.message.as_ref()?))) {
                let expected = model.queues[&want.queue.0].messages[&want.position];
                assert_eq!(identify(&message.content), Ok(expected), "{context}");
            }
            let lost = self.messages.iter().zip(loaded).filter(|(_, result)| result.message.is_none());
            return lost.map(|(message, _)| *message).collect();
        }
        panic!("{context}: the messages are still unreadable");
    }

    fn release(&mut self, messages: &[(LoadRequest, u32)]) {
        let mut draft = Draft::default();
        for (LoadRequest { sequence, queue, position, .. }, len) in messages.iter().copied() {
            draft.change(StoreChange::Gone { queue, position, floor: 0, at: Location::At { sequence, len } });
        }
        self.opened.store.submit(draft);
        self.pass(Duration::from_secs(3));
    }
}

fn try_each_page_of_a_stopped_store(kind: PageDamage) {
    let driver = aged_store();
    let mut folder = driver.disk.snapshot();
    for (name, page) in folder.pages_with_data() {
        let context = format!("{kind:?} in page {page} of {name}");
        let disk = SimDisk::of(folder.clone());
        damage(&disk, &name, page, kind);
        let (store, found) = open(&disk, &small()).unwrap_or_else(|error| panic!("{context}: {error}"));
        let lost = count_lost(&found, driver.model(), &context);
        assert!(lost <= MESSAGES_PER_PAGE, "{context}: {lost} messages lost");
        assert!(
            lost == 0 || found.report.incarnation == 1,
            "{context}: {lost} messages lost but not reported: {:?}",
            found.report
        );
        let killed = SimDisk::of(disk.snapshot());
        drop(store);
        let (_store, again) = open(&killed, &small()).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(count_lost(&again, driver.model(), &context), lost, "{context}, after the next restart");
    }
}

fn try_each_page_of_a_running_store(kind: PageDamage) {
    let driver = aged_store();
    let mut folder = driver.disk.snapshot();
    let mut pages_with_losses = 0;
    for (name, page) in folder.pages_with_data().into_iter().filter(|(name, _)| name.ends_with(".redb")) {
        let context = format!("{kind:?} in page {page} of {name}");
        let disk = SimDisk::of(folder.clone());
        let mut running = SteppedStore::start(&disk);
        running.pass(Duration::from_secs(2));
        damage(&disk, &name, page, kind);
        // The whole store fits in redb's cache, so clear the cache with a failed write.
        disk.set_fault(Some(Fault { what: What::Write, after: 0, times: 1, error: Error::Eio }));
        running.checkpoint();

        let lost = running.read_all(driver.model(), &context);
        assert!(lost.len() <= MESSAGES_PER_PAGE, "{context}: {} messages lost", lost.len());
        assert!(
            lost.is_empty() || running.opened.store.stats().damaged_files == 1,
            "{context}: the loss was not reported"
        );
        assert!(running.checkpoint(), "{context}: the store rejects writes");
        pages_with_losses += usize::from(!lost.is_empty());
        let (_store, found) = open(&SimDisk::of(disk.snapshot()), &small()).expect("it opens");
        assert!(count_lost(&found, driver.model(), &context) <= lost.len(), "{context}");
    }
    assert!(pages_with_losses > 15, "too few damaged pages affected reads");
}

/// Regression: a single flipped bit in the snapshot lost nearly all queues and entries.
#[test]
fn zeroed_page_in_stopped_store_loses_only_its_messages() {
    try_each_page_of_a_stopped_store(PageDamage::Zeros);
}

/// Regression: reads from the segment kept failing until the next restart.
#[test]
fn zeroed_page_in_running_store_loses_only_its_messages() {
    try_each_page_of_a_running_store(PageDamage::Zeros);
}

#[test]
#[ignore = "slow"]
fn bit_flip_or_read_error_loses_only_affected_page() {
    for kind in [PageDamage::FlippedBit, PageDamage::ReadError] {
        try_each_page_of_a_stopped_store(kind);
        try_each_page_of_a_running_store(kind);
    }
}

#[test]
fn missing_file_loses_no_queues_or_entries() {
    let driver = aged_store();
    let folder = driver.disk.snapshot();
    for name in folder.names.keys() {
        let mut rest = folder.clone();
        rest.lose(name);
        let (_store, found) = open(&SimDisk::of(rest), &small()).expect("it opens");
        let lost = count_lost(&found, driver.model(), name);
        assert_eq!(lost > 0, name == "JOURNAL" || name.ends_with(".redb"), "{name}: {lost} messages lost");
    }
}

/// Creates a store with a backlog in several segments.
fn long_backlog() -> Driver {
    let mut driver = Driver::without_threads(&SimDisk::new(), &small());
    let queue = driver.define();
    for _ in 0..10 {
        (0..1_000).for_each(|_| drop(driver.message(&[queue], 900)));
        assert!(driver.submit());
    }
    driver
}

#[test]
fn scrub_detects_unread_damage_and_reports_lost_records() {
    let driver = long_backlog();
    let disk = SimDisk::of(driver.disk.snapshot());
    let mut running = SteppedStore::start(&disk);
    let name = disk.snapshot().segments().remove(0);
    damage(&disk, &name, 200, PageDamage::Zeros);
    running.pass(Duration::from_secs(120));

    let lost = running.opened.store.take_lost().expect("the damage must be detected");
    let is_named = |(want, _): &(LoadRequest, u32)| lost[&want.queue].contains(want.position);
    let named: Vec<_> = running.messages.iter().copied().filter(is_named).collect();
    assert_eq!(named.len(), 4);
    assert_eq!(running.read_all(driver.model(), "after the scrub"), named);

    // The damage must remain detectable at startup for as long as the owner references a lost record.
    assert!(disk.snapshot().segments().contains(&name));
    running.release(&named);
    assert!(!disk.snapshot().segments().contains(&name));
    let (_store, found) = open(&SimDisk::of(disk.snapshot()), &small()).expect("it opens");
    assert_eq!((found.report.files_damaged(), found.messages.len()), (0, 10_000 - named.len()));
    found.assert_order();
}

#[test]
fn temporary_read_outage_loses_nothing() {
    let driver = long_backlog();
    for after in [0, 3, 10, 30] {
        let disk = SimDisk::of(driver.disk.snapshot());
        let mut running = SteppedStore::start(&disk);
        disk.set_fault(Some(Fault { what: What::Read, after, times: u64::MAX, error: Error::Eio }));
        running.pass(Duration::from_secs(90));
        disk.set_fault(None);
        assert_eq!(running.read_all(driver.model(), "after the outage"), []);
        assert_eq!(running.opened.store.stats().damaged_files, 0);
    }
}

/// Regression: a temporarily unmounted directory was treated as the loss of every segment.
#[test]
fn temporarily_unmounted_directory_loses_nothing() {
    let driver = long_backlog();
    let disk = SimDisk::of(driver.disk.snapshot());
    let mut running = SteppedStore::start(&disk);
    let mut names = BTreeMap::new();
    disk.edit(|folder| names = std::mem::take(&mut folder.names));
    disk.set_fault(Some(Fault { what: What::Read, after: 0, times: 1, error: Error::Eio }));
    running.pass(Duration::from_secs(90));
    disk.edit(|folder| folder.names = names);
    assert_eq!(running.read_all(driver.model(), "after the return"), []);
}

/// Regression: cleaning moved the remainder of such a record, and the loss was never reported.
#[test]
fn large_message_with_damaged_page_is_reported_lost() {
    let mut driver = Driver::without_threads(&SimDisk::new(), &small());
    let queue = driver.define();
    for _ in 0..20 {
        driver.message(&[queue], 400_000);
        assert!(driver.submit());
    }
    let disk = SimDisk::of(driver.disk.snapshot());
    let mut running = SteppedStore::start(&disk);
    damage(&disk, "0000000001.redb", 200, PageDamage::Zeros);
    running.pass(Duration::from_secs(120));
    let lost = running.opened.store.take_lost().expect("the damage must be detected");
    assert_eq!(running.messages.iter().filter(|(want, _)| lost[&want.queue].contains(want.position)).count(), 1);
}

/// Regression: after damage, a delta in the second copy reverted a later change that existed only in a snapshot.
#[test]
fn stale_state_copy_does_not_revert_later_changes() {
    let disk = SimDisk::new();
    let mut driver = Driver::without_threads(&disk, &small());
    let queue = driver.define();
    assert!(driver.submit());
    driver.advance_clock_ms(2_000);
    driver.put(queue, b"key", b"old");
    assert!(driver.submit());
    driver.advance_clock_ms(2_000);
    let outdated = disk.snapshot().file("STATE").bytes();

    disk.set_fault(Some(Fault { what: What::Sync, after: 0, times: u64::MAX, error: Error::Eio }));
    driver.put(queue, b"key", b"new");
    assert!(!driver.submit());
    disk.set_fault(None);
    driver.advance_clock_ms(2_000);
    let mut folder = disk.snapshot();
    folder.put("STATE", &outdated);
    folder.lose("JOURNAL");
    let (_store, found) = open(&SimDisk::of(folder), &small()).expect("it opens");
    assert_eq!(found.differs(driver.model()), None);
}
