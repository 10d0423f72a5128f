//! Tests that a store with damaged files opens, salvages the intact rows, and reports the damage.

use std::collections::BTreeMap;

use primer_storage::{Draft, DraftDestinations, OpenError, QueueId, Store, StoreChange, Ticket, offline::OfflineStore};
use redb::BackendError;

use crate::sim::{
    Folder, Random, SimDisk,
    drive::{Driver, Found, open, small, wait},
};

const MESSAGES: u64 = 120;

/// Maximum number of `small_store` messages that fit in one page.
const MESSAGES_PER_BLOCK: u64 = 9;

/// Creates a closed store with one segment and one queue, whose messages were submitted in `commits` commits.
fn small_store(commits: u64) -> (Driver, Folder) {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let queue = driver.define();
    assert!(driver.submit());
    for message in 0..MESSAGES {
        driver.message(&[queue], 400 + (message * 37 % 300) as usize);
        if message % (MESSAGES / commits) == 0 {
            assert!(driver.submit());
        }
    }
    driver.message(&[queue], 140_000);
    assert!(driver.submit());
    driver.store.close();
    let folder = disk.snapshot();
    (driver, folder)
}

fn reopen(folder: &Folder, context: &str) -> (Store, Found, SimDisk) {
    let disk = SimDisk::of(folder.clone());
    let (store, found) = open(&disk, &small()).unwrap_or_else(|error| panic!("{context}: {error}"));
    (store, found, disk)
}

/// Checks that a second start finds the same messages and incarnation, and no damage.
fn assert_stable_across_restart(store: Store, found: &Found, disk: &SimDisk, context: &str) {
    drop(store);
    let (_store, again) = open(disk, &small()).unwrap_or_else(|error| panic!("{context}, second restart: {error}"));
    assert_eq!(again.messages, found.messages, "{context}");
    assert_eq!(again.report.files_damaged(), 0, "{context}: {:?}", again.report);
    assert_eq!(
        again.report.incarnation, found.report.incarnation,
        "{context}: the incarnation changed again on restart"
    );
}

#[test]
#[ignore = "slow"]
fn bit_flip_loses_at_most_one_block() {
    let (driver, folder) = small_store(6);
    let name = folder.segments()[0].clone();
    let mut random = Random::new(1);
    let mut lost_of_all = 0;
    let mut queueless = 0;
    let pages = folder.clone().file(&name).len() / 4096;
    for page in 0..pages {
        if !folder.clone().file(&name).is_written(page as usize) {
            continue;
        }
        for _ in 0..2 {
            let bit = page * 4096 * 8 + random.below(4096 * 8);
            let context = format!("bit {bit} in page {page}");
            let mut damaged = folder.clone();
            damaged.file(&name).flip(bit);
            let (store, found, disk) = reopen(&damaged, &context);
            found.assert_only_submitted_messages(&driver, &context);
            let lost = MESSAGES + 1 - found.messages.len() as u64;
            let is_reported = !found.report.set_aside.is_empty() || found.report.damaged > 0;
            assert!(lost == 0 || is_reported, "{context}: {lost} messages lost but not reported: {:?}", found.report);
            if found.state.queues().next().is_none() {
                // The flip corrupted the queue definition, so the messages no longer belong to any queue.
                queueless += 1;
            } else {
                assert!(lost <= MESSAGES_PER_BLOCK, "{context}: {lost} messages lost, {:?}", found.report);
                lost_of_all += lost;
            }
            assert_stable_across_restart(store, &found, &disk, &context);
        }
    }
    assert!(queueless <= 1, "{queueless} bit flips destroyed the queue");
    println!("{lost_of_all} messages lost by flips in {pages} pages, {queueless} flips cost the queue");
}

/// redb's header records the size of the file and its regions, and no checksum covers those fields.
#[test]
#[ignore = "slow"]
fn bit_flip_in_header_loses_no_messages() {
    const UNCHECKED_BITS: u64 = 32 * 8;
    const HEADER_BITS: u64 = 320 * 8;
    let (_driver, folder) = small_store(6);
    let name = folder.segments()[0].clone();
    let top_bits_of_the_rest = (UNCHECKED_BITS + 7..HEADER_BITS).step_by(8);
    for bit in (0..UNCHECKED_BITS).chain(top_bits_of_the_rest) {
        let mut damaged = folder.clone();
        damaged.file(&name).flip(bit);
        let (_store, found, _disk) = reopen(&damaged, &format!("bit {bit}"));
        assert_eq!(found.messages.len() as u64, MESSAGES + 1, "bit {bit}: {:?}", found.report);
    }
}

#[test]
#[ignore = "slow"]
fn truncated_segment_is_salvaged() {
    let (driver, folder) = small_store(6);
    let name = folder.segments()[0].clone();
    let len = folder.clone().file(&name).len();
    let mut most = 0;
    for pages in 0..len / 4096 {
        let context = format!("cut off at page {pages}");
        let mut cut = folder.clone();
        cut.file(&name).set_len(pages * 4096);
        let (store, found, disk) = reopen(&cut, &context);
        found.assert_only_submitted_messages(&driver, &context);
        assert_eq!(found.report.set_aside.len(), 1, "{context}");
        most = most.max(found.messages.len() as u64);
        assert_stable_across_restart(store, &found, &disk, &context);
    }
    assert!(most >= MESSAGES, "at most {most} messages were recovered");
}

/// Creates a store with several segments, each with live messages.
fn long_store() -> (Driver, Folder) {
    let disk = SimDisk::new();
    let mut driver = Driver::new(&disk, &small());
    let queue = driver.define();
    for _ in 0..35 {
        for _ in 0..100 {
            driver.message(&[queue], 4_000);
        }
        assert!(driver.submit());
    }
    driver.store.close();
    let folder = disk.snapshot();
    assert!(folder.segments().len() >= 3, "{:?}", folder.segments());
    (driver, folder)
}

#[test]
#[ignore = "slow"]
fn invalid_or_misnamed_segments_are_set_aside() {
    let (driver, folder) = long_store();
    let names = folder.segments();
    let all = driver.model().queues[&0].messages.len();
    let change = |what: &dyn Fn(&mut Folder)| {
        let mut changed = folder.clone();
        what(&mut changed);
        changed
    };
    let other = small_store(3).1;
    let foreign = other.clone().file(&other.segments()[0]).bytes();
    let cases: Vec<(&str, Folder, bool)> = vec![
        ("zero length", change(&|f| f.put("0000000009.redb", b"")), true),
        ("no redb", change(&|f| f.put("0000000009.redb", &[b'x'; 9_000])), true),
        ("a huge number", change(&|f| f.put("9999999999.redb", &[0; 4096])), true),
        ("another store's", change(&|f| f.put("0000000009.redb", &foreign)), true),
        (
            "a copy under another number",
            change(&|f| {
                let copy = f.file(&names[1]).bytes();
                f.put("0000000009.redb", &copy);
            }),
            true,
        ),
        (
            "renamed to another number",
            change(&|f| {
                let file = f.names.remove(&names[1]).expect("the segment file exists");
                f.names.insert("0000000009.redb".to_owned(), file);
            }),
            true,
        ),
        ("a middle one is missing", change(&|f| f.lose(&names[1])), false),
        ("the newest is missing", change(&|f| f.lose(names.last().expect("some"))), false),
        ("the salt is missing", change(&|f| f.lose("STORE")), false),
        ("half of the salt is damaged", change(&|f| f.file("STORE").flip(140)), false),
        ("the salt is damaged", change(&|f| (f.file("STORE").flip(140), f.file("STORE").flip(4236)).0), false),
    ];
    for (context, folder, is_set_aside) in cases {
        let (store, found, disk) = reopen(&folder, context);
        assert_eq!(!found.report.set_aside.is_empty(), is_set_aside, "{context}: {:?}", found.report);
        let is_missing = ["missing", "renamed"].iter().any(|word| context.contains(word));
        assert_eq!(found.report.missing.len(), usize::from(is_missing && !context.contains("salt")), "{context}");
        assert_eq!(found.report.incarnation, u64::from(found.report.files_damaged() > 0), "{context}");
        found.assert_only_submitted_messages(&driver, context);
        found.assert_order();
        if !context.contains("is missing") || context.contains("salt") {
            assert_eq!(found.messages.len(), all, "{context}");
            assert_eq!(found.differs(driver.model()), None, "{context}");
        } else {
            assert!(found.messages.len() >= all / 3, "{context}: {} of {all}", found.messages.len());
        }
        assert_stable_across_restart(store, &found, &disk, context);
    }
}

/// Regression: missing files were not reported at startup. Each missing file is reported exactly once.
#[test]
#[ignore = "slow"]
fn missing_segments_are_reported_once() {
    let (driver, folder) = long_store();
    let names = folder.segments();
    let mut without_all = folder.clone();
    names.iter().for_each(|name| without_all.lose(name));
    let (store, found, disk) = reopen(&without_all, "all");
    assert_eq!((&found.report.missing, found.messages.len(), found.report.incarnation), (&names, 0, 1));
    store.close();
    let next = disk.snapshot().segments();
    assert!(next.iter().all(|name| !names.contains(name)), "{next:?}: names of missing segments must not be reused");
    assert_eq!(reopen(&disk.snapshot(), "all, again").1.report.missing, Vec::<String>::new());

    let mut without_list = folder.clone();
    without_list.lose("SEGMENTS");
    let (_store, found, disk) = reopen(&without_list, "the list");
    assert_eq!(found.differs(driver.model()), None);
    assert_eq!(
        (found.report.files_damaged(), found.report.incarnation),
        (0, 0),
        "a missing segment list must not count as damage"
    );
    assert!(disk.snapshot().names.contains_key("SEGMENTS"), "the segment list must be recreated");

    // A manifest from another store and a damaged manifest are both ignored.
    let mut foreign = folder.clone();
    let list = small_store(3).1.file("SEGMENTS").bytes();
    foreign.put("SEGMENTS", &list);
    let mut torn = folder.clone();
    let bits = torn.file("SEGMENTS").len() * 8;
    (0..bits).step_by(1_000).for_each(|bit| torn.file("SEGMENTS").flip(bit));
    for (context, folder) in [("another list", foreign), ("a damaged list", torn)] {
        let (_store, found, _) = reopen(&folder, context);
        assert_eq!((found.report.files_damaged(), found.differs(driver.model())), (0, None), "{context}");
    }
}

/// Encodes a segment description as a release using `format` would write it.
fn segment_description_row(salt: u64, format: u8) -> Vec<u8> {
    let mut body = vec![format];
    body.extend_from_slice(&salt.to_le_bytes());
    body.extend_from_slice(&[1, 1, 0, 0, 0, 0]);
    sealed(salt, 6, 1, &body)
}

fn sealed(salt: u64, kind: u8, sequence: u64, body: &[u8]) -> Vec<u8> {
    let mut row = vec![b'P', b'r', kind, 1, 0, 0, 0, 0];
    row.extend_from_slice(&sequence.to_le_bytes()[..6]);
    row.extend_from_slice(&(body.len() as u16).to_le_bytes());
    row.extend_from_slice(body);
    let crc = crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), &row[..4]);
    let crc = crc32c::crc32c_append(crc, &row[8..]);
    row[4..8].copy_from_slice(&crc.to_le_bytes());
    row
}

fn read_store_salt(folder: &Folder) -> u64 {
    let bytes = folder.clone().file("STORE").bytes();
    u64::from_le_bytes(bytes[16..24].try_into().expect("eight bytes"))
}

/// The row is corrupted before it is written, so the page checksum is valid and only the row checksum fails. The row is
/// counted once per startup, and the incarnation is incremented only once.
#[test]
fn corrupt_row_is_counted_once_then_cleaned_up() {
    const STREAM: redb::TableDefinition<'static, u64, &'static [u8]> = redb::TableDefinition::new("stream");
    let (driver, folder) = small_store(3);
    let disk = SimDisk::of(folder);
    let name = disk.snapshot().segments()[0].clone();
    let file = primer_storage::Disk::open(&disk, &name, false).expect("the segment file exists");
    let database = redb::Database::builder().create_with_backend(BoxedBackend(file)).expect("it opens");
    let transaction = database.begin_write().expect("a transaction");
    {
        let mut table = transaction.open_table(STREAM).expect("the table exists");
        let next = redb::ReadableTable::range(&table, 20..).expect("a read").next().expect("a row");
        let (key, mut row) = next.map(|(key, row)| (key.value(), row.value().to_vec())).expect("a read");
        *row.last_mut().expect("a byte") ^= 1;
        table.insert(key, &*row).expect("a row");
    }
    transaction.commit().expect("a commit");
    drop(database);
    let (store, found) = open(&disk, &small()).expect("it opens");
    let incarnation = found.report.incarnation;
    let lost = MESSAGES + 1 - found.messages.len() as u64;
    assert_eq!((found.report.damaged, incarnation), (1, 1));
    assert!((1..=MESSAGES_PER_BLOCK).contains(&lost), "{lost} messages lost");
    found.assert_only_submitted_messages(&driver, "a damaged row");
    let end = std::time::Instant::now() + std::time::Duration::from_secs(10);
    let is_cleaned = |disk: &SimDisk| !disk.snapshot().names.contains_key(&name);
    while !is_cleaned(&disk) {
        assert!(std::time::Instant::now() < end, "the damaged segment still exists: {:?}", store.stats());
        std::thread::yield_now();
    }
    drop(store);
    let (_store, again) = open(&disk, &small()).expect("it opens");
    assert_eq!((again.report.damaged, again.report.incarnation), (0, incarnation));
    assert_eq!(again.messages, found.messages);
}

#[test]
fn unsupported_format_is_rejected_without_modifying_files() {
    assert_format_rejected_untouched(4); // the last format that cannot be migrated
    assert_format_rejected_untouched(OfflineStore::FORMAT + 1);
}

fn assert_format_rejected_untouched(format: u8) {
    const STATE: redb::TableDefinition<'static, u32, &'static [u8]> = redb::TableDefinition::new("state");
    let (_, folder) = small_store(3);
    let salt = read_store_salt(&folder);
    let disk = SimDisk::of(folder);
    let name = disk.snapshot().segments()[0].clone();
    let file = primer_storage::Disk::open(&disk, &name, false).expect("the segment file exists");
    let database = redb::Database::builder().create_with_backend(BoxedBackend(file)).expect("it opens");
    let transaction = database.begin_write().expect("a transaction");
    transaction
        .open_table(STATE)
        .expect("the table exists")
        .insert(0, &*segment_description_row(salt, format))
        .expect("a row");
    transaction.commit().expect("a commit");
    drop(database);
    let mut foreign = disk.snapshot();
    foreign.put("0000000009.redb.new", b"unfinished in this format");
    let mut broken = foreign.clone();
    broken.file(&name).write(0, &[0; 64]);
    let mut identity = foreign.clone();
    let mut bytes = identity.file("STORE").bytes();
    bytes[8] = format;
    let crc = crc32c::crc32c(&bytes[..24]);
    bytes[24..28].copy_from_slice(&crc.to_le_bytes());
    identity.put("STORE", &bytes);
    let mut nameless = foreign.clone();
    nameless.lose("STORE");
    for mut folder in [nameless.clone(), identity.clone()] {
        let disk = SimDisk::of(folder.clone());
        assert!(open(&disk, &small()).is_err());
        assert!(disk.snapshot().file(&name).bytes() == folder.file(&name).bytes(), "the segment was modified");
    }
    for (folder, file) in [(foreign, name.as_str()), (broken, &name), (nameless, &name), (identity, "STORE")] {
        let disk = SimDisk::of(folder.clone());
        match open(&disk, &small()) {
            Err(OpenError::UnknownFormat { file: reported, found, reads: OfflineStore::FORMAT }) => {
                assert_eq!((&*reported, found), (file, format));
            }
            other => panic!("{file}: {other:?}"),
        }
        assert_eq!(disk.snapshot().names, folder.names, "files were renamed");
    }
}

#[derive(Debug)]
struct BoxedBackend(Box<dyn redb::StorageBackend>);

impl redb::StorageBackend for BoxedBackend {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.read(offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.set_len(len)
    }
    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.write(offset, data)
    }
}

/// A client publishes a payload that would parse as rows if it had the right salt. The forged rows drop a queue, add a
/// message to another queue, and claim a newer format. The file is then damaged so that salvage scans all of it.
#[test]
fn salvage_ignores_forged_rows_in_payload() {
    let disk = SimDisk::new();
    let (store, _) = open(&disk, &small()).expect("the store must open on an empty disk");
    let victim = store.new_queue();
    let own = store.new_queue();
    let mut draft = Draft::default();
    draft.change(StoreChange::Define { queue: victim, name: b"victim".as_slice().into() });
    draft.change(StoreChange::Define { queue: own, name: b"own".as_slice().into() });
    let message = |draft: &mut Draft, queue: QueueId, position: u64, content: &[u8]| {
        let ticket = std::sync::Arc::new(Ticket::new());
        ticket.add();
        let mut destinations = DraftDestinations::default();
        destinations.push(queue, position, b"note");
        draft.message(ticket, &destinations, None, &[content]);
    };
    for position in 0..20 {
        message(&mut draft, victim, position, b"precious and more than eight bytes");
    }
    let forged_salt = 4711;
    let mut payload = vec![0; 3];
    for salt in [0, forged_salt] {
        payload.extend(segment_description_row(salt, 255));
        payload.extend(segment_description_row(salt, 1));
        payload.extend(sealed(salt, 2, 1 << 40, &[2, victim.0 as u8]));
        payload.extend(sealed(salt, 1, (1 << 40) + 1, &[0, 1, victim.0 as u8, 99, 4, b'n', b'o', b't', b'e', b'!']));
    }
    let crc_without_salt = {
        let mut row = sealed(0, 2, 1 << 40, &[2, victim.0 as u8]);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&row[..4]), &row[8..]);
        row[4..8].copy_from_slice(&crc.to_le_bytes());
        row
    };
    payload.extend(crc_without_salt);
    // The first payload fits in one row. The second spans row and salvage window boundaries.
    message(&mut draft, own, 0, &payload);
    message(&mut draft, own, 1, &payload.repeat(2_000_000 / payload.len()));
    assert!(wait(&store, store.submit(draft)));
    store.close();
    let folder = disk.snapshot();
    let name = folder.segments()[0].clone();
    let mut cases: BTreeMap<&str, Folder> = BTreeMap::new();
    let mut header = folder.clone();
    header.file(&name).write(0, &[0xFF; 32]);
    let mut without_salt = header.clone();
    without_salt.lose("STORE");
    cases.insert("the header is damaged", header.clone());
    cases.insert("the salt is lost as well", without_salt);
    // Corrupt the enclosing rows so that salvage scans inside the payloads.
    let mut headless = header;
    let bytes = headless.file(&name).bytes();
    for at in 0..bytes.len() - 3 {
        if &bytes[at..at + 2] == b"Pr" && matches!(bytes[at + 2], 1 | 3 | 4) && bytes[at + 14..at + 16] > [0, 1][..] {
            headless.file(&name).write(at as u64 + 4, &[0; 4]);
        }
    }
    cases.insert("the rows around it are damaged", headless);
    for (context, folder) in cases {
        let disk = SimDisk::of(folder);
        let (_store, found) = open(&disk, &small()).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(found.report.set_aside.len(), 1, "{context}");
        assert!(found.state.queue(victim).is_some(), "{context}: the queue was dropped");
        assert!(!found.messages.contains_key(&(victim.0, 99)), "{context}: a forged message was recovered");
        if !context.contains("around") {
            assert_eq!(found.messages.len(), 22, "{context}");
        }
    }
}
