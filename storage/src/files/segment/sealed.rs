//! Sealed segments: those that get no more rows. Their files open when they are read, and only a few stay open.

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
    Access, Opener,
    error::{SegmentError, guarded, of_io},
    name_of,
};
use crate::{
    format::record::Kind,
    limits::{OPEN_SEGMENTS_MAX, READ_CACHE_BYTES},
};

/// An open redb file.
#[derive(Debug)]
pub(super) struct Handle(Option<Database>);

/// Files of sealed segments that are open, from the one that was read longest ago.
#[derive(Debug, Default)]
pub(crate) struct OpenFiles(Mutex<VecDeque<Arc<Handle>>>);

/// Sequence numbers of a sealed segment, which spare most lookups the file.
#[derive(Debug, Clone)]
pub(crate) struct Bounds {
    /// Last sound row of the stream.
    pub(crate) last: Option<(u64, Kind)>,
    /// Rows that cleaning has moved here.
    pub(crate) kept: Range<u64>,
}

/// File of a sealed segment.
#[derive(Debug)]
pub(super) struct Sealed {
    opener: Opener,
    number: u64,
    pub(super) bounds: Bounds,
    link: Mutex<Link>,
    /// The first opening verifies the pages (docs/design/storage.md#corruption).
    is_unverified: AtomicBool,
}

#[derive(Debug)]
struct Link {
    handle: Weak<Handle>,
    pin: Option<Pin>,
}

/// Hold on a file whose name may be gone.
#[derive(Debug)]
enum Pin {
    File(Box<dyn StorageBackend>),
    Handle { _open: Arc<Handle> },
}

impl Handle {
    pub(super) fn new(database: Database) -> Arc<Self> {
        Arc::new(Self(Some(database)))
    }
}

impl Deref for Handle {
    type Target = Database;

    fn deref(&self) -> &Database {
        self.0.as_ref().expect("only the drop takes the database")
    }
}

/// Catches panics, because redb may also panic when it closes a damaged file.
impl Drop for Handle {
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
    /// Keeps a file open, and closes the one that was read longest ago if there are too many.
    fn touch(&self, handle: &Arc<Handle>) {
        let mut all = self.0.lock();
        all.retain(|other| !Arc::ptr_eq(other, handle));
        all.push_back(Arc::clone(handle));
        if all.len() > OPEN_SEGMENTS_MAX {
            all.pop_front();
        }
    }
}

impl Sealed {
    pub(super) fn new(opener: &Opener, number: u64, bounds: Bounds, is_unverified: bool) -> Self {
        let link = Link { handle: Weak::new(), pin: None };
        Self { opener: opener.clone(), number, bounds, link: Mutex::new(link), is_unverified: is_unverified.into() }
    }

    /// Returns the open file.
    pub(super) fn handle(&self) -> Result<Arc<Handle>, SegmentError> {
        let mut link = self.link.lock();
        let handle = match link.handle.upgrade() {
            Some(handle) => handle,
            None => self.open(&mut link)?,
        };
        self.opener.open_files.touch(&handle);
        Ok(handle)
    }

    fn open(&self, link: &mut Link) -> Result<Arc<Handle>, SegmentError> {
        let is_pinned = link.pin.is_some();
        let file = match link.pin.take() {
            Some(Pin::File(file)) => file,
            _ => self.file().map_err(|error| of_io(&error))?,
        };
        let access = Access { is_read_only: true, verifies: self.is_unverified() };
        let (handle, _) = self.opener.database(file, access, READ_CACHE_BYTES, 0)?;
        let pin = is_pinned.then(|| Pin::Handle { _open: Arc::clone(&handle) });
        *link = Link { handle: Arc::downgrade(&handle), pin };
        self.is_unverified.store(false, Relaxed);
        Ok(handle)
    }

    fn file(&self) -> io::Result<Box<dyn StorageBackend>> {
        self.opener.file_to_read(&name_of(self.number))
    }

    /// Keeps the file readable after its removal. Without success, a later read fails.
    pub(super) fn pin(&self) {
        let mut link = self.link.lock();
        let open = link.handle.upgrade().map(|handle| Pin::Handle { _open: handle });
        link.pin = open.or_else(|| self.file().ok().map(Pin::File));
    }

    pub(super) fn is_unverified(&self) -> bool {
        self.is_unverified.load(Relaxed)
    }

    /// Brings some bytes into the kernel's cache if the file is still to be verified. Returns false otherwise.
    pub(super) fn prefetch(&self, bytes: Range<u64>) -> bool {
        if bytes.is_empty() || !self.is_unverified() {
            return false;
        }
        let mut buffer = vec![0; (bytes.end - bytes.start) as usize];
        // The verification reports an error.
        let _ = self.file().and_then(|file| Ok(file.read(bytes.start, &mut buffer)?));
        true
    }
}

impl Drop for Sealed {
    fn drop(&mut self) {
        let own = self.link.get_mut().handle.as_ptr();
        self.opener.open_files.0.lock().retain(|handle| Arc::as_ptr(handle) != own);
    }
}
