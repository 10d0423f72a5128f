//! In-memory simulated disk: a flat directory of files plus a log of all operations. Tests can truncate the log at any
//! point to simulate a crash, and can inject failures.
//!
//! Crash model: all writes before a file's last successful sync are durable. Each later write may be complete, lost, or
//! torn at 512-byte boundaries. Directory changes become durable when the directory is synced; until then, any of them
//! may be lost.

#![expect(dead_code, unreachable_pub, reason = "each test binary uses only part of this module")]

pub mod drive;
pub mod file;

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    io,
    sync::Arc,
};

use parking_lot::{Condvar, Mutex};
pub use primer_random::Random;
use primer_storage::Disk;
use redb::{BackendError, StorageBackend};

use file::Pages;

/// Returns the seed from `PRIMER_SEED`, falling back to `usual`.
pub fn seed(usual: u64) -> u64 {
    std::env::var("PRIMER_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(usual)
}

/// A log entry: either a disk operation or a marker added by the test.
#[derive(Debug, Clone)]
pub enum Op {
    Write {
        file: usize,
        offset: u64,
        data: Arc<[u8]>,
    },
    SetLen {
        file: usize,
        len: u64,
    },
    Sync {
        file: usize,
    },
    Create {
        file: usize,
        name: String,
    },
    Rename {
        file: usize,
        from: String,
        to: String,
    },
    Remove {
        name: String,
    },
    SyncNames,
    /// A failed sync. The kernel treats the pages as clean and never writes them.
    SyncFailed {
        file: usize,
    },
    /// Number of submitted drafts.
    Submitted(usize),
    /// Number of drafts that were reported durable.
    Durable(usize),
}

/// Kind of operation that fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum What {
    Write,
    Sync,
    SetLen,
    Read,
    Names,
    Any,
}

/// A run of failing operations, counted from when the fault is injected.
#[derive(Debug, Clone, Copy)]
pub struct Fault {
    pub what: What,
    /// Number of successful operations before the first failure.
    pub after: u64,
    /// Number of failures.
    pub times: u64,
    pub error: Error,
}

/// Error returned by a failing operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Error {
    Eio,
    NoSpace,
}

impl Error {
    fn make(self) -> io::Error {
        io::Error::from_raw_os_error(match self {
            Self::Eio => 5,
            Self::NoSpace => 28,
        })
    }
}

#[derive(Debug, Default, Clone)]
pub struct Folder {
    pub files: Vec<Pages>,
    pub names: BTreeMap<String, usize>,
}

#[derive(Debug, Default)]
struct Inner {
    folder: Folder,
    log: Option<Vec<Op>>,
    /// Files at the start of the log.
    before_log: Folder,
    fault: Option<Fault>,
    failed: u64,
    /// If true, syncs report success but do nothing.
    lies: bool,
    /// Wakes syncs that are blocked while the disk is stalled.
    stall: Option<Arc<Condvar>>,
    /// Maximum number of pages across all files, or `None` for unlimited.
    capacity: Option<usize>,
    /// Handle count for each open file. A removed file keeps its pages until its last handle is dropped.
    handles: BTreeMap<usize, usize>,
    /// File and page number that stay unreadable until overwritten.
    bad_page: Option<(usize, u64)>,
    /// Salt for new stores, or `None` for a random one each time.
    salt: Option<u64>,
}

/// A simulated disk.
#[derive(Debug, Clone, Default)]
pub struct SimDisk(Arc<Mutex<Inner>>);

impl SimDisk {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn of(folder: Folder) -> Self {
        Self(Arc::new(Mutex::new(Inner { folder, ..Inner::default() })))
    }

    /// Limits the number of stored pages. As on most file systems, holes use no space, and a write that does not fit is
    /// partial.
    pub fn with_capacity(self, pages: usize) -> Self {
        self.0.lock().capacity = Some(pages);
        self
    }

    /// Limits the disk to `free` more pages than it currently uses. `None` removes the limit.
    pub fn set_free_pages(&self, free: Option<usize>) {
        let mut inner = self.0.lock();
        inner.capacity = free.map(|free| inner.used_pages() + free);
    }

    /// Starts logging operations.
    pub fn record(self) -> Self {
        let mut inner = self.0.lock();
        inner.log = Some(Vec::new());
        inner.before_log = inner.folder.clone();
        drop(inner);
        self
    }

    /// Simulates a power cut on a [recorded](Self::record) disk. Returns the resulting disk and the number of
    /// operations that were not yet durable. The seed decides which of those survive, as in [`CrashSimulator::cut`].
    pub fn after_power_cut(&self, seed: u64) -> (Self, usize) {
        let inner = self.0.lock();
        let mut crashes = CrashSimulator::of(inner.before_log.clone());
        inner.log.as_ref().expect("requires a disk with recording enabled").iter().for_each(|op| crashes.pass(op));
        (Self::of(crashes.cut(seed)).record(), crashes.open.len())
    }

    /// Truncates the log to its first `entries` entries, so that a power cut happens before the rest.
    pub fn truncate_log(&self, entries: usize) {
        self.0.lock().log.as_mut().expect("requires a disk with recording enabled").truncate(entries);
    }

    pub fn set_bad_page(&self, name: &str, page: u64) {
        let mut inner = self.0.lock();
        inner.bad_page = Some((inner.folder.names[name], page));
    }

    pub fn set_salt(&self, salt: u64) {
        self.0.lock().salt = Some(salt);
    }

    /// Returns the number of open handles to the named file.
    pub fn handles(&self, name: &str) -> usize {
        let inner = self.0.lock();
        inner.folder.names.get(name).and_then(|file| inner.handles.get(file)).copied().unwrap_or(0)
    }

    /// Blocks or unblocks file syncs.
    pub fn set_stalled(&self, is_stalled: bool) {
        let mut inner = self.0.lock();
        if let Some(ended) = std::mem::replace(&mut inner.stall, is_stalled.then(Arc::default)) {
            ended.notify_all();
        }
    }

    pub fn log(&self) -> Vec<Op> {
        self.0.lock().log.clone().unwrap_or_default()
    }

    pub fn say(&self, op: Op) {
        self.0.lock().note(|| op);
    }

    /// Returns the current files, as if the process had been killed.
    pub fn snapshot(&self) -> Folder {
        self.0.lock().folder.clone()
    }

    pub fn set_fault(&self, fault: Option<Fault>) {
        let mut inner = self.0.lock();
        inner.fault = fault;
        inner.failed = 0;
    }

    /// Returns the number of failed operations since the fault was set.
    pub fn failed(&self) -> u64 {
        self.0.lock().failed
    }

    pub fn set_lying_syncs(&self, lies: bool) {
        self.0.lock().lies = lies;
    }

    pub fn edit(&self, change: impl FnOnce(&mut Folder)) {
        change(&mut self.0.lock().folder);
    }
}

impl Folder {
    pub fn file(&mut self, name: &str) -> &mut Pages {
        let file = self.names[name];
        &mut self.files[file]
    }

    /// Returns every page that holds real data, excluding journal padding and the reserve.
    pub fn pages_with_data(&mut self) -> Vec<(String, u64)> {
        let mut pages = Vec::new();
        for name in self.names.keys().filter(|name| *name != "RESERVE").cloned().collect::<Vec<_>>() {
            let bytes = self.file(&name).bytes();
            let has_data = |page: &[u8]| match &*name {
                "JOURNAL" => page.starts_with(b"Pr"),
                _ => page.iter().any(|byte| *byte != 0),
            };
            let with_data = (0..).zip(bytes.chunks(4096)).filter(|(_, page)| has_data(page));
            pages.extend(with_data.map(|(page, _)| (name.clone(), page)));
        }
        pages
    }

    pub fn lose(&mut self, name: &str) {
        self.names.remove(name).expect("the file exists");
    }

    /// Returns the names of all segments, in ascending order.
    pub fn segments(&self) -> Vec<String> {
        self.names.keys().filter(|name| name.ends_with(".redb")).cloned().collect()
    }

    pub fn put(&mut self, name: &str, bytes: &[u8]) {
        let mut pages = Pages::default();
        pages.set_len(bytes.len() as u64);
        pages.write(0, bytes);
        self.files.push(pages);
        self.names.insert(name.to_owned(), self.files.len() - 1);
    }
}

impl Inner {
    fn note(&mut self, op: impl FnOnce() -> Op) {
        if let Some(log) = &mut self.log {
            log.push(op());
        }
    }

    /// Returns how many bytes of a write fit on the disk.
    fn bytes_that_fit(&self, file: usize, offset: u64, len: usize) -> usize {
        let Some(capacity) = self.capacity else { return len };
        self.folder.files[file].fitting(offset, len, capacity.saturating_sub(self.used_pages()))
    }

    fn touches_bad_page(&self, file: usize, offset: u64, len: usize) -> bool {
        let pages = offset / 4096..(offset + len as u64).div_ceil(4096);
        self.bad_page.is_some_and(|(bad_file, page)| bad_file == file && pages.contains(&page))
    }

    fn used_pages(&self) -> usize {
        let Folder { files, names } = &self.folder;
        let unnamed = self.handles.keys().filter(|open| !names.values().any(|named| named == *open));
        names.values().chain(unnamed).map(|file| files[*file].stored()).sum()
    }

    fn pass(&mut self, what: What) -> io::Result<()> {
        let Some(fault) = &mut self.fault else { return Ok(()) };
        if fault.what != what && !(fault.what == What::Any && what != What::Read) {
            return Ok(());
        }
        if fault.after > 0 {
            fault.after -= 1;
            return Ok(());
        }
        if fault.times == 0 {
            return Ok(());
        }
        fault.times -= 1;
        self.failed += 1;
        Err(fault.error.make())
    }
}

impl Disk for SimDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut inner = self.0.lock();
        inner.pass(What::Read)?;
        Ok(inner.folder.names.keys().cloned().collect())
    }

    fn open(&self, name: &str, create: bool) -> io::Result<Box<dyn StorageBackend>> {
        let mut inner = self.0.lock();
        let known = inner.folder.names.get(name).copied();
        let file = match known {
            Some(file) => {
                inner.pass(What::Read)?;
                file
            }
            None if create => {
                inner.pass(What::Names)?;
                inner.folder.files.push(Pages::default());
                let file = inner.folder.files.len() - 1;
                inner.folder.names.insert(name.to_owned(), file);
                inner.note(|| Op::Create { file, name: name.to_owned() });
                file
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        *inner.handles.entry(file).or_default() += 1;
        Ok(Box::new(SimFile { disk: self.clone(), file }))
    }

    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        self.0.lock().pass(What::Read)?;
        Self::of(self.snapshot()).open(name, false)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.pass(What::Names)?;
        let file = inner.folder.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        inner.folder.names.insert(to.to_owned(), file);
        inner.note(|| Op::Rename { file, from: from.to_owned(), to: to.to_owned() });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.pass(What::Names)?;
        inner.folder.names.remove(name).ok_or(io::ErrorKind::NotFound)?;
        inner.note(|| Op::Remove { name: name.to_owned() });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.pass(What::Names)?;
        if !inner.lies {
            inner.note(|| Op::SyncNames);
        }
        Ok(())
    }

    fn new_salt(&self) -> u64 {
        self.0.lock().salt.unwrap_or_else(|| RandomState::new().hash_one(0))
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    file: usize,
}

impl Drop for SimFile {
    fn drop(&mut self) {
        self.disk.0.lock().handles.retain(|file, handles| {
            *handles -= usize::from(*file == self.file);
            *handles > 0
        });
    }
}

impl StorageBackend for SimFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.disk.0.lock().folder.files[self.file].len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let mut inner = self.disk.0.lock();
        inner.pass(What::Read)?;
        if inner.touches_bad_page(self.file, offset, out.len()) {
            return Err(Error::Eio.make().into());
        }
        Ok(inner.folder.files[self.file].read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut inner = self.disk.0.lock();
        inner.pass(What::SetLen)?;
        inner.folder.files[self.file].set_len(len);
        let file = self.file;
        inner.note(|| Op::SetLen { file, len });
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut inner = self.disk.0.lock();
        while let Some(stall) = inner.stall.clone() {
            stall.wait(&mut inner);
        }
        let file = self.file;
        if let Err(error) = inner.pass(What::Sync) {
            inner.note(|| Op::SyncFailed { file });
            return Err(error.into());
        }
        if !inner.lies {
            inner.note(|| Op::Sync { file });
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut inner = self.disk.0.lock();
        inner.pass(What::Write)?;
        let file = self.file;
        if inner.touches_bad_page(file, offset, data.len()) {
            inner.bad_page = None;
        }
        let (data, rest) = data.split_at(inner.bytes_that_fit(file, offset, data.len()));
        inner.folder.files[file].write(offset, data);
        inner.note(|| Op::Write { file, offset, data: data.into() });
        if rest.is_empty() { Ok(()) } else { Err(Error::NoSpace.make().into()) }
    }
}

/// Replays a log to produce the files that a crash at any point would leave.
#[derive(Debug, Default)]
pub struct CrashSimulator {
    durable_folder: Folder,
    /// Operations that are not durable yet, in their original order.
    open: Vec<Op>,
    pub submitted: usize,
    pub durable: usize,
}

impl CrashSimulator {
    /// Starts with files that are already durable.
    pub fn of(durable_folder: Folder) -> Self {
        Self { durable_folder, ..Self::default() }
    }

    /// Replays one operation.
    pub fn pass(&mut self, op: &Op) {
        match op {
            Op::Sync { file: synced } => {
                let durable_folder = &mut self.durable_folder;
                self.open.retain(|op| {
                    let is_for_file = matches!(op, Op::Write { file, .. } | Op::SetLen { file, .. } if file == synced);
                    if is_for_file {
                        durable_folder.apply(op, None);
                    }
                    !is_for_file
                });
            }
            Op::SyncNames => {
                let durable_folder = &mut self.durable_folder;
                self.open.retain(|op| {
                    let is_data = matches!(op, Op::Write { .. } | Op::SetLen { .. });
                    if !is_data {
                        durable_folder.apply(op, None);
                    }
                    is_data
                });
            }
            Op::SyncFailed { file: failed } => {
                self.open.retain(|op| !matches!(op, Op::Write { file, .. } if file == failed));
            }
            Op::Submitted(drafts) => self.submitted = *drafts,
            Op::Durable(drafts) => self.durable = *drafts,
            _ => self.open.push(op.clone()),
        }
    }

    /// Returns the files left by a crash at this point. Seed 0 loses all non-durable operations, seed 1 keeps them all,
    /// and other seeds choose at random.
    pub fn cut(&self, seed: u64) -> Folder {
        let mut folder = self.durable_folder.clone();
        let mut random = Random::new(seed);
        // Some crashes lose few operations, others many.
        let lost_of_16 = match seed {
            0 => 16,
            1 => 0,
            _ => 1 + random.below(15),
        };
        for op in &self.open {
            let is_lost = random.below(16) < lost_of_16;
            match op {
                Op::Write { data, .. } if seed > 1 && data.len() > 512 && random.below(4) == 0 => {
                    folder.apply(op, Some(&mut random));
                }
                _ if is_lost => {}
                _ => folder.apply(op, None),
            }
        }
        folder
    }
}

impl Folder {
    /// Applies an operation. `torn` picks which sectors of a torn write reach the disk.
    fn apply(&mut self, op: &Op, torn: Option<&mut Random>) {
        match op {
            Op::Write { file, offset, data } => {
                let pages = self.of(*file);
                match torn {
                    None => pages.write(*offset, data),
                    Some(random) => {
                        for (index, sector) in data.chunks(512).enumerate() {
                            if random.below(2) == 0 {
                                pages.write(offset + index as u64 * 512, sector);
                            }
                        }
                    }
                }
            }
            Op::SetLen { file, len } => self.of(*file).set_len(*len),
            Op::Create { file, name } => {
                // Create the file if it doesn't exist.
                let _ = self.of(*file);
                self.names.insert(name.clone(), *file);
            }
            Op::Rename { file, from, to } => {
                // Create the file if it doesn't exist.
                let _ = self.of(*file);
                self.names.remove(from);
                self.names.insert(to.clone(), *file);
            }
            Op::Remove { name } => {
                self.names.remove(name);
            }
            Op::Sync { .. } | Op::SyncFailed { .. } | Op::SyncNames | Op::Submitted(_) | Op::Durable(_) => {}
        }
    }

    fn of(&mut self, file: usize) -> &mut Pages {
        if self.files.len() <= file {
            self.files.resize_with(file + 1, Pages::default);
        }
        &mut self.files[file]
    }
}
