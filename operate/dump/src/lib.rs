//! Store dumps: files with one JSON object per line that are independent of store format and machine, and readable by
//! both people and programs.
//!
//! [`dump`] writes out the contents of a data directory, and [`restore`] turns a dump into a data directory that a
//! broker can resume from. [`survey`] summarizes a data directory, and [`scan()`] reads the messages in a dump.
//! Operations on a data directory lock it, so they cannot run while a broker is using it. [`dump`] and [`survey`] do
//! not modify any of its files. [`backup`] creates dumps inside running brokers. [`CsvExport`] writes log records as
//! CSV.
//!
//! Payloads are streamed: only one message, the store's state and the rows of its keyed tables are held in memory.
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

use primer::error::{FolderError, OpenError};
use primer_core::humanize::count_of;
use primer_diagnostic::Hint;

pub use self::{
    csv_export::CsvExport,
    dump::{DumpSummary, Redact, Secrets, check_store_exists, dump, open},
    gzip::{MaybeCompressed, unpack},
    mosquitto::{ConvertedDatabase, DatabaseError, convert_mosquitto},
    restore::{BackupReader, DumpSource, ExistingData, RestoreOptions, RestoreSummary, StagedRestore, restore},
    scan::{ScannedMessage, ScannedPlace, scan},
    site::{AUTHORITY_KEY, AUTHORITY_TABLE, Configuration, SavedFile},
    survey::{OldestMessage, QueueSurvey, SegmentSurvey, StoreSurvey, TableSurvey, survey},
};

/// Totals written or read so far, for progress reporting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DumpProgress {
    /// Number of sessions.
    pub sessions: u64,
    /// Number of queues.
    pub queues: u64,
    /// Number of tables.
    pub tables: u64,
    /// Number of rows in keyed tables.
    pub rows: u64,
    /// Number of messages.
    pub messages: u64,
    /// Total size of all lines in bytes, before compression.
    pub bytes: u64,
}

/// An error from a dump or restore. A failed restore leaves the data directory unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DumpError {
    /// A merge would need to combine two logs with the same name.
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
    /// The store in the data directory failed to open.
    #[error("failed to open data directory {}", directory.display())]
    Open {
        /// The data directory.
        directory: PathBuf,
        /// The underlying store error.
        source: OpenError,
    },
    /// The store was opened but could not be read completely.
    #[error(transparent)]
    Store(OpenError),
    /// A cluster backup was passed as a stream, or to a function that reads a single dump.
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
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file is not a dump.
    #[error("not a Primer backup: first line must be {{\"primer_dump\":{{...}}}}, got {found}")]
    NoDump {
        /// Description of the first line.
        found: String,
    },
    /// The dump was written by an incompatible version of Primer.
    #[error(
        "unsupported backup format {found} (this version supports formats {} and {})",
        format::FORMAT,
        format::PART_FORMAT
    )]
    UnknownFormat {
        /// The dump's format number.
        found: u64,
    },
    /// A line is invalid.
    #[error("invalid backup at line {line}: {reason}; expected {expected}")]
    Line {
        /// Line number, starting at 1.
        line: u64,
        /// Description of the error.
        reason: String,
        /// Description of a valid value.
        expected: String,
    },
    /// The end marker is missing.
    #[error("backup is truncated after line {line}: end marker is missing")]
    CutOff {
        /// Number of the last line in the file.
        line: u64,
    },
    /// The checksum does not match.
    #[error("backup is corrupt: checksum is {found}, expected {expected}")]
    Altered {
        /// Checksum computed from the file's lines.
        found: String,
        /// Checksum recorded in the end marker.
        expected: String,
    },
    /// A line count does not match the end marker.
    #[error("backup is corrupt: number of {what} is {found}, expected {expected}")]
    Count {
        /// The type of line that was counted.
        what: &'static str,
        /// Number of such lines in the file.
        found: u64,
        /// Count recorded in the end marker.
        expected: u64,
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
        /// Number of keyed table rows in the directory.
        rows: u64,
        /// Number of messages in the directory.
        messages: u64,
    },
    /// The existing store is corrupt, and a restore would discard the corrupt data.
    #[error(
        "store in {} is corrupt, and restoring into it would discard the corrupt data",
        directory.display()
    )]
    Damaged {
        /// The data directory.
        directory: PathBuf,
    },
    /// The new store rejected a write.
    #[error("failed to write to the new store: {reason}")]
    Refused {
        /// Why the write was rejected.
        reason: String,
    },
    /// The new store cannot be created, or cannot replace the old one.
    #[error("failed to create the new store in {}", directory.display())]
    Build {
        /// The data directory.
        directory: PathBuf,
        /// The underlying I/O error.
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
