//! A view of a directory that keeps all changes in memory. Opening a store can then repair, rename and remove files
//! without touching the real ones.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::Disk;

const PAGE_BYTES: usize = 4096;

type DiskPage = Box<[u8; PAGE_BYTES]>;

/// A directory whose changes are all kept in memory.
#[derive(Debug)]
pub struct DiskView {
    inner: Arc<dyn Disk>,
    /// True once the view rejects all changes, even in memory, because redb would treat them as durable.
    is_sealed: Arc<AtomicBool>,
    /// True if the view should be sealed once startup completes.
    serves: bool,
    /// All files, by their name in the view.
    files: Mutex<BTreeMap<String, Arc<FileChanges>>>,
}

/// Changes to one file.
#[derive(Debug, Default)]
struct FileChanges {
    /// The real file's name, or `None` if the file only exists in the view.
    name: Option<String>,
    written: Mutex<WrittenFile>,
}

#[derive(Debug, Default)]
struct WrittenFile {
    /// The file's length, or `None` until it is opened.
    len: Option<u64>,
    /// How much of the real file is still valid. Truncation reduces this.
    real_len: u64,
    pages: HashMap<u64, DiskPage>,
}

impl DiskView {
    /// Creates a view of a directory in its current state.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be read.
    pub fn new(inner: Arc<dyn Disk>) -> io::Result<Self> {
        let names = inner.list()?;
        let sheet = |name: String| (name.clone(), Arc::new(FileChanges { name: Some(name), ..FileChanges::default() }));
        let files = Mutex::new(names.into_iter().map(sheet).collect());
        Ok(Self { files, inner, is_sealed: Arc::default(), serves: false })
    }

    /// Creates a view for a live store. All writes fail once the store is open.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be read.
    pub fn for_serving(inner: Arc<dyn Disk>) -> io::Result<Self> {
        Ok(Self { serves: true, ..Self::new(inner)? })
    }

    fn overlay(&self, sheet: Arc<FileChanges>) -> io::Result<Overlay> {
        let inner = sheet.name.as_ref().map(|name| self.inner.open(name, false)).transpose()?;
        Ok(Overlay { is_sealed: Arc::clone(&self.is_sealed), ..Overlay::new(inner, sheet)? })
    }
}

fn sealed() -> io::Error {
    io::Error::new(io::ErrorKind::ReadOnlyFilesystem, "store was opened on a read-only file system")
}

fn missing(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("file {name} not found"))
}

impl Disk for DiskView {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.files.lock().keys().cloned().collect())
    }

    fn open(&self, name: &str, create: bool) -> io::Result<Box<dyn StorageBackend>> {
        if self.is_sealed.load(Ordering::Relaxed) {
            return Err(sealed());
        }
        let mut files = self.files.lock();
        let sheet = match files.get(name) {
            Some(sheet) => Arc::clone(sheet),
            None if create => Arc::clone(files.entry(name.to_owned()).or_default()),
            None => return Err(missing(name)),
        };
        Ok(Box::new(self.overlay(sheet)?))
    }

    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        let sheet = self.files.lock().get(name).map(Arc::clone).ok_or_else(|| missing(name))?;
        Ok(Box::new(Overlay::alone(Box::new(self.overlay(sheet)?))?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files.lock();
        let sheet = files.remove(from).ok_or_else(|| missing(from))?;
        files.insert(to.to_owned(), sheet);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.lock().remove(name).map(drop).ok_or_else(|| missing(name))
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn started(&self) {
        self.is_sealed.store(self.serves, Ordering::Relaxed);
    }
}

/// A real file with in-memory changes layered on top.
#[derive(Debug)]
pub(crate) struct Overlay {
    inner: Option<Box<dyn StorageBackend>>,
    sheet: Arc<FileChanges>,
    is_sealed: Arc<AtomicBool>,
}

impl Overlay {
    /// Wraps a file in an overlay whose changes aren't shared with any other.
    pub(crate) fn alone(inner: Box<dyn StorageBackend>) -> io::Result<Self> {
        Self::new(Some(inner), Arc::default())
    }

    fn check(&self) -> io::Result<()> {
        if self.is_sealed.load(Ordering::Relaxed) { Err(sealed()) } else { Ok(()) }
    }

    fn new(inner: Option<Box<dyn StorageBackend>>, sheet: Arc<FileChanges>) -> io::Result<Self> {
        let mut written = sheet.written.lock();
        if written.len.is_none() {
            let len = inner.as_ref().map_or(Ok(0), |inner| inner.len())?;
            written.len = Some(len);
            written.real_len = len;
        }
        drop(written);
        Ok(Self { inner, sheet, is_sealed: Arc::default() })
    }

    /// Reads from the real file, and fills the rest with zeros.
    fn read_real(&self, real_len: u64, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let there = usize::try_from(real_len.saturating_sub(offset)).unwrap_or(usize::MAX).min(out.len());
        let (there, beyond) = out.split_at_mut(there);
        beyond.fill(0);
        match &self.inner {
            Some(inner) if !there.is_empty() => Ok(inner.read(offset, there)?),
            _ => Ok(()),
        }
    }
}

/// Returns the pages that a range touches: page number, offset in the page, and length.
fn pages(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, usize)> {
    let page_bytes = PAGE_BYTES as u64;
    let end = offset + len as u64;
    let first = offset / page_bytes;
    let last = end.div_ceil(page_bytes);
    (first..last).map(move |number| {
        let from = offset.max(number * page_bytes);
        let to = end.min((number + 1) * page_bytes);
        (number, (from - number * page_bytes) as usize, (to - from) as usize)
    })
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.sheet.written.lock().len.unwrap_or(0))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let written = self.sheet.written.lock();
        let len = written.len.unwrap_or(0);
        assert!(written.real_len <= len, "the real length must not exceed the view's length");
        if offset + out.len() as u64 > len {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        self.read_real(written.real_len, offset, out)?;
        let mut rest = out;
        for (number, from, len) in pages(offset, rest.len()) {
            let (part, after) = rest.split_at_mut(len);
            if let Some(page) = written.pages.get(&number) {
                part.copy_from_slice(&page[from..from + len]);
            }
            rest = after;
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.check()?;
        let mut written = self.sheet.written.lock();
        written.real_len = written.real_len.min(len);
        let cut_in = len / PAGE_BYTES as u64;
        written.pages.retain(|number, _| *number <= cut_in);
        if let Some(page) = written.pages.get_mut(&cut_in) {
            page[(len % PAGE_BYTES as u64) as usize..].fill(0);
        }
        written.len = Some(len);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.check()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check()?;
        let mut written = self.sheet.written.lock();
        let real_len = written.real_len;
        let mut rest = data;
        for (number, from, len) in pages(offset, data.len()) {
            let (part, after) = rest.split_at(len);
            let page = match written.pages.entry(number) {
                std::collections::hash_map::Entry::Occupied(entry) => entry.into_mut(),
                std::collections::hash_map::Entry::Vacant(entry) => {
                    let mut page = Box::new([0; PAGE_BYTES]);
                    if len < PAGE_BYTES {
                        self.read_real(real_len, number * PAGE_BYTES as u64, &mut page[..])?;
                    }
                    entry.insert(page)
                }
            };
            page[from..from + len].copy_from_slice(part);
            rest = after;
        }
        let end = offset + data.len() as u64;
        written.len = written.len.max(Some(end));
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.inner.as_ref().map_or(Ok(()), |inner| inner.close())
    }

    // The file is only read, so a shared lock is enough to keep writers out. A file opened read-only can't be locked
    // exclusively.

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.try_lock_shared_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.inner.as_ref().map_or(Ok(true), |inner| inner.try_lock_shared_range(start, end))
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.lock_shared_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.as_ref().map_or(Ok(()), |inner| inner.lock_shared_range(start, end))
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.as_ref().map_or(Ok(()), |inner| inner.unlock_range(start, end))
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.inner.as_ref().map_or(Ok(false), |inner| inner.query_lock_range(start, end))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use super::*;
    use redb::backends::InMemoryBackend;

    /// Compares random writes, truncations and reads against a plain vector.
    #[test]
    fn overlay_matches_model_without_modifying_file() {
        let inner = InMemoryBackend::new();
        let mut model: Vec<u8> = (0..20_000_u32).map(|n| n as u8).collect();
        inner.set_len(model.len() as u64).unwrap();
        inner.write(0, &model).unwrap();
        let before = model.clone();
        let inner = Arc::new(inner);
        let overlay = Overlay::new(Some(Box::new(Borrowed(Arc::clone(&inner)))), Arc::default()).unwrap();
        let mut random = primer_random::Random::new(7);
        for step in 0..2_000_u32 {
            let offset = random.below(model.len() as u64) as usize;
            if step % 50 == 0 {
                let len = 1 + random.below(30_000) as usize;
                overlay.set_len(len as u64).unwrap();
                model.resize(len, 0);
            } else if step % 2 == 0 {
                let len = (random.below(9_000) as usize).min(model.len() - offset);
                let data = vec![step as u8; len];
                overlay.write(offset as u64, &data).unwrap();
                model[offset..offset + len].copy_from_slice(&data);
            }
            let offset = random.below(model.len() as u64) as usize;
            let len = (random.below(9_000) as usize).min(model.len() - offset);
            let mut out = vec![1; len];
            overlay.read(offset as u64, &mut out).unwrap();
            assert_eq!(out, model[offset..offset + len], "step {step}");
        }
        let mut after = vec![0; before.len()];
        inner.read(0, &mut after).unwrap();
        assert!(after == before, "the file was written to");
        assert!(overlay.read(model.len() as u64, &mut [0]).is_err(), "a read past the end must fail");
    }

    #[derive(Debug)]
    struct Borrowed(Arc<InMemoryBackend>);

    impl StorageBackend for Borrowed {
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
}
