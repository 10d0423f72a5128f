//! Errors of segments. redb may panic on a damaged file; such a panic becomes an error too.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::limits::READ_ERRORS_MAX;

/// Format that this build writes, and the newest format that it reads.
pub(crate) const FORMAT: u8 = 6;

/// Error of an operation on a segment.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SegmentError {
    /// The file has reached its maximum length. The next segment takes over.
    #[error("segment is full")]
    Bound,
    /// The disk is full.
    #[error("disk is full")]
    DiskFull,
    /// Another version has written the segment.
    #[error("unsupported storage format {found} (expected {FORMAT})")]
    UnknownFormat { found: u8 },
    /// The new segment was created, but may be missing after a crash. The previous segment must not grow any more.
    #[error("new segment may not be durable: {0}")]
    Unsure(io::Error),
    /// A read, write or sync has failed. That says nothing about the content of the file.
    #[error("{0}")]
    Io(String),
    /// The file is damaged. A panic of redb counts as damage.
    #[error("{0}")]
    Failed(String),
}

impl SegmentError {
    /// Returns the error for a row that is damaged, or missing where it was written.
    pub(crate) fn damaged_row() -> Self {
        Self::Failed("corrupt row".to_owned())
    }
}

/// Signs of damage in a segment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Symptoms {
    /// True if the file has other bytes than were written.
    pub(crate) is_corrupt: bool,
    /// Number of times that the segment was reopened after an error of the disk.
    pub(crate) read_errors: u32,
}

impl Symptoms {
    /// Returns true if it would not help to reopen the segment once more.
    pub(crate) const fn need_repair(self) -> bool {
        self.is_corrupt || self.read_errors >= READ_ERRORS_MAX
    }
}

/// A redb error, converted to a [`SegmentError`].
pub(super) struct Failure(pub(super) SegmentError);

impl<E: Into<redb::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(match error.into() {
            redb::Error::Io(error) => of_io(&error),
            passing @ (redb::Error::PreviousIo | redb::Error::DatabaseAlreadyOpen) => {
                SegmentError::Io(passing.to_string())
            }
            redb::Error::Corrupted(detail) => SegmentError::Failed(format!("corrupt pages (redb: {detail})")),
            other => SegmentError::Failed(other.to_string()),
        })
    }
}

pub(crate) fn of_io(error: &io::Error) -> SegmentError {
    match error.kind() {
        io::ErrorKind::StorageFull if error.raw_os_error().is_none() => SegmentError::Bound,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => SegmentError::DiskFull,
        // A damaged header, or a page number beyond the end of the file.
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => SegmentError::Failed(error.to_string()),
        _ => SegmentError::Io(error.to_string()),
    }
}

pub(super) fn guarded<T>(work: impl FnOnce() -> Result<T, Failure>) -> Result<T, SegmentError> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|failure| failure.0),
        Err(panic) => {
            let says = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let says = says.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
            Err(SegmentError::Failed(format!("redb panicked: {says}")))
        }
    }
}
