//! In-memory machine for tests.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use crate::{Faults, FileKind, Flags, Machine, Settings, load};

/// A machine that has only the files, directories and variables that a test adds.
#[derive(Debug, Default)]
pub(crate) struct FakeMachine {
    files: BTreeMap<PathBuf, String>,
    folders: BTreeSet<PathBuf>,
    variables: BTreeMap<String, String>,
    free: Option<u64>,
    used: u64,
    pub(crate) log_bytes: u64,
}

impl FakeMachine {
    pub(crate) fn file(mut self, name: &str, text: &str) -> Self {
        let path = PathBuf::from(name);
        self.folders.extend(path.parent().filter(|folder| !folder.as_os_str().is_empty()).map(Path::to_owned));
        self.files.insert(path, text.to_owned());
        self
    }

    /// Sets the free disk space, and the total file size reported for any directory, in bytes.
    pub(crate) const fn disk(mut self, free: u64, used: u64) -> Self {
        self.free = Some(free);
        self.used = used;
        self
    }

    pub(crate) fn folder(mut self, name: &str) -> Self {
        self.folders.insert(PathBuf::from(name));
        self
    }

    pub(crate) fn variable(mut self, name: &str, value: &str) -> Self {
        self.variables.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Loads the configuration, using `primer.toml` if it exists and `flags` doesn't specify another file.
    pub(crate) fn load(&self, flags: &Flags) -> Result<Settings, Faults> {
        let mut flags = flags.clone();
        let file = PathBuf::from("primer.toml");
        if flags.config.is_none() && self.files.contains_key(&file) {
            flags.config = Some(file);
        }
        let mut variables = self.variables.clone();
        variables.insert(crate::site::HOSTNAME.to_owned(), "gateway".to_owned());
        load(&flags, &variables, self)
    }
}

/// Returns the lines of printed problems, without their hints.
pub(crate) fn problem_lines(text: &str) -> Vec<&str> {
    text.lines().filter(|line| !line.starts_with("hint: ")).collect()
}

impl Machine for FakeMachine {
    fn read(&self, file: &Path) -> io::Result<String> {
        self.files.get(file).cloned().ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        if !self.folders.contains(folder) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(self.files.keys().filter(|file| file.parent() == Some(folder)).rev().cloned().collect())
    }

    fn file_kind(&self, path: &Path) -> Option<FileKind> {
        let is_file = self.files.contains_key(path);
        is_file.then_some(FileKind::File).or_else(|| self.folders.contains(path).then_some(FileKind::Folder))
    }

    fn memory_bytes(&self) -> u64 {
        8 << 30
    }

    fn free_bytes(&self, _folder: &Path) -> Option<u64> {
        Some(self.free.unwrap_or(1 << 30))
    }

    fn used_bytes(&self, _folder: &Path) -> u64 {
        self.used
    }

    fn log_bytes(&self, _folder: &Path) -> u64 {
        self.log_bytes
    }
}
