//! Moving messages between queues, in particular dead letters back to their original queues.
//!
//! A message is always in exactly one of the two queues, even after a crash, because its removal and insertion are
//! written together. If the target rejects the message, it goes to the back of the source queue. If the disk fails, the
//! message is back in its old position after a restart.

/// The result of [`Queue::move_to`](crate::Queue::move_to).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// jobs.push("a").await?;
/// let moved = jobs.move_to(Some(&node.queue("later")?), 100).await?;
/// assert_eq!((moved.moved, moved.refused), (1, 0));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Moved {
    /// Number of messages moved to the target queue.
    pub moved: usize,
    /// Number of messages refused by the target queue. They either keep their position or go to the back of the source
    /// queue.
    pub refused: usize,
    /// Number of messages that could not be read. They remain in the source queue.
    pub unreadable: usize,
    /// Number of dead letters whose consumer group no longer exists. They remain in the source queue.
    pub orphaned: usize,
}

/// Outcome of an attempt to move one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MoveOutcome {
    Moved,
    Refused,
    Orphaned,
    /// A consumer holds the message, or it has no destination.
    Skipped,
}
