//! State shared between a store image and the writer. See the `image` module for the rules. `S` is the segment type.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::AtomicU64},
    time::Instant,
};

use parking_lot::Mutex;
use redb::StorageBackend;

/// One image's files and progress.
#[derive(Debug)]
pub(crate) struct ImageHold<S> {
    pub(crate) held: Mutex<HeldFiles<S>>,
    pub(crate) total_bytes: AtomicU64,
    pub(crate) read_bytes: AtomicU64,
}

/// The files that an image keeps open, and its requests to the writer.
#[derive(Debug)]
pub(crate) struct HeldFiles<S> {
    /// Segments that the image has not finished reading.
    pub(crate) unread: BTreeSet<u64>,
    /// Unread segments that the store has removed.
    pub(crate) removed: BTreeMap<u64, Arc<S>>,
    pub(crate) log_files: BTreeMap<String, Arc<dyn StorageBackend>>,
    /// The writer stays paused for the image until this time.
    pub(crate) paused_until: Option<Instant>,
    /// Why the image can no longer be read.
    pub(crate) abandoned: Option<&'static str>,
}

impl<S> ImageHold<S> {
    /// Releases all files. The image fails with the first reason given.
    pub(crate) fn abandon(&self, why: &'static str) {
        let mut held = self.held.lock();
        let abandoned = held.abandoned.or(Some(why));
        let files = std::mem::replace(&mut *held, HeldFiles { abandoned, ..HeldFiles::nothing() });
        drop(held);
        drop(files);
    }
}

impl<S> HeldFiles<S> {
    pub(crate) const fn nothing() -> Self {
        Self {
            unread: BTreeSet::new(),
            removed: BTreeMap::new(),
            log_files: BTreeMap::new(),
            paused_until: None,
            abandoned: None,
        }
    }

    /// Fails if the image was abandoned.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.abandoned.map_or(Ok(()), |why| Err(io::Error::other(why)))
    }
}
