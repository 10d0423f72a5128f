//! State that the image of a store shares with the writer. The module `image` has the rules. `S` is a segment.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::AtomicU64},
    time::Instant,
};

use parking_lot::Mutex;
use redb::StorageBackend;

/// Files and progress of one image.
#[derive(Debug)]
pub(crate) struct ImageHold<S> {
    pub(crate) held: Mutex<Held<S>>,
    pub(crate) total_bytes: AtomicU64,
    pub(crate) read_bytes: AtomicU64,
}

/// Files that an image keeps open, and its demands on the writer.
#[derive(Debug)]
pub(crate) struct Held<S> {
    /// Segments that the image has not read to their end.
    pub(crate) unread: BTreeSet<u64>,
    /// Unread segments that the store has removed.
    pub(crate) removed: BTreeMap<u64, Arc<S>>,
    pub(crate) log_files: BTreeMap<String, Arc<dyn StorageBackend>>,
    /// Time until which the writer pauses for the image.
    pub(crate) paused_until: Option<Instant>,
    /// Reason why the image cannot be read any more.
    pub(crate) abandoned: Option<&'static str>,
}

impl<S> ImageHold<S> {
    /// Releases all files. The image fails with the first reason that it was given.
    pub(crate) fn abandon(&self, why: &'static str) {
        let mut held = self.held.lock();
        let abandoned = held.abandoned.or(Some(why));
        let files = std::mem::replace(&mut *held, Held { abandoned, ..Held::nothing() });
        drop(held);
        drop(files);
    }
}

impl<S> Held<S> {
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
