//! Errors of logs.

use primer_core::commit::Refused;

use crate::{definition::DefinitionError, message::MessageError};

/// Error of an operation on a log. Nothing has changed, unless the variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// A name or a definition is invalid.
    #[error(transparent)]
    Definition(#[from] DefinitionError),
    /// The message is invalid.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// The log does not exist.
    #[error("there is no log {0:?}")]
    Unknown(String),
    /// The group does not exist.
    #[error("there is no group {0:?} in this log")]
    UnknownGroup(String),
    /// The log exists with another definition.
    #[error("the log {0:?} exists with another definition: update it, or choose another name")]
    Exists(String),
    /// There are too many logs, or the log has too many groups.
    #[error("there is no room for more {0}: remove one")]
    TooMany(&'static str),
    /// Replicas, voters or the disk do not answer. The change may still be made.
    #[error(
        "the log is out of reach, because replicas, voters or the disk do not answer: check the nodes and try again"
    )]
    Blocked,
    /// The operation accepts a loss, and there is no need to.
    #[error("nothing is lost: {0}")]
    NotLost(&'static str),
    /// An offset is beyond the end of the log.
    #[error("the log ends at the offset {0}: give no higher one, and write a date as 2026-12-01")]
    BeyondEnd(u64),
    /// [`Start::Last`](super::Start::Last) was given where one offset is needed.
    #[error(
        "`last` stands for one record of each topic, and is no position in the log: give `latest`, an offset or a time"
    )]
    NoOffset,
    /// The last records of all topics do not fit into the memory for their index.
    #[error("the log has too many topics to find the last record of each: give a topic filter that matches fewer")]
    TooManyTopics,
    /// The record was not acknowledged.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// Retention or damage has removed records. The reader continues at `next`. A
    /// [provisional](super::Log::provisional) read up to an end also skips the records whose nodes have been silent for
    /// half a minute.
    #[error("{missing} records between the offsets {wanted} and {next} are gone")]
    Skipped {
        /// Offset of the reader.
        wanted: u64,
        /// Offset of the next record that exists.
        next: u64,
        /// Number of records between the two, as far as it is known.
        missing: u64,
    },
}
