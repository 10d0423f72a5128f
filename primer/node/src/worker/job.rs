//! A handler's argument and its error.

use std::{error::Error, fmt};

use serde::de::DeserializeOwned;

use crate::queue::{Delivery, Envelope};

/// A decoded message, as passed to a [`Worker`](crate::Worker)'s handler. The handler's result settles it.
#[derive(Debug, Clone)]
pub struct Job<T> {
    /// The value that was pushed.
    pub data: T,
    envelope: Envelope,
    attempt: u32,
    is_last_attempt: bool,
    is_redelivered: bool,
}

impl<T> Job<T> {
    pub(super) fn decode(delivery: &Delivery) -> Result<Self, JobError>
    where
        T: DeserializeOwned,
    {
        let data = delivery.json().map_err(|error| JobError::permanent(format!("invalid payload: {error}")))?;
        Ok(Self {
            data,
            envelope: delivery.envelope().clone(),
            attempt: delivery.attempt(),
            is_last_attempt: delivery.is_last_attempt(),
            is_redelivered: delivery.is_redelivered(),
        })
    }

    /// Returns the attempt number. It starts at 1 and increases each time the job fails.
    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns `true` if the job will not be retried if this attempt fails.
    #[must_use]
    pub const fn is_last_attempt(&self) -> bool {
        self.is_last_attempt
    }

    /// Returns `true` if the job is marked as redelivered, which can also be the case on its first
    /// [attempt](Self::attempt). A crash can lose the mark, so `false` does not prove that the job has never run.
    #[must_use]
    pub const fn is_redelivered(&self) -> bool {
        self.is_redelivered
    }

    /// Returns the underlying message, with its key, ID, headers and other metadata.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }
}

/// An error returned by a [`Worker`](crate::Worker)'s handler.
///
/// `?` converts any `Send + Sync` error, including a string or an `anyhow::Error`, into a failure that is retried. Use
/// [`permanent`](Self::permanent) if retrying cannot help. To allow that conversion, this type does not implement
/// [`Error`] itself.
///
/// ```
/// use primer::{Job, JobError};
///
/// async fn delete_upload(job: Job<String>) -> Result<(), JobError> {
///     let id: u64 = job.data.parse().map_err(JobError::permanent)?; // dead-lettered
///     std::fs::remove_file(format!("uploads/{id}"))?; // retried
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct JobError {
    error: Box<dyn Error + Send + Sync>,
    is_permanent: bool,
}

impl JobError {
    /// Creates an error that moves the job to the dead-letter queue without further attempts. The error and its sources
    /// become the dead letter's [`reject_reason`](Envelope::reject_reason).
    pub fn permanent(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { error: error.into(), is_permanent: true }
    }

    /// Returns `true` if the error was created with [`permanent`](Self::permanent).
    #[must_use]
    pub const fn is_permanent(&self) -> bool {
        self.is_permanent
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for JobError {
    fn from(error: E) -> Self {
        Self { error: error.into(), is_permanent: false }
    }
}

/// Shows the error followed by its sources, separated by colons.
impl fmt::Display for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.error)?;
        std::iter::successors(self.error.source(), |&cause| cause.source()).try_for_each(|cause| write!(f, ": {cause}"))
    }
}
