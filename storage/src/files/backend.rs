//! A storage backend that sits between redb and a file. Counts I/O and enforces the file's maximum length.

use std::{
    io,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use redb::{BackendError, StorageBackend};

use crate::stats::StoreCounters;

#[derive(Debug)]
pub(crate) struct CountingBackend {
    inner: Box<dyn StorageBackend>,
    stats: Arc<StoreCounters>,
    size: Arc<FileSize>,
}

/// A file's length and size limit, shared by all of its users.
#[derive(Debug, Default)]
pub(crate) struct FileSize {
    pub(crate) len: AtomicU64,
    pub(crate) bound: AtomicU64,
    /// True if the file was opened read-only. Writes then stay in memory.
    pub(crate) is_read_only: AtomicBool,
    /// True once a read-only file is open. Writes then fail, because redb would treat them as durable.
    pub(crate) is_frozen: AtomicBool,
}

impl CountingBackend {
    pub(crate) fn new(inner: Box<dyn StorageBackend>, stats: Arc<StoreCounters>, size: Arc<FileSize>) -> Self {
        size.len.store(inner.len().unwrap_or(0), Relaxed);
        Self { inner, stats, size }
    }

    /// Returns how much of `amount` actually reaches the disk.
    fn on_disk(&self, amount: u64) -> u64 {
        if self.size.is_read_only.load(Relaxed) { 0 } else { amount }
    }

    fn check(&self) -> io::Result<()> {
        if self.size.is_frozen.load(Relaxed) { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { Ok(()) }
    }
}

impl StorageBackend for CountingBackend {
    fn len(&self) -> Result<u64, BackendError> {
        self.inner.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        StoreCounters::add(&self.stats.read_bytes, out.len() as u64);
        self.inner.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.check()?;
        let bound = self.size.bound.load(Relaxed);
        if len > bound {
            let message = format!("segment size of {len} bytes exceeds the limit of {bound} bytes");
            return Err(io::Error::new(io::ErrorKind::StorageFull, message).into());
        }
        self.inner.set_len(len)?;
        self.size.len.store(len, Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.check()?;
        StoreCounters::add(&self.stats.syncs, self.on_disk(1));
        self.inner.sync_data().inspect_err(|_| StoreCounters::add(&self.stats.failed_syncs, 1))
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check()?;
        self.inner.write(offset, data)?;
        self.stats.count_written(self.on_disk(data.len() as u64));
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.inner.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.inner.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.inner.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.inner.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.inner.query_lock_range(start, end)
    }
}
