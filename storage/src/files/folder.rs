//! The real disk, backed by a file system directory.

#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use redb::{StorageBackend, backends::FileBackend};

use super::segment;
use crate::disk::{
    Disk,
    view::{DiskView, Overlay},
};

/// A file system directory, used by one process at a time.
pub struct Folder {
    path: PathBuf,
    /// The lock file, held while the directory is in use. `None` if the file is missing and cannot be created.
    _lock: Option<File>,
    /// True if the file system is read-only, or if the process has no write permission.
    is_read_only: bool,
}

/// The reason a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FolderError {
    /// The directory or its lock file could not be created or opened.
    #[error("failed to access data directory {}", path.display())]
    Unusable {
        /// The path of the directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The directory is in use by another process.
    #[error("data directory {} is in use by another process", path.display())]
    InUse {
        /// The path of the directory.
        path: PathBuf,
    },
}

impl primer_diagnostic::Hint for FolderError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Unusable { .. } => None,
            Self::InUse { .. } => Some("stop the other process, or use a different data directory".to_owned()),
        }
    }
}

impl Folder {
    /// Opens and locks a directory, creating it if necessary.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be used.
    pub fn take(path: &Path) -> Result<Self, FolderError> {
        let unusable = |source| FolderError::Unusable { path: path.to_owned(), source };
        make(path).map_err(unusable)?;
        let lock_path = path.join("LOCK");
        let lock = open(writable().create(true).truncate(false), &lock_path).map_err(unusable)?;
        hold(&lock, path)?;
        super::replacement::finish(path).map_err(unusable)?;
        Ok(Self { path: path.to_owned(), _lock: Some(lock), is_read_only: false })
    }

    /// Opens and locks a directory, even on a read-only file system such as a worn-out memory card. In that case an
    /// existing store can be read, but every write fails.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be used.
    pub fn take_or_read_only(path: &Path) -> Result<Arc<dyn Disk>, FolderError> {
        match Self::take(path) {
            Err(FolderError::Unusable { source, .. })
                if source.kind() == io::ErrorKind::ReadOnlyFilesystem && has_store(path) =>
            {
                let folder = Self::take_for_reading(path)?;
                let unusable = |source| FolderError::Unusable { path: path.to_owned(), source };
                let view = DiskView::for_serving(Arc::new(folder)).map_err(unusable)?;
                tracing::error!(
                    path = %path.display(),
                    hint = "replace the disk or make it writable, then restart",
                    "data directory is read-only; delivering stored messages but not storing new ones"
                );
                Ok(Arc::new(view))
            }
            taken => Ok(Arc::new(taken?)),
        }
    }

    /// Opens and locks a directory for inspection. Also accepts read-only file systems and directories owned by other
    /// users.
    ///
    /// # Errors
    /// Returns an error if the directory is in use by another process or cannot be read.
    pub fn take_for_reading(path: &Path) -> Result<Self, FolderError> {
        match Self::take(path) {
            Err(FolderError::Unusable { source, .. }) if is_write_access_error(&source) && path.is_dir() => {}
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

/// Locks the directory against other processes.
fn hold(lock: &File, path: &Path) -> Result<(), FolderError> {
    lock.try_lock().map_err(|error| match error {
        fs::TryLockError::WouldBlock => FolderError::InUse { path: path.to_owned() },
        fs::TryLockError::Error(source) => FolderError::Unusable { path: path.to_owned(), source },
    })
}

/// Returns true if the error only concerns write access, so the directory can probably still be read.
fn is_write_access_error(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied)
}

/// Creates a directory that only its owner can access, because it contains messages. On Windows, the directory and its
/// files inherit the parent's permissions instead.
fn make(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    let builder = &mut DirBuilder::new();
    #[cfg(unix)]
    builder.mode(0o700);
    match builder.create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !path.is_dir() => Err(error),
        _ => Ok(()),
    }
}

/// Returns the options for opening a file for writing. New files are only accessible to their owner.
fn writable() -> OpenOptions {
    let mut options = readable();
    options.read(false).write(true);
    #[cfg(unix)]
    options.mode(0o600);
    options
}

/// Returns the options for opening a file for reading. On Unix, symbolic links are rejected, because a link could trick
/// the process into reading or overwriting its own files elsewhere. The directory itself may be a link.
fn readable() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true);
    #[cfg(unix)]
    options.custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed());
    options
}

/// Opens a file in the directory.
fn open(options: &OpenOptions, path: &Path) -> io::Result<File> {
    options.open(path).map_err(|error| match error.raw_os_error() {
        #[cfg(unix)]
        Some(code) if code == rustix::io::Errno::LOOP.raw_os_error() => {
            let path = path.display();
            io::Error::other(format!("{path} must be a regular file, not a symbolic link"))
        }
        _ => error,
    })
}

/// Makes the creation, renaming and removal of a directory's files durable.
///
/// On macOS, `fsync` does not flush the drive's cache. Rust's `sync_all` and `sync_data` use `F_FULLFSYNC` there, which
/// does, so the store must never call `fsync` directly.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.read(true);
    // Windows opens a directory only with FILE_FLAG_BACKUP_SEMANTICS, and flushes it only with write access.
    #[cfg(windows)]
    std::os::windows::fs::OpenOptionsExt::custom_flags(options.write(true), 0x0200_0000);
    options.open(path)?.sync_all()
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
        Ok(Box::new(FileBackend::new(file)))
    }

    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        let file = FileBackend::new(open(&readable(), &self.path.join(name))?);
        Ok(Box::new(Overlay::alone(Box::new(file))?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        sync_directory(&self.path)
    }
}
