//! Segment errors. redb may panic on a corrupt file, and such panics are converted to errors too.

use std::{
    io,
    ops::RangeInclusive,
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::limits::READ_ERRORS_MAX;

/// The format that this build writes, which is also the newest that it can read.
pub(crate) const FORMAT: u8 = 6;

/// The formats that this build can open. Stored data must open in every later build, so the start never changes.
pub(crate) const FORMATS: RangeInclusive<u8> = 5..=FORMAT;

/// An error from a segment operation.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SegmentError {
    /// The file has reached its maximum length. The next segment takes over.
    #[error("segment is full")]
    Bound,
    /// The disk is full.
    #[error("disk is full")]
    DiskFull,
    /// The segment was written by another version.
    #[error("unsupported storage format {found} (expected {} to {FORMAT})", FORMATS.start())]
    UnknownFormat { found: u8 },
    /// The new segment was created, but may be missing after a crash. The previous segment must not grow any further.
    #[error("new segment may not be durable: {0}")]
    Unsure(io::Error),
    /// A read, write or sync failed. This says nothing about the file's contents.
    #[error("{0}")]
    Io(String),
    /// The file is corrupt. A panic in redb also counts as corruption.
    #[error("{0}")]
    Failed(String),
}

impl SegmentError {
    /// Returns the error for a row that is corrupt, or missing from where it was written.
    pub(crate) fn damaged_row() -> Self {
        Self::Failed("corrupt row".to_owned())
    }
}

/// Signs of corruption in a segment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CorruptionSigns {
    /// True if the file's contents differ from what was written.
    pub(crate) is_corrupt: bool,
    /// Number of times the segment was reopened after a disk error.
    pub(crate) read_errors: u32,
}

impl CorruptionSigns {
    /// Returns true if reopening the segment again would not help.
    pub(crate) const fn needs_salvage(self) -> bool {
        self.is_corrupt || self.read_errors >= READ_ERRORS_MAX
    }
}

/// A redb error, converted to a [`SegmentError`].
pub(super) struct RedbFailure(pub(super) SegmentError);

impl<E: Into<redb::Error>> From<E> for RedbFailure {
    fn from(error: E) -> Self {
        Self(match error.into() {
            redb::Error::Io(error) => classify_io_error(&error),
            passing @ (redb::Error::PreviousIo | redb::Error::DatabaseAlreadyOpen) => {
                SegmentError::Io(passing.to_string())
            }
            redb::Error::Corrupted(detail) => SegmentError::Failed(format!("corrupt pages (redb: {detail})")),
            other => SegmentError::Failed(other.to_string()),
        })
    }
}

pub(crate) fn classify_io_error(error: &io::Error) -> SegmentError {
    match error.kind() {
        io::ErrorKind::StorageFull if error.raw_os_error().is_none() => SegmentError::Bound,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => SegmentError::DiskFull,
        // A corrupt header, or a page number beyond the end of the file.
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => SegmentError::Failed(error.to_string()),
        _ => SegmentError::Io(error.to_string()),
    }
}

pub(super) fn guarded<T>(work: impl FnOnce() -> Result<T, RedbFailure>) -> Result<T, SegmentError> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|failure| failure.0),
        Err(panic) => {
            let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let message = message.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
            Err(SegmentError::Failed(format!("redb panicked: {message}")))
        }
    }
}
