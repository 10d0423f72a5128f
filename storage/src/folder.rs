//! Interface to the disk: a folder of files that redb can write. Tests replace it with a simulated disk.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    hash::{BuildHasher, RandomState},
    io,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use redb::{StorageBackend, backends::FileBackend};

use crate::{
    limits::PAGE_BYTES,
    offline::{Overlay, View},
    segment,
};

/// A flat folder of files.
pub trait Disk: Send + Sync + std::fmt::Debug + 'static {
    /// Returns the names of all files, in any order.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be read.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens a file. Creates an empty file if `create` is true and the name is free.
    ///
    /// # Errors
    /// Returns an error if the file cannot be opened or created.
    fn open(&self, name: &str, create: bool) -> io::Result<Box<dyn StorageBackend>>;

    /// Opens an existing file on a read-only disk. Writes to the file stay in memory.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read, or if the disk does not support this.
    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        Err(io::Error::new(io::ErrorKind::Unsupported, format!("{name} cannot be opened to read alone")))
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
    /// Returns an error if the folder cannot be synced.
    fn sync(&self) -> io::Result<()>;

    /// Called when the store has opened. From then on, the view of a read-only folder refuses writes.
    fn started(&self) {}

    /// Returns the salt for the checksums of a new store: a number that nobody can guess. A simulated disk returns a
    /// number from its seed, so that a run writes the same bytes again.
    fn new_salt(&self) -> u64 {
        // The hasher's keys come from the system's random source.
        RandomState::new().hash_one(0)
    }
}

/// Creates a durable file of `len` bytes, or leaves none. The content is random, because some file systems store no
/// blocks for zeros or compress repeated data.
pub(crate) fn make_filled(disk: &dyn Disk, name: &str, len: u64) -> io::Result<()> {
    let file = disk.open(name, true)?;
    let mut page = [0; PAGE_BYTES as usize];
    let mut word = 0x9E37_79B9_7F4A_7C15_u64;
    let mut fill = || {
        file.set_len(0)?;
        // One page at a time: after a larger write, the kernel would cache the file in larger units.
        for offset in (0..len).step_by(page.len()) {
            for bytes in page.chunks_exact_mut(8) {
                word ^= word << 13;
                word ^= word >> 7;
                word ^= word << 17;
                bytes.copy_from_slice(&word.to_le_bytes());
            }
            file.write(offset, &page)?;
        }
        file.sync_data()
    };
    let filled = fill().and(file.close()).and_then(|()| disk.sync());
    drop(file);
    if filled.is_err() {
        remove(disk, name);
    }
    filled
}

/// Removes a file on which no data depends.
pub(crate) fn remove(disk: &dyn Disk, name: &str) {
    if let Err(error) = disk.remove(name).and_then(|()| disk.sync()) {
        tracing::debug!(%error, name, "a file cannot be removed");
    }
}

/// A folder of the file system, used by one process at a time.
pub struct Folder {
    path: PathBuf,
    /// Lock file, locked while the folder is in use. `None` if the file is missing and cannot be created.
    _lock: Option<File>,
    /// True if the file system is read-only, or if the process has no write permission.
    is_read_only: bool,
}

/// Reason why a folder cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FolderError {
    /// The folder or its lock file cannot be created or opened.
    #[error("cannot use the data directory {}", path.display())]
    Unusable {
        /// Path of the folder.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// Another process uses the folder.
    #[error("the data directory {} is in use by another process: stop it, or choose another directory", path.display())]
    InUse {
        /// Path of the folder.
        path: PathBuf,
    },
}

impl Folder {
    /// Takes a folder into use. Creates the folder if it is missing.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be used.
    pub fn take(path: &Path) -> Result<Self, FolderError> {
        let unusable = |source| FolderError::Unusable { path: path.to_owned(), source };
        make(path).map_err(unusable)?;
        let lock_path = path.join("LOCK");
        let lock = open(writable().create(true).truncate(false), &lock_path).map_err(unusable)?;
        hold(&lock, path)?;
        crate::offline::finish(path).map_err(unusable)?;
        Ok(Self { path: path.to_owned(), _lock: Some(lock), is_read_only: false })
    }

    /// Takes a folder into use, even on a read-only file system, such as a worn memory card. An existing store can then
    /// be read, and every write fails.
    ///
    /// # Errors
    /// Returns an error if the folder cannot be used.
    pub fn take_as_it_is(path: &Path) -> Result<Arc<dyn Disk>, FolderError> {
        match Self::take(path) {
            Err(FolderError::Unusable { source, .. })
                if source.kind() == io::ErrorKind::ReadOnlyFilesystem && has_store(path) =>
            {
                let folder = Self::take_to_read(path)?;
                let unusable = |source| FolderError::Unusable { path: path.to_owned(), source };
                let view = View::to_serve(Arc::new(folder)).map_err(unusable)?;
                let directory = path.display();
                tracing::error!(
                    %directory,
                    "the data directory is read-only: what is in it is delivered, and nothing new is stored. Replace \
                     the disk, or make it writable, and start again"
                );
                Ok(Arc::new(view))
            }
            taken => Ok(Arc::new(taken?)),
        }
    }

    /// Takes a folder into use for inspection. Also accepts read-only file systems and folders of other users.
    ///
    /// # Errors
    /// Returns an error if another process uses the folder, or if the folder cannot be read.
    pub fn take_to_read(path: &Path) -> Result<Self, FolderError> {
        match Self::take(path) {
            Err(FolderError::Unusable { source, .. }) if may_be_read(&source) && path.is_dir() => {}
            taken => return taken,
        }
        let lock = match open(&readable(), &path.join("LOCK")) {
            Ok(lock) => {
                hold(&lock, path)?;
                Some(lock)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(FolderError::Unusable { path: path.to_owned(), source }),
        };
        Ok(Self { path: path.to_owned(), _lock: lock, is_read_only: true })
    }
}

fn has_store(path: &Path) -> bool {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let mut names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.any(|name| segment::number_of(&name).is_some())
}

/// Locks the folder against other processes.
fn hold(lock: &File, path: &Path) -> Result<(), FolderError> {
    lock.try_lock().map_err(|error| match error {
        fs::TryLockError::WouldBlock => FolderError::InUse { path: path.to_owned() },
        fs::TryLockError::Error(source) => FolderError::Unusable { path: path.to_owned(), source },
    })
}

/// Returns true if the folder can probably be read, because the error concerns write access only.
fn may_be_read(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied)
}

/// Creates a folder that only its owner can access, because it contains messages.
fn make(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !path.is_dir() => Err(error),
        _ => Ok(()),
    }
}

/// Returns the options for opening a file to write. Only the owner can access a new file.
fn writable() -> OpenOptions {
    let mut options = readable();
    options.read(false).write(true).mode(0o600);
    options
}

/// Returns the options for opening a file to read. Symbolic links are refused: a link in the folder could make the
/// process read or overwrite its own files elsewhere. The folder itself may be a link.
fn readable() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed());
    options
}

/// Opens a file in the folder.
fn open(options: &OpenOptions, path: &Path) -> io::Result<File> {
    options.open(path).map_err(|error| match error.raw_os_error() {
        Some(code) if code == rustix::io::Errno::LOOP.raw_os_error() => {
            let path = path.display();
            io::Error::other(format!("{path} is a link, and files of the store are none: put the file itself there"))
        }
        _ => error,
    })
}

impl std::fmt::Debug for Folder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Folder").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Disk for Folder {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if entry.file_type()?.is_file()
                && let Ok(name) = entry.file_name().into_string()
            {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn open(&self, name: &str, create: bool) -> io::Result<Box<dyn StorageBackend>> {
        let path = self.path.join(name);
        let file = if self.is_read_only {
            open(&readable(), &path)?
        } else {
            open(writable().read(true).create(create).truncate(false), &path)?
        };
        let backend = FileBackend::new(file).map_err(io::Error::other)?;
        Ok(Box::new(backend))
    }

    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        let file = FileBackend::new(open(&readable(), &self.path.join(name))?).map_err(io::Error::other)?;
        Ok(Box::new(Overlay::alone(Box::new(file))?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}
