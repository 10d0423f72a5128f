//! The disk interface: a directory of files that redb can write to. Tests replace it with a simulated disk.

pub(crate) mod view;

use std::{
    hash::{BuildHasher, RandomState},
    io,
};

use redb::StorageBackend;

use crate::limits::PAGE_BYTES;

/// A flat directory of files.
pub trait Disk: Send + Sync + std::fmt::Debug + 'static {
    /// Returns the names of all files, in any order.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be read.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens a file. If `create` is true and the file doesn't exist, creates an empty one.
    ///
    /// # Errors
    /// Returns an error if the file cannot be opened or created.
    fn open(&self, name: &str, create: bool) -> io::Result<Box<dyn StorageBackend>>;

    /// Opens an existing file on a read-only disk. Writes to the file stay in memory.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read, or if the disk does not support this.
    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        Err(io::Error::new(io::ErrorKind::Unsupported, format!("cannot open {name} in read-only mode")))
    }

    /// Renames a file. The new name is durable after the next [`sync`](Self::sync).
    ///
    /// # Errors
    /// Returns an error if the file cannot be renamed.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// Returns an error if the file cannot be removed.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes all file names durable.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be synced.
    fn sync(&self) -> io::Result<()>;

    /// Called once the store has opened. From then on, a view of a read-only directory rejects writes.
    fn started(&self) {}

    /// Returns an unguessable salt for a new store's checksums. A simulated disk derives it from its seed, so that a
    /// rerun writes the same bytes.
    fn new_salt(&self) -> u64 {
        // The hasher's keys come from the system's random source.
        RandomState::new().hash_one(0)
    }
}

/// Creates a durable file of `len` bytes, leaving nothing behind on failure. The content is random, because some file
/// systems don't allocate blocks for zeros, or compress repeated data.
pub(crate) fn create_prefilled_file(disk: &dyn Disk, name: &str, len: u64) -> io::Result<()> {
    let file = disk.open(name, true)?;
    let mut page = [0; PAGE_BYTES as usize];
    let mut word = 0x9E37_79B9_7F4A_7C15_u64;
    let mut fill = || {
        file.set_len(0)?;
        // Write one page at a time. After a larger write, the kernel would cache the file in larger units.
        for offset in (0..len).step_by(page.len()) {
            for bytes in page.as_chunks_mut().0 {
                word ^= word << 13;
                word ^= word >> 7;
                word ^= word << 17;
                *bytes = word.to_le_bytes();
            }
            file.write(offset, &page)?;
        }
        file.sync_data()
    };
    let filled = fill().and(file.close()).map_err(io::Error::from).and_then(|()| disk.sync());
    drop(file);
    if filled.is_err() {
        remove(disk, name);
    }
    filled
}

/// Removes a file that no data depends on.
pub(crate) fn remove(disk: &dyn Disk, name: &str) {
    if let Err(error) = disk.remove(name).and_then(|()| disk.sync()) {
        tracing::debug!(%error, file = name, "failed to remove file");
    }
}
