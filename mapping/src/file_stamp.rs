//! Detects file changes from metadata.

use std::{fs::Metadata, time::SystemTime};

/// File metadata that changes when the file does. A replaced file has a different inode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ModificationStamp {
    modified: Option<SystemTime>,
    bytes: u64,
    inode: u64,
}

impl ModificationStamp {
    pub(crate) fn of(status: &Metadata) -> Self {
        Self { modified: status.modified().ok(), bytes: status.len(), inode: inode(status) }
    }
}

#[cfg(unix)]
fn inode(status: &Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::ino(status)
}

#[cfg(not(unix))]
fn inode(_: &Metadata) -> u64 {
    0
}
