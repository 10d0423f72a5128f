//! Sealed segments, which receive no more rows. Their files are opened on demand, and only a few are kept open.

use std::{
    collections::VecDeque,
    io,
    ops::{Deref, Range},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use redb::{Database, StorageBackend};

use super::{
    OpenMode, SegmentOpener,
    error::{SegmentError, classify_io_error, guarded},
    name_of,
};
use crate::{
    format::record::RowKind,
    limits::{OPEN_SEGMENTS_MAX, READ_CACHE_BYTES},
};

/// An open redb file.
#[derive(Debug)]
pub(super) struct DatabaseHandle(Option<Database>);

/// The open files of sealed segments, least recently read first.
#[derive(Debug, Default)]
pub(crate) struct OpenFiles(Mutex<VecDeque<Arc<DatabaseHandle>>>);

/// A sealed segment's sequence number bounds, which let most lookups skip the file.
#[derive(Debug, Clone)]
pub(crate) struct SegmentBounds {
    /// The last intact row in the stream.
    pub(crate) last: Option<(u64, RowKind)>,
    /// Rows that cleaning has moved here.
    pub(crate) kept: Range<u64>,
}

/// A sealed segment's file.
#[derive(Debug)]
pub(super) struct SealedFile {
    opener: SegmentOpener,
    number: u64,
    pub(super) bounds: SegmentBounds,
    link: Mutex<FileLink>,
    /// True until the file is first opened, which verifies its pages (docs/design/storage.md#corruption).
    is_unverified: AtomicBool,
}

#[derive(Debug)]
struct FileLink {
    handle: Weak<DatabaseHandle>,
    pin: Option<Pin>,
}

/// Keeps a file accessible even if it is unlinked.
#[derive(Debug)]
enum Pin {
    File(Box<dyn StorageBackend>),
    Handle { _open: Arc<DatabaseHandle> },
}

impl DatabaseHandle {
    pub(super) fn new(database: Database) -> Arc<Self> {
        Arc::new(Self(Some(database)))
    }
}

impl Deref for DatabaseHandle {
    type Target = Database;

    fn deref(&self) -> &Database {
        self.0.as_ref().expect("the database is only taken on drop")
    }
}

/// Catches panics, because redb may also panic when closing a corrupt file.
impl Drop for DatabaseHandle {
    fn drop(&mut self) {
        let close = || {
            self.0 = None;
            Ok(())
        };
        if let Err(error) = guarded(close) {
            tracing::warn!(%error, "failed to close segment");
        }
    }
}

impl OpenFiles {
    /// Keeps a file open, closing the least recently read one if there are too many.
    fn touch(&self, handle: &Arc<DatabaseHandle>) {
        let mut all = self.0.lock();
        all.retain(|other| !Arc::ptr_eq(other, handle));
        all.push_back(Arc::clone(handle));
        if all.len() > OPEN_SEGMENTS_MAX {
            all.pop_front();
        }
    }
}

impl SealedFile {
    pub(super) fn new(opener: &SegmentOpener, number: u64, bounds: SegmentBounds, is_unverified: bool) -> Self {
        let link = FileLink { handle: Weak::new(), pin: None };
        Self { opener: opener.clone(), number, bounds, link: Mutex::new(link), is_unverified: is_unverified.into() }
    }

    /// Returns the file, opening it if necessary.
    pub(super) fn handle(&self) -> Result<Arc<DatabaseHandle>, SegmentError> {
        let mut link = self.link.lock();
        let handle = match link.handle.upgrade() {
            Some(handle) => handle,
            None => self.open(&mut link)?,
        };
        self.opener.open_files.touch(&handle);
        Ok(handle)
    }

    fn open(&self, link: &mut FileLink) -> Result<Arc<DatabaseHandle>, SegmentError> {
        let is_pinned = link.pin.is_some();
        let file = match link.pin.take() {
            Some(Pin::File(file)) => file,
            _ => self.file().map_err(|error| classify_io_error(&error))?,
        };
        let access = OpenMode { is_read_only: true, verifies: self.is_unverified() };
        let (handle, _) = self.opener.database(file, access, READ_CACHE_BYTES, 0)?;
        let pin = is_pinned.then(|| Pin::Handle { _open: Arc::clone(&handle) });
        *link = FileLink { handle: Arc::downgrade(&handle), pin };
        self.is_unverified.store(false, Relaxed);
        Ok(handle)
    }

    fn file(&self) -> io::Result<Box<dyn StorageBackend>> {
        self.opener.open_read_only_file(&name_of(self.number))
    }

    /// Keeps the file readable after it is removed. If this fails, a later read will fail.
    pub(super) fn pin(&self) {
        let mut link = self.link.lock();
        let open = link.handle.upgrade().map(|handle| Pin::Handle { _open: handle });
        link.pin = open.or_else(|| self.file().ok().map(Pin::File));
    }

    pub(super) fn is_unverified(&self) -> bool {
        self.is_unverified.load(Relaxed)
    }

    /// Reads a byte range into the page cache if the file has yet to be verified. Returns false otherwise.
    pub(super) fn prefetch(&self, bytes: Range<u64>) -> bool {
        if bytes.is_empty() || !self.is_unverified() {
            return false;
        }
        let mut buffer = vec![0; (bytes.end - bytes.start) as usize];
        // Verification will report any error.
        let _ = self.file().and_then(|file| Ok(file.read(bytes.start, &mut buffer)?));
        true
    }
}

impl Drop for SealedFile {
    fn drop(&mut self) {
        let own = self.link.get_mut().handle.as_ptr();
        self.opener.open_files.0.lock().retain(|handle| Arc::as_ptr(handle) != own);
    }
}
