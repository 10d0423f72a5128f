//! Dumps of a store: files with one JSON object a line, independent of store formats and machines, readable for
//! people and programs.
//!
//! [`dump`] writes the contents of a data directory, and [`restore`] creates a data directory from a dump, on which a
//! broker continues. [`survey`] describes a data directory, [`scan()`] the messages of a dump. All lock the data
//! directory, so none of them runs beside a broker on the same directory. [`dump`] and [`survey`] change no file there.
//! [`backup`] makes dumps inside of running brokers. [`CsvExport`] writes the records of a log as CSV.
//!
//! Payloads are streamed: memory holds one message, the state of the store, and the rows of its keyed tables.
#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod backup;
mod csv_export;
mod deadlines;
mod dump;
mod export;
mod format;
mod gzip;
mod import;
mod keyed;
mod lines;
mod logs;
mod merge;
mod mosquitto;
mod queue_export;
mod queue_lines;
mod restore;
mod scan;
mod site;
mod survey;
mod tables;
mod union;

use std::{io, path::PathBuf};

use primer::internal::storage::{FolderError, OpenError};
use primer_core::humanize::count_of;
use primer_diagnostic::Hint;

pub use self::{
    csv_export::CsvExport,
    dump::{Dumped, Redact, Secrets, dump, look_for, open},
    gzip::{Packed, unpack},
    mosquitto::{Converted, DatabaseError, convert_mosquitto},
    restore::{BackupReader, ExistingData, Restore, Restored, Source, Staged, restore},
    scan::{ScannedMessage, ScannedPlace, scan},
    site::{AUTHORITY_KEY, AUTHORITY_TABLE, Configuration, SavedFile},
    survey::{File, Oldest, Queue, Survey, Table, survey},
};

/// Amounts written or read so far, for a progress display.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Number of sessions.
    pub sessions: u64,
    /// Number of queues.
    pub queues: u64,
    /// Number of tables.
    pub tables: u64,
    /// Number of rows of keyed tables.
    pub rows: u64,
    /// Number of messages.
    pub messages: u64,
    /// Bytes of all lines before compression.
    pub bytes: u64,
}

/// Error of a dump or a restore. After a failed restore the data directory is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DumpError {
    /// A merge would have to unite two logs.
    #[error("cannot merge log {name:?} because it exists in both the backup and the data directory")]
    LogTwice {
        /// Name of the log.
        name: String,
    },
    /// The directory contains no store.
    #[error("no store found in {}", directory.display())]
    NoStore {
        /// The directory.
        directory: PathBuf,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The store in the data directory does not open.
    #[error("failed to open data directory {}", directory.display())]
    Open {
        /// The data directory.
        directory: PathBuf,
        /// Error of the store.
        source: OpenError,
    },
    /// A store that is open cannot be read to its end.
    #[error(transparent)]
    Store(OpenError),
    /// A backup of a cluster comes as a stream, or to a function that reads one dump.
    #[error("a cluster backup cannot be read as a stream")]
    OfCluster,
    /// The dump cannot be written.
    #[error("failed to write backup: {0}")]
    Write(io::Error),
    /// The dump cannot be read.
    #[error("failed to read backup after line {line}")]
    Read {
        /// Number of the last line that was read.
        line: u64,
        /// Error of the system.
        source: io::Error,
    },
    /// The file is not a dump.
    #[error("not a Primer backup: first line must be {{\"primer_dump\":{{...}}}}, got {says}")]
    NoDump {
        /// Description of the first line.
        says: String,
    },
    /// Another version of Primer has written the dump.
    #[error(
        "unsupported backup format {found} (this version supports formats {} and {})",
        format::FORMAT,
        format::FORMAT_OF_PARTS
    )]
    UnknownFormat {
        /// Format of the dump.
        found: u64,
    },
    /// A line is invalid.
    #[error("invalid backup at line {line}: {says}; expected {expected}")]
    Line {
        /// Number of the line, from 1.
        line: u64,
        /// Description of the error.
        says: String,
        /// Description of a valid value.
        expected: String,
    },
    /// The last line is missing.
    #[error("backup is truncated after line {line}: end marker is missing")]
    CutOff {
        /// Number of the last line in the file.
        line: u64,
    },
    /// The checksum of the lines is wrong.
    #[error("backup is corrupt: checksum is {found}, expected {says}")]
    Altered {
        /// Checksum of the lines in the file.
        found: String,
        /// Checksum in the last line.
        says: String,
    },
    /// The number of lines of a kind is wrong.
    #[error("backup is corrupt: number of {what} is {found}, expected {says}")]
    Count {
        /// Kind of the lines.
        what: &'static str,
        /// Number of lines in the file.
        found: u64,
        /// Number in the last line.
        says: u64,
    },
    /// The data directory is not empty.
    #[error(
        "data directory {} is not empty ({}, {}, {}, {}, {})",
        directory.display(),
        count_of(.sessions, "session"),
        count_of(.queues, "queue"),
        count_of(.tables, "table"),
        count_of(.rows, "device row"),
        count_of(.messages, "message")
    )]
    NotEmpty {
        /// The data directory.
        directory: PathBuf,
        /// Number of sessions in the directory.
        sessions: u64,
        /// Number of queues in the directory.
        queues: u64,
        /// Number of tables in the directory.
        tables: u64,
        /// Number of rows of keyed tables in the directory.
        rows: u64,
        /// Number of messages in the directory.
        messages: u64,
    },
    /// The existing store is damaged, and a restore would lose the damaged parts.
    #[error(
        "store in {} is corrupt, and restoring into it would discard the corrupt data",
        directory.display()
    )]
    Damaged {
        /// The data directory.
        directory: PathBuf,
    },
    /// The new store accepts no more data.
    #[error("failed to write to the new store: {says}")]
    Refused {
        /// Reason of the refusal.
        says: String,
    },
    /// The new store cannot be created, or cannot replace the old one.
    #[error("failed to create the new store in {}", directory.display())]
    Build {
        /// The data directory.
        directory: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
}

impl Hint for DumpError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::LogTwice { name } => {
                return Some(format!(
                    "delete the existing log with `primer log rm {name}`, or restore into another directory"
                ));
            }
            Self::NoStore { .. } => "specify the directory that was passed to `primer serve --data DIR`",
            Self::OfCluster => "save the backup to a file and pass that file to `primer restore`",
            Self::UnknownFormat { .. } => "restore the backup with the Primer version named in its first line",
            Self::CutOff { .. } | Self::Altered { .. } | Self::Count { .. } => {
                "copy the file again, or create a new backup"
            }
            Self::NotEmpty { .. } => {
                "choose another directory, or use `--merge` to add the backup to the existing data"
            }
            Self::Damaged { .. } => {
                "start the broker once to set the corrupt files aside, or restore into another directory"
            }
            Self::Refused { .. } => "raise `--disk-limit`, or free up disk space",
            Self::Folder(error) => return error.hint(),
            Self::Open { source: error, .. } | Self::Store(error) => return error.hint(),
            Self::Write(_) | Self::Read { .. } | Self::NoDump { .. } | Self::Line { .. } | Self::Build { .. } => {
                return None;
            }
        };
        Some(hint.to_owned())
    }
}
