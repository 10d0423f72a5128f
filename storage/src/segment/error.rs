//! Errors of segments. redb may panic on a damaged file; such a panic becomes an error too.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
};

/// Format that this build writes, and the newest format that it reads.
pub(crate) const FORMAT: u8 = 2;

/// Error of an operation on a segment.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SegmentError {
    /// The file has reached its maximum length. The next segment takes over.
    #[error("the segment is full")]
    Bound,
    /// The disk is full.
    #[error("the disk is full")]
    DiskFull,
    /// Another version has written the segment.
    #[error("the format is {found}, and this version of Primer reads only format {FORMAT}")]
    UnknownFormat { found: u8 },
    /// The new segment was created, but may be missing after a crash. The previous segment must not grow any more.
    #[error("a new segment may or may not be there: {0}")]
    Unsure(io::Error),
    /// A read, write or sync has failed. That says nothing about the content of the file.
    #[error("{0}")]
    Io(String),
    /// Any other failure: damage, panics.
    #[error("{0}")]
    Failed(String),
}

/// A redb error, converted to a [`SegmentError`].
pub(super) struct Failure(pub(super) SegmentError);

impl<E: Into<redb::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(match error.into() {
            redb::Error::Io(error) => of_io(&error),
            earlier @ redb::Error::PreviousIo => SegmentError::Io(earlier.to_string()),
            redb::Error::Corrupted(detail) => {
                SegmentError::Failed(format!("its pages are not as they were written (redb: {detail})"))
            }
            other => SegmentError::Failed(other.to_string()),
        })
    }
}

pub(crate) fn of_io(error: &io::Error) -> SegmentError {
    match error.kind() {
        io::ErrorKind::StorageFull if error.raw_os_error().is_none() => SegmentError::Bound,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => SegmentError::DiskFull,
        _ => SegmentError::Io(error.to_string()),
    }
}

pub(super) fn guarded<T>(work: impl FnOnce() -> Result<T, Failure>) -> Result<T, SegmentError> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|failure| failure.0),
        Err(panic) => {
            let says = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let says = says.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
            Err(SegmentError::Failed(format!("redb gave up: {says}")))
        }
    }
}
