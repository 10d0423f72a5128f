//! The [`Node`] that an application embeds.
//!
//! The modules in this directory import each other, because a node creates handles such as [`Queue`] and
//! [`Transaction`], and each handle holds its node.

pub(crate) mod backend;
pub(crate) mod cluster_host;
pub(crate) mod members;
pub(crate) mod parts;
pub(crate) mod publish;
pub(crate) mod queue_handle;
pub(crate) mod restore;
pub(crate) mod transaction;

use std::{sync::Arc, time::Duration};

use primer_core::queue::{Mode, name};

use self::{
    backend::Backend,
    members::ClusterMembers,
    parts::NodeParts,
    publish::{PublishConfirmations, PublishError, publish_now},
    queue_handle::{Queue, QueueInfo},
    transaction::Transaction,
};
use crate::{
    cluster::{Cluster, Peer},
    definition::Definition,
    drops::Drops,
    log::{
        Log, LogDefinition, LogError, LogInfo,
        host::{HasLogs, LogHost},
    },
    message::Message,
    queue::{PushError, QueueError, check_definition, definitions},
    store::DiskError,
    subscription::{FilterError, Subscription},
    table::{
        Table,
        broadcast::{Broadcast, BroadcastHandler},
    },
};

/// Polling interval during a handover.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(20);

/// A handle to a message queue node, which owns queues, consumer groups and topics. Cheap to clone; all clones refer to
/// the same node.
///
/// There is no global state, so a process can run several nodes. Each node runs on the tokio runtime that started it.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use primer::{Definition, Message, Node};
/// let node = Node::builder().queue("jobs", Definition::default()).start().await?;
/// node.publish(Message::new("21.5").topic("house/kitchen/temperature")).await?;
/// node.queue("jobs")?.push("water the plants").await?;
/// assert_eq!(node.infos().len(), 1);
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Clone)]
pub struct Node {
    pub(crate) parts: Arc<NodeParts>,
}

/// The result of [`Node::shutdown`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// Number of messages that queue consumers had not settled by the deadline. A node with a data directory redelivers
    /// them after it restarts.
    pub unsettled: usize,
    /// The error that prevented the final write to disk, if any. Recently acknowledged messages may be redelivered.
    pub disk_error: Option<DiskError>,
}

/// Omits all fields. Every handle contains its node, so logging a delivery would otherwise print every queue.
impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Node")
    }
}

impl Node {
    /// Creates a node without starting it.
    pub(crate) fn unstarted(memory_bytes_max: usize) -> Self {
        Self { parts: NodeParts::new(memory_bytes_max) }
    }

    /// Sets the definition for queues that match a pattern, like [`Builder::queue`](crate::Builder::queue). Existing
    /// queues are updated, unless they were created or redefined with a definition of their own.
    ///
    /// # Errors
    /// Returns an error if the pattern or the definition is invalid.
    pub fn define(&self, pattern: &str, definition: Definition) -> Result<(), QueueError> {
        let wrong = |why| QueueError::Name { name: pattern.to_owned(), why };
        name::check_pattern(pattern).map_err(wrong)?;
        check_definition(pattern, &definition)?;
        self.parts.queues.registry.define(&self.parts.queues, &[(pattern, Some(definition))]);
        Ok(())
    }

    /// Returns a handle to the named queue. If a definition matches the name, the queue is created immediately.
    /// Otherwise, it is created with default settings on the first push.
    ///
    /// # Errors
    /// Returns an error if the name is invalid or the queue limit has been reached.
    pub fn queue(&self, name: &str) -> Result<Queue, QueueError> {
        let shared_queue = self.parts.queues.registry.get_or_create(&self.parts.queues, name)?;
        Ok(Queue::new(self.clone(), shared_queue))
    }

    /// Creates a queue with the given definition. If it already exists with the same definition, returns that queue.
    ///
    /// # Errors
    /// Returns an error if the name or definition is invalid, the queue exists with a different definition, the
    /// definition conflicts with a group that is already waiting for the queue, or the queue limit has been reached.
    pub fn create_queue(&self, name: &str, definition: Definition) -> Result<Queue, QueueError> {
        if self.parts.queues.registry.get(name).is_some_and(|queue| !queue.is_known()) {
            self.check_queue(name, &definition)?;
        }
        let queue = Queue::new(self.clone(), self.parts.queues.registry.make(&self.parts.queues, name, definition)?);
        definitions::share(&self.parts.queues, name, &queue.definition());
        Ok(queue)
    }

    /// Checks that the named queue, which need not exist yet, can be given this definition. Changes nothing.
    ///
    /// # Errors
    /// Returns an error if the definition is invalid, or the queue is a system queue such as `$delayed`. Returns
    /// [`QueueError::Conflict`] if the change could not take effect, such as `at_most_once` for an existing group.
    pub fn check_queue(&self, name: &str, definition: &Definition) -> Result<(), QueueError> {
        self.parts.queues.registry.check_change(name, definition)
    }

    /// Returns the named queue, or `None` if it does not exist.
    #[must_use]
    pub fn find_queue(&self, name: &str) -> Option<Queue> {
        let shared_queue = self.parts.queues.find(name)?;
        Some(Queue::new(self.clone(), shared_queue))
    }

    /// Returns up to `queues_max` existing queues, sorted by name and starting after the name `after`.
    #[must_use]
    pub fn queues(&self, after: Option<&str>, queues_max: usize) -> Vec<Queue> {
        let page = self.parts.queues.registry.page(after, queues_max);
        page.into_iter().map(|shared_queue| Queue::new(self.clone(), shared_queue)).collect()
    }

    /// Returns the status and statistics of all existing queues, sorted by name.
    #[must_use]
    pub fn infos(&self) -> Vec<QueueInfo> {
        self.queues(None, usize::MAX).iter().map(Queue::info).collect()
    }

    /// Returns the dead-letter queue for the named queue. It is called `$dead/NAME` and works like any other queue.
    ///
    /// # Errors
    /// Returns an error if the name is invalid or the queue limit has been reached.
    pub fn dead_letters(&self, name: &str) -> Result<Queue, QueueError> {
        self.queue(&format!("{}{name}", name::DEAD))
    }

    /// Deletes a queue and returns the number of messages deleted with it. Its dead-letter queue is kept.
    ///
    /// # Errors
    /// Returns an error if the queue does not exist.
    pub fn delete_queue(&self, name: &str) -> Result<usize, QueueError> {
        definitions::delete_everywhere(&self.parts.queues, name)
    }

    /// Returns the counters for undelivered messages, by reason.
    #[must_use]
    pub fn drops(&self) -> &Drops {
        &self.parts.services.drops
    }

    /// Waits until all previous changes are durable. Returns immediately if the node has no data directory.
    ///
    /// # Errors
    /// Returns an error if the changes could not be written to disk, or if the node has shut down.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future only stops waiting.
    pub async fn sync(&self) -> Result<(), DiskError> {
        self.parts.services.sync().await
    }

    /// Shuts the node down gracefully.
    ///
    /// Consumers receive no more messages, but those that were already delivered can be acknowledged for up to
    /// `deadline`. New messages are rejected, consumer streams end, and the store is closed.
    ///
    /// In a cluster, acknowledgments must reach the other nodes. The node therefore keeps running until its consumers
    /// have finished, and then hands its queues over, which can take up to another `deadline`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the shutdown may be incomplete. Call this method again to finish it.
    pub async fn shutdown(&self, deadline: Duration) -> ShutdownReport {
        let started = tokio::time::Instant::now();
        let time_left = || deadline.saturating_sub(started.elapsed());
        if self.cluster().is_some_and(|cluster| !cluster.has_ended()) {
            let queues = &self.parts.queues;
            queues.registry.all().iter().for_each(|shared_queue| shared_queue.revoke_credit(queues));
            self.await_consumers(time_left()).await;
        }
        self.backend().flush_logs(deadline).await;
        self.hand_over(deadline).await;
        self.backend().begin_stop();
        self.await_consumers(time_left()).await;
        let unsettled = self.held_by_consumers(|mode| mode != Mode::AtMostOnce);
        let parts = Arc::clone(&self.parts);
        let closed = crate::system::spawn_blocking(move || {
            if let Some(storage) = parts.services.storage() {
                storage.close();
            }
        });
        // Any panic has already been reported.
        let _ = closed.await;
        let disk_error = self.parts.services.storage().and_then(|storage| storage.store().close_error().cloned());
        ShutdownReport { unsettled, disk_error }
    }

    /// Returns the interface for servers that expose the node over a network protocol.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub const fn backend(&self) -> Backend<'_> {
        Backend { node: self }
    }

    /// Waits up to `time` until this node's consumers hold no messages.
    async fn await_consumers(&self, time: Duration) {
        const PAUSE: Duration = Duration::from_millis(5);
        let started = tokio::time::Instant::now();
        while self.held_by_consumers(|_| true) > 0 && started.elapsed() < time {
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn held_by_consumers(&self, is_counted: fn(Mode) -> bool) -> usize {
        self.parts.queues.registry.all().iter().map(|shared_queue| shared_queue.held_by_consumers(is_counted)).sum()
    }
}

/// # Tables
impl Node {
    /// Returns the named table, creating it if necessary. Names are 1 to 255 bytes long; longer names are truncated.
    #[must_use]
    pub fn table(&self, name: &str) -> Table {
        self.parts.tables.open(name)
    }

    /// Returns a table that is replicated to every node in the cluster. The last write to each key wins. Changes are
    /// sent to other nodes immediately, but writes do not wait for them to arrive.
    #[must_use]
    pub fn shared_table(&self, name: &str) -> Table {
        self.parts.tables.open_shared(name)
    }

    /// Registers a handler for the named broadcast and returns a handle for sending values.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    #[must_use = "dropping the broadcast stops its handler"]
    pub fn broadcast(&self, name: &str, handler: impl BroadcastHandler) -> Broadcast {
        let own = self.cluster().map(Cluster::node).unwrap_or_default();
        Broadcast::start(&self.parts.tables, own, name, handler)
    }
}

/// # Logs
impl Node {
    /// Returns a handle to the named log.
    ///
    /// # Errors
    /// Returns an error if the log does not exist.
    pub fn log(&self, name: &str) -> Result<Log, LogError> {
        self.parts.log_host.log(name)
    }

    /// Creates a log on all nodes. If it already exists with the same definition, returns that log.
    ///
    /// # Errors
    /// Returns an error if the name or definition is invalid, the log exists with a different definition, the log limit
    /// has been reached, or a majority of the voters is unreachable.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be applied.
    pub async fn create_log(&self, name: &str, definition: LogDefinition) -> Result<Log, LogError> {
        self.parts.log_host.create_log(name, definition).await
    }

    /// Deletes a log, including its records and groups, from all nodes.
    ///
    /// # Errors
    /// Returns an error if the log does not exist or a majority of the voters is unreachable.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be applied.
    pub async fn delete_log(&self, name: &str) -> Result<(), LogError> {
        self.parts.log_host.delete_log(name).await
    }

    /// Makes this node the only voter. Use this after a majority of the voters has been permanently lost. All logs
    /// resume as they do after [`Log::force_close`]. Records held only by the lost nodes are lost.
    ///
    /// # Errors
    /// Returns an error if a majority of the voters is still reachable.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be applied.
    pub async fn promote(&self) -> Result<(), LogError> {
        self.parts.log_host.promote().await
    }

    /// Returns this node's view of all logs, sorted by name, without contacting other nodes.
    #[must_use]
    pub fn log_infos(&self) -> Vec<LogInfo> {
        self.parts.log_host.log_infos()
    }
}

/// Clustering.
impl Node {
    /// Returns the cluster that the node has joined.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.parts.services.cluster()
    }
}

/// Cluster membership.
impl Node {
    /// Returns the cluster's members, or `None` if the node is not part of a cluster.
    #[must_use]
    pub fn members(&self) -> Option<ClusterMembers> {
        self.cluster().cloned().map(ClusterMembers)
    }
}

/// # Topics
impl Node {
    /// Subscribes to a topic filter. The subscription buffers up to `messages_max` messages, with a minimum of 1.
    ///
    /// # Errors
    /// Returns an error if the topic filter is invalid.
    pub fn subscribe(&self, filter: &str, messages_max: usize) -> Result<Subscription, FilterError> {
        self.parts.subscriptions.add(&self.parts.services, filter, messages_max)
    }

    /// Publishes a message to its topic.
    ///
    /// The message goes to subscribers in the application and on a broker, and to every queue bound to the topic. A
    /// message published to `$queue/NAME` goes to that queue. This method completes once the queues have accepted the
    /// message as their definitions require, and returns `true` if there was at least one destination.
    ///
    /// In a cluster that includes brokers, a node without its own broker stores and replicates the message and returns
    /// `true`. A broker publishes it, in order, as soon as one is reachable. If a destination refuses it at that point,
    /// the broker counts it as dropped. [`Queue::push`] always reports a full queue to the caller.
    ///
    /// # Errors
    /// Returns an error if the message is invalid or if a destination refuses it.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. Once the future has been polled, the message may be delivered even if the future
    /// is dropped.
    pub async fn publish(&self, message: Message) -> Result<bool, PublishError> {
        let mut waits = PublishConfirmations::default();
        let reached = publish_now(self, &message, Some(&mut waits))?;
        let topic = message.topic_or_empty().to_owned();
        for (queue, pending) in waits.queues {
            if let Err(PushError::Refused { why, .. }) = queue.pusher().finish_push(pending).await {
                return Err(PublishError::Refused { topic, why });
            }
        }
        for appended in waits.logs {
            appended.wait().await.map_err(|why| PublishError::Refused { topic: topic.clone(), why })?;
        }
        Ok(reached)
    }
}

/// Shutdown.
impl Node {
    /// Hands queues and logs over to the other nodes. Gives up after `patience`, or if no other nodes remain.
    pub(crate) async fn hand_over(&self, patience: Duration) {
        let Some(cluster) = self.cluster().filter(|cluster| !cluster.has_ended()) else { return };
        cluster.set_draining(true);
        let stays = |peer: &Peer| peer.is_steady() && !peer.member.is_draining;
        let handed_over = async {
            while cluster.peers().iter().any(stays)
                && !(self.backend().queues_at_risk().await.is_empty() && self.backend().are_logs_safe().await)
            {
                tokio::time::sleep(HAND_OVER_PAUSE).await;
            }
        };
        // Anything not handed over in time is taken over by the other nodes later.
        let _ = tokio::time::timeout(patience, handed_over).await;
    }
}

/// Transactions.
impl Node {
    /// Creates an empty transaction.
    #[must_use]
    pub fn transaction(&self) -> Transaction {
        Transaction::new(self.clone())
    }
}

#[doc(hidden)]
impl HasLogs for Node {
    fn log_host(&self) -> &Arc<LogHost> {
        &self.parts.log_host
    }
}
