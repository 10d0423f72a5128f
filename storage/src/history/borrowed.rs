//! A store's disk, as borrowed by log histories.

use std::{
    io,
    sync::{Arc, Weak},
};

use redb::StorageBackend;

use crate::disk::Disk;

/// A disk that only works while its store is open, and doesn't keep the directory locked afterward.
#[derive(Debug)]
pub struct BorrowedDisk(pub Weak<dyn Disk>);

impl BorrowedDisk {
    fn disk(&self) -> io::Result<Arc<dyn Disk>> {
        self.0.upgrade().ok_or_else(|| io::Error::other("store is closed"))
    }
}

impl Disk for BorrowedDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.disk()?.list()
    }

    fn open(&self, name: &str, create: bool) -> io::Result<Box<dyn StorageBackend>> {
        self.disk()?.open(name, create)
    }

    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        self.disk()?.open_to_read(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk()?.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk()?.remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.disk()?.sync()
    }
}
