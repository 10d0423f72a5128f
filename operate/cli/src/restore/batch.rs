//! Undo log for the files and directories that a restore creates.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, chown},
    path::{Path, PathBuf},
};

use anyhow::Context;

use crate::{
    atomic_write::{rename, with_suffix_appended, write_temp_file},
    report,
};

/// A set of new files and directories that is rolled back when dropped, unless it has been [committed](Self::commit).
pub(super) struct FileTransaction {
    group: Option<u32>,
    changes: Vec<FileChange>,
}

enum FileChange {
    CreatedDirectory(PathBuf),
    CreatedFile(PathBuf),
    Renamed { from: PathBuf, to: PathBuf },
}

impl FileTransaction {
    /// Starts a batch. If `group_of` is given, new files and directories are assigned that path's group.
    pub(super) fn new(group_of: Option<&Path>) -> io::Result<Self> {
        let group = group_of.map(fs::metadata).transpose()?.map(|metadata| metadata.gid());
        Ok(Self { group, changes: Vec::new() })
    }

    /// Creates a directory and any missing parents.
    pub(super) fn create_directory(&mut self, path: &Path) -> anyhow::Result<()> {
        self.create_directory_with_mode(path, if self.group.is_some() { 0o750 } else { 0o755 })
    }

    /// Like [`create_directory`](Self::create_directory), but only the owner can access the directory itself.
    pub(super) fn create_private_directory(&mut self, path: &Path) -> anyhow::Result<()> {
        self.create_directory_with_mode(path, 0o700)
    }

    /// Writes a file. An existing file with different content is renamed to an unused name, such as NAME.old.
    pub(super) fn write(&mut self, path: &Path, bytes: &[u8], mode: u32) -> anyhow::Result<()> {
        if fs::read(path).is_ok_and(|existing| existing == bytes) {
            return Ok(());
        }
        path.parent().map_or(Ok(()), |parent| self.create_directory(parent))?;
        let failed = || format!("failed to write {}", path.display());
        let new = write_temp_file(path, bytes, mode, self.group).with_context(failed)?;
        self.changes.push(FileChange::CreatedFile(new.clone()));
        if path.symlink_metadata().is_ok() {
            let mut old = with_suffix_appended(path, ".old");
            while old.symlink_metadata().is_ok() {
                old = with_suffix_appended(&old, ".old");
            }
            fs::rename(path, &old).with_context(failed)?;
            self.changes.push(FileChange::Renamed { from: path.to_owned(), to: old });
        }
        self.changes.push(FileChange::CreatedFile(path.to_owned()));
        rename(&new, path).with_context(failed)
    }

    /// Keeps the changes. Returns the new names of the files that were replaced.
    pub(super) fn commit(mut self) -> Vec<PathBuf> {
        let new_name = |change| match change {
            FileChange::Renamed { to, .. } => Some(to),
            FileChange::CreatedDirectory(_) | FileChange::CreatedFile(_) => None,
        };
        self.changes.drain(..).filter_map(new_name).collect()
    }

    fn create_directory_with_mode(&mut self, path: &Path, mode: u32) -> anyhow::Result<()> {
        if path.is_dir() {
            return Ok(());
        }
        path.parent().map_or(Ok(()), |parent| self.create_directory(parent))?;
        let failed = || format!("failed to create {}", path.display());
        DirBuilder::new().mode(mode).create(path).with_context(failed)?;
        self.changes.push(FileChange::CreatedDirectory(path.to_owned()));
        chown(path, None, self.group).with_context(failed)
    }
}

impl Drop for FileTransaction {
    fn drop(&mut self) {
        for change in self.changes.iter().rev() {
            let (path, undone) = match change {
                FileChange::CreatedDirectory(path) => (path, fs::remove_dir_all(path)),
                FileChange::CreatedFile(path) => (path, fs::remove_file(path)),
                FileChange::Renamed { from, to } => (from, fs::rename(to, from)),
            };
            if let Some(error) = undone.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                report::warning(format!("failed to roll back {}: {error}", path.display()));
            }
        }
    }
}
