//! The reasons a commit can fail.

use crate::files::segment::SegmentError;

/// The reason changes could not be made durable. They may be lost on restart.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DiskError {
    /// The file system has no free space.
    #[error("disk is full")]
    Full,
    /// The disk limit has been reached and no messages can be evicted.
    #[error("disk limit reached")]
    LimitReached,
    /// The changes do not fit in a single file. Raising the disk limit allows larger files.
    #[error("changes exceed the maximum commit size")]
    TooLarge,
    /// A read, write or sync failed, or a file is corrupt. Contains the operating system's error message.
    #[error("disk failure: {0}")]
    Failed(String),
    /// The store was closed before it received the changes.
    #[error("store is closed")]
    Closed,
}

impl DiskError {
    pub(crate) fn of(error: &SegmentError) -> Self {
        match error {
            SegmentError::DiskFull => Self::Full,
            SegmentError::Bound => Self::LimitReached,
            SegmentError::UnknownFormat { .. }
            | SegmentError::Unsure(_)
            | SegmentError::Io(_)
            | SegmentError::Failed(_) => Self::Failed(error.to_string()),
        }
    }
}
