//! Queues and their groups, consumers and replicas. [`primer_core::queue`] contains the state machine and defines the
//! semantics. The application-facing [`Queue`](crate::Queue) holds its node, so it lives in `node::queue_handle`.

pub(crate) mod browse;
mod consumer;
mod dead_letter;
mod dead_letter_log;
pub(crate) mod deferred;
pub(crate) mod definitions;
pub(crate) mod disk_limit;
pub(crate) mod effects;
mod envelope;
pub(crate) mod group;
mod inbox;
mod load;
pub(crate) mod moving;
pub(crate) mod options;
pub(crate) mod push;
pub(crate) mod queues;
pub(crate) mod record;
pub(crate) mod registry;
pub(crate) mod replication;
pub(crate) mod request_reply;
pub(crate) mod restore;
pub(crate) mod shared_queue;
pub(crate) mod state;
pub(crate) mod timers;

use primer_core::queue::{GroupOptions, GroupStats};

pub use self::{
    browse::{Browse, BrowseFrom, Page, Seen},
    consumer::{Consumer, Delivery, LeaseOver, Settled},
    deferred::Deferral,
    envelope::Envelope,
    group::Group,
    moving::Moved,
    options::ConsumeOptions,
    push::{OfferOptions, OfferOutcome, PushError, Receipt, TransitOptions},
    registry::QueueError,
};
pub(crate) use self::{
    consumer::QueueLease,
    dead_letter::{PendingDeadLetters, REASON_BYTES_MAX, with_reason},
    effects::{CommitDecision, PushInDraft},
    push::{PendingPush, Pusher},
    registry::{QueueRegistry, check_definition},
    shared_queue::{QueueKey, SharedQueue},
    timers::{QueueTimers, run},
};
pub use crate::message::item::DeadLetter;
pub use primer_core::queue::name::DEFAULT_GROUP;

/// The status and statistics of a consumer group.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// let worker = jobs.consume(1)?;
/// let group = jobs.group("default")?.info().expect("group exists");
/// assert_eq!((group.stats.consumers, group.stats.pending), (1, 0));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupInfo {
    /// Name of the group.
    pub name: String,
    /// Delivery mode and order of the group.
    pub options: GroupOptions,
    /// Message and consumer counts.
    pub stats: GroupStats,
}
