//! Turns configuration files, environment variables and command-line options into the options of the crates.
//!
//! [`schema`] declares the keys as fields of serde structs. [`load`] reads the layers, weakest first: defaults, file, environment,
//! command line. Each value records its origin, and all faults are reported together, each with its place. The crate
//! does no I/O: the caller provides the variables and a [`Machine`], which reads files and checks paths.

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
    effective::{Effective, Entry},
    layers::{Flags, ip_address, is_service_link},
    problem::{Faults, Origin, Problem},
    queues::QueueRule,
    settings::{Access, Difference, Log, RuleLimits, Settings, devices::Devices, disk_bytes, http::Http, load},
};

/// Kind of file that a path leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// Anything but a folder.
    File,
    /// A folder.
    Folder,
}

/// Access to the machine for which the configuration is loaded.
pub trait Machine {
    /// Returns the text of a file. The text may end after [`limits::FILE_BYTES_MAX`] + 1 bytes.
    ///
    /// # Errors
    /// The file cannot be read, or is not valid UTF-8.
    fn read(&self, file: &Path) -> io::Result<String>;

    /// Returns the files of a folder, in any order.
    ///
    /// # Errors
    /// The folder cannot be read.
    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>>;

    /// Returns the kind of file at a path; `None` if the path does not exist.
    fn look(&self, path: &Path) -> Option<FileKind>;

    /// Returns the size of the memory in bytes.
    fn memory_bytes(&self) -> u64;

    /// Returns the free bytes of the disk that holds a folder. The folder may not exist yet.
    fn free_bytes(&self, folder: &Path) -> Option<u64>;

    /// Returns the total size of the files in a folder in bytes; 0 if the folder does not exist.
    fn used_bytes(&self, folder: &Path) -> u64;

    /// Returns the part of these bytes that is in the files of logs.
    fn log_bytes(&self, folder: &Path) -> u64;
}

#[cfg(test)]
mod testing;
