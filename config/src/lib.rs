//! Converts configuration files, environment variables and command-line options into each crate's options.
//!
//! [`schema`] declares the keys as fields of serde structs. [`load`] reads the layers, lowest priority first: defaults,
//! file, environment, command line. Each value records its origin, and all errors are reported together, each with its
//! location. The crate does no I/O: the caller provides the variables and a [`Machine`], which reads files and checks
//! paths.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod address;
pub mod bridges;
mod definitions;
mod effective;
pub mod explain;
mod layers;
pub mod limits;
mod logs;
pub mod mosquitto;
mod problem;
mod queues;
#[cfg(test)]
mod sample_tests;
pub mod schema;
mod settings;
pub mod site;
mod suggestion;
mod values;

use std::{
    io,
    path::{Path, PathBuf},
};

pub use self::{
    effective::{EffectiveConfig, EffectiveEntry},
    layers::{Flags, ip_address, is_service_link},
    problem::{Faults, Problem, ValueOrigin},
    queues::QueueRule,
    settings::{
        AccessSettings, LoggingSettings, RuleLimits, SettingChange, Settings, devices::DeviceSettings, disk_bytes,
        http::HttpSettings, load,
    },
};

/// The kind of file at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// Anything other than a directory.
    File,
    /// A directory.
    Folder,
}

/// Access to the machine that the configuration is loaded for.
pub trait Machine {
    /// Returns a file's contents. They may be truncated after [`limits::FILE_BYTES_MAX`] + 1 bytes.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is not valid UTF-8.
    fn read(&self, file: &Path) -> io::Result<String>;

    /// Returns the files in a directory, in any order.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>>;

    /// Returns the kind of file at a path, or `None` if it doesn't exist.
    fn file_kind(&self, path: &Path) -> Option<FileKind>;

    /// Returns the machine's total memory in bytes.
    fn memory_bytes(&self) -> u64;

    /// Returns the free space in bytes on the disk that holds a directory. The directory need not exist yet.
    fn free_bytes(&self, folder: &Path) -> Option<u64>;

    /// Returns the total size in bytes of the files in a directory, or 0 if it doesn't exist.
    fn used_bytes(&self, folder: &Path) -> u64;

    /// Returns how many of those bytes are in log files.
    fn log_bytes(&self, folder: &Path) -> u64;
}

#[cfg(test)]
mod testing;
