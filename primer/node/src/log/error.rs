//! Log errors.

use primer_core::commit::Refused;

use crate::{definition::DefinitionError, message::MessageError};

/// An error returned by a log operation. Nothing has changed unless the variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The name or definition is invalid.
    #[error(transparent)]
    Definition(#[from] DefinitionError),
    /// The new definition is valid, but could not take effect on the log in its current state.
    #[error("cannot change log: {why}")]
    Conflict {
        /// Which setting cannot change, and why.
        why: String,
        /// What to do instead.
        hint: Option<String>,
    },
    /// The message is invalid.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// The log does not exist.
    #[error("log {0:?} not found")]
    Unknown(String),
    /// The group does not exist.
    #[error("consumer group {0:?} not found")]
    UnknownGroup(String),
    /// The log already exists with a different definition.
    #[error("log {0:?} already exists with a different definition")]
    Exists(String),
    /// The maximum number of logs, or of groups in this log, has been reached.
    #[error("maximum number of {0} reached")]
    TooMany(&'static str),
    /// Replicas, voters or the disk are not responding. The change may still be applied.
    #[error("log is unavailable: replicas, voters or the disk are not responding")]
    Blocked,
    /// The operation would accept data loss, but is not needed to recover the log.
    #[error("forced recovery is not needed: {0}")]
    NotLost(&'static str),
    /// The offset is past the end of the log.
    #[error("offset is past the end of the log (next offset is {0})")]
    BeyondEnd(u64),
    /// [`Start::Last`](super::Start::Last) was passed where a single offset is required.
    #[error("`last` selects one record per topic and cannot be used as a position")]
    NoOffset,
    /// The log has too many topics to index the last record of each in memory.
    #[error("too many topics to look up the last record of each")]
    TooManyTopics,
    /// The record was not acknowledged.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// Records were removed by retention or lost to corruption. The reader resumes at `next`. A bounded
    /// [provisional](super::Log::provisional) read also skips records held by nodes that have not responded for 30
    /// seconds.
    #[error("{missing} records between offsets {wanted} and {next} are no longer available")]
    Skipped {
        /// The offset that the reader expected.
        wanted: u64,
        /// The offset of the next available record.
        next: u64,
        /// The number of records skipped, as far as is known.
        missing: u64,
    },
}

impl primer_diagnostic::Hint for LogError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Exists(_) => "update the existing log, or choose another name",
            Self::TooMany(what) => return Some(format!("remove {what} that are no longer needed")),
            Self::Blocked => "check the nodes with `primer cluster status`, then try again",
            Self::BeyondEnd(_) => "use a lower offset; if you meant a date, write it as 2026-12-01",
            Self::NoOffset => "use `latest`, an offset or a timestamp",
            Self::TooManyTopics => "use a narrower topic filter",
            Self::Conflict { hint, .. } => return hint.clone(),
            Self::Refused(refused) => return refused.hint(),
            Self::Definition(_)
            | Self::Message(_)
            | Self::Unknown(_)
            | Self::UnknownGroup(_)
            | Self::NotLost(_)
            | Self::Skipped { .. } => return None,
        };
        Some(hint.to_owned())
    }
}
