//! Queues and groups for use by a program. [`primer_core::queue`] contains the state machine and defines the semantics.

mod at_leader;
pub(crate) mod browse;
pub(crate) mod cluster;
mod consumer;
mod dead_letter;
mod dead_letter_log;
mod deferred;
pub(crate) mod definitions;
mod effects;
mod envelope;
mod group;
mod idle;
mod inbox;
pub(crate) mod item;
mod keeping;
mod moving;
mod options;
mod publisher;
mod push;
pub(crate) mod queues;
mod reading;
pub(crate) mod record;
mod registry;
pub(crate) mod restore;
pub(crate) mod shared_queue;
pub(crate) mod timers;

use std::{sync::Arc, time::SystemTime};

pub use primer_core::queue::name::DEFAULT_GROUP;
use primer_core::{
    queue::{Counts, GroupFigures, GroupOptions},
    shares::PartyId,
};

use self::at_leader::AtLeader;
pub use self::{
    browse::{Browse, BrowseFrom, Page, Seen},
    consumer::{Consumer, Delivery, LeaseOver, Settled},
    deferred::Deferral,
    envelope::Envelope,
    group::Group,
    item::{DeadLetter, Sent},
    moving::Moved,
    options::ConsumeOptions,
    publisher::Publisher,
    push::{InTransit, Offered, Offering, PushError, QueueBackend, Receipt},
    registry::QueueError,
};
pub(crate) use self::{
    consumer::QueueLease,
    dead_letter::{PendingDeadLetters, REASON_BYTES_MAX, with_reason},
    effects::PushInDraft,
    item::PushOptions,
    push::{Pusher, Underway},
    registry::{Registry, check_definition},
    shared_queue::{QueueKey, SharedQueue},
    timers::{Timers, run},
};
use crate::{
    cluster::NodeId,
    definition::{Definition, DefinitionError},
    node::Node,
};

/// A message queue of a node. Cheap to clone; all clones refer to the same queue.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// let mut worker = jobs.consume(10)?;
/// jobs.push("print 7 pages").await?;
/// let job = worker.next().await.expect("the node runs");
/// assert_eq!(job.text(), Some("print 7 pages"));
/// job.ack()?;
/// # node.shutdown(std::time::Duration::from_secs(1)).await; Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Queue {
    node: Node,
    shared_queue: Arc<SharedQueue>,
}

/// State and figures of a queue.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// jobs.push("a").await?;
/// let info = jobs.info();
/// assert_eq!((info.messages, info.counts.pushed, info.groups.len()), (1, 1, 0));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct QueueInfo {
    /// Name of the queue.
    pub name: Arc<str>,
    /// Settings of the queue.
    pub definition: Arc<Definition>,
    /// Number of messages, including leased ones. A node that is no holder learns of changes within 0.1 seconds.
    pub messages: usize,
    /// Number of the messages that take room at this node.
    pub messages_here: usize,
    /// Bytes of the messages, including those that are only on the disk.
    pub bytes: u64,
    /// True while deliveries are paused.
    pub is_paused: bool,
    /// True if the messages survive the process.
    pub is_kept: bool,
    /// Counters of messages by outcome, since the process started.
    pub counts: Counts,
    /// True if this node has dropped messages of the queue for lack of room within the last minute.
    pub has_trimmed: bool,
    /// Publishing time of the oldest message; `None` if the queue is empty or this message is only on the disk.
    pub oldest: Option<SystemTime>,
    /// Groups of the queue.
    pub groups: Vec<GroupInfo>,
    /// Node of the cluster that dispatches the messages; `None` without a cluster, and for a local queue.
    pub leader: Option<NodeId>,
    /// True if this node holds all messages. Any other node of a cluster keeps only those that were published at it.
    pub is_holder: bool,
    /// Other holders, as far as they have all messages of this node.
    pub followers: Vec<NodeId>,
}

/// State and figures of a group.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// let worker = jobs.consume(1)?;
/// let group = jobs.group("default")?.info().expect("it is there");
/// assert_eq!((group.figures.consumers, group.figures.pending), (1, 0));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupInfo {
    /// Name of the group.
    pub name: String,
    /// Delivery mode and order of the group.
    pub options: GroupOptions,
    /// Figures on messages and consumers.
    pub figures: GroupFigures,
}

impl Queue {
    pub(crate) const fn new(node: Node, shared_queue: Arc<SharedQueue>) -> Self {
        Self { node, shared_queue }
    }

    /// Returns the name of the queue.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.shared_queue.name
    }

    /// Returns the settings of the queue.
    #[must_use]
    pub fn definition(&self) -> Arc<Definition> {
        self.shared_queue.definition()
    }

    /// Replaces the settings of the queue. Messages, groups and consumers stay as they are.
    ///
    /// # Errors
    /// Fails if the definition is invalid, the queue was deleted, or a replicated queue with messages would become
    /// local.
    pub fn redefine(&self, definition: Definition) -> Result<(), QueueError> {
        let state = self.shared_queue.state.lock();
        let has_copies = state.replicated.is_some() && state.messages() > 0;
        drop(state);
        if definition.local && has_copies {
            let why = DefinitionError {
                field: "local",
                why: "each node would deliver its copies: empty the queue first".to_owned(),
            };
            return Err(QueueError::Definition { name: self.name().to_owned(), why });
        }
        self.node.parts.queues.registry.redefine(&self.node.parts.queues, &self.shared_queue, definition)?;
        definitions::share(&self.node.parts.queues, self.name(), &self.definition());
        Ok(())
    }

    /// Returns the state and figures of the queue.
    #[must_use]
    pub fn info(&self) -> QueueInfo {
        let state = self.shared_queue.state.lock();
        let groups = state.machine.groups().map(|(group, name, options)| GroupInfo {
            name: name.to_owned(),
            options,
            figures: state.group_figures(name, state.machine.group_figures(group)),
        });
        QueueInfo {
            name: Arc::clone(&self.shared_queue.name),
            definition: Arc::clone(&state.definition),
            messages: state.messages(),
            messages_here: state.machine.len(),
            bytes: state.bytes(),
            is_paused: state.machine.is_paused(),
            is_kept: state.kept.is_some(),
            counts: *state.machine.counts(),
            has_trimmed: state
                .trimmed_at_ms
                .is_some_and(|at_ms| self.node.parts.services.clock.now_ms() < at_ms + 60_000),
            oldest: state.oldest(),
            groups: groups.collect(),
            leader: state.replicated.as_ref().and_then(|one| one.replica.summary().leader.holder()),
            is_holder: state.replicated.as_ref().is_none_or(|one| one.is_holder()),
            followers: state.replicated.iter().flat_map(|one| one.replica.in_step()).collect(),
        }
    }

    /// Returns the group with this name. A missing group is created with the options in the queue's definition, and
    /// receives all messages that are in the queue.
    ///
    /// # Errors
    /// Fails if the name is invalid or the queue has too many groups.
    pub fn group(&self, name: &str) -> Result<Group, QueueError> {
        Group::open(&self.node.parts.queues, &self.shared_queue, name, None, false, PartyId::NOBODY)
    }

    /// Returns the group with this name, like [`group`](Self::group), but creates a missing group with these options.
    /// With `from_now`, the new group receives only messages pushed from now on; if the queue has no other group, the
    /// messages already in the queue are removed. An existing group does not change.
    ///
    /// # Errors
    /// Fails if the name is invalid or the queue has too many groups.
    pub fn group_with(&self, name: &str, options: GroupOptions, from_now: bool) -> Result<Group, QueueError> {
        Group::open(&self.node.parts.queues, &self.shared_queue, name, Some(options), from_now, PartyId::NOBODY)
    }

    /// Adds a consumer to the default group, with at most `prefetch` messages at a time.
    ///
    /// # Errors
    /// Fails if the queue was deleted or has too many groups.
    pub fn consume(&self, prefetch: u32) -> Result<Consumer, QueueError> {
        self.group(DEFAULT_GROUP)?.consume(prefetch)
    }

    /// Pauses all deliveries until [`resume`](Self::resume), also across restarts. Pushes and acknowledgements
    /// continue.
    pub fn pause(&self) {
        self.set_paused(true);
    }

    /// Resumes deliveries.
    pub fn resume(&self) {
        self.set_paused(false);
    }

    fn set_paused(&self, is_paused: bool) {
        let queues = &self.node.parts.queues;
        self.shared_queue.with(queues, |state, _| {
            self.shared_queue.make_known(queues, state);
            state.set_paused(queues, is_paused);
        });
    }

    /// Removes all messages that no consumer holds and returns their number.
    ///
    /// # Errors
    /// Fails in a cluster if other nodes hold the messages, and do not answer.
    ///
    /// # Cancel safety
    /// If the future is dropped, the messages may still be removed.
    pub async fn purge(&self) -> Result<usize, QueueError> {
        match self.purge_at_leader().await {
            AtLeader::Answered(count) => Ok(count),
            AtLeader::Here => Ok(self.purge_here()),
            AtLeader::Unanswered => Err(QueueError::OutOfReach(self.name().to_owned())),
        }
    }

    /// Returns true if the queue has no message at any node that holds it. Unlike the count of [`info`](Self::info),
    /// this is false while the local node cannot know: just after its start, or while it is cut off from all holders.
    #[must_use]
    pub fn is_surely_empty(&self) -> bool {
        let state = self.shared_queue.state.lock();
        state.messages() == 0 && state.knows_all_messages(&self.node.parts.queues)
    }

    fn purge_here(&self) -> usize {
        self.shared_queue.with(&self.node.parts.queues, |state, _| {
            // The ends of purged messages must not be among the hidden ones, or the next leader would deliver them.
            if let Some(replicated) = &mut state.replicated {
                replicated.replica.reveal_ends();
            }
            state.machine.purge()
        })
    }

    /// Returns true once the queue has been defined or has received a message.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.shared_queue.is_known()
    }

    /// Returns true if the queue was deleted. A new queue with the same name is a different queue.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.shared_queue.state.lock().is_ended
    }

    /// Returns the node of the queue.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn pusher(&self) -> Pusher<'_> {
        Pusher { queues: &self.node.parts.queues, shared_queue: &self.shared_queue }
    }

    pub(crate) const fn shared_queue(&self) -> &Arc<SharedQueue> {
        &self.shared_queue
    }
}
