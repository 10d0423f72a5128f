//! Reason why a commit has failed.

use crate::files::segment::SegmentError;

/// Reason why changes did not become durable. A restart can undo them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DiskError {
    /// The file system has no free space.
    #[error("the disk is full")]
    Full,
    /// The files have reached the disk limit, and no message may be evicted.
    #[error("the disk limit is used up")]
    LimitReached,
    /// The changes do not fit into one file. A higher disk limit allows longer files.
    #[error("the changes are too large for one commit")]
    TooLarge,
    /// A read, a write or a sync has failed, or a file is damaged. The text has the error of the operating system.
    #[error("the disk has failed: {0}")]
    Failed(String),
    /// The store was closed before it got the changes.
    #[error("the store is closed")]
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
