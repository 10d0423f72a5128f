//! The [`Node`] that a program embeds.
//!
//! The modules of this folder import each other: a node makes handles, such as a [`Queue`] or a [`Transaction`], and
//! each of these contains its node.

pub(crate) mod backend;
pub(crate) mod cluster_host;
pub(crate) mod members;
pub(crate) mod parts;
pub(crate) mod publish;
pub(crate) mod queue;
pub(crate) mod restore;
pub(crate) mod transaction;

use std::{sync::Arc, time::Duration};

use primer_core::queue::name;

use self::{
    backend::Backend,
    members::ClusterMembers,
    parts::NodeParts,
    publish::{PublishError, Waits, publish_now},
    queue::{Queue, QueueInfo},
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

/// Pause between two checks during a hand-over.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(20);

/// A message queue node with queues, groups and topics. Cheap to clone; all clones refer to the same node.
///
/// A process may run several nodes; there is no global state. A node runs on the tokio runtime on which it was started.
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

/// Result of [`Node::shutdown`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// Number of messages that consumers of queues had not settled at the deadline. A node with a data directory
    /// delivers them again after the next start.
    pub unsettled: usize,
    /// Reason why the store could not write its last changes. Messages that were acknowledged last may come again.
    pub disk_error: Option<DiskError>,
}

/// Prints no fields: every handle contains its node, so a delivery in a log line would print all queues.
impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Node")
    }
}

impl Node {
    /// Creates a node that does not run yet.
    pub(crate) fn still(memory_bytes_max: usize) -> Self {
        Self { parts: NodeParts::new(memory_bytes_max) }
    }

    /// Defines queues by pattern, as [`Builder::queue`](crate::Builder::queue) does. Existing queues keep their
    /// definitions.
    ///
    /// # Errors
    /// Fails if the pattern or the definition is invalid.
    pub fn define(&self, pattern: &str, definition: Definition) -> Result<(), QueueError> {
        let wrong = |why| QueueError::Name { name: pattern.to_owned(), why };
        name::check_pattern(pattern).map_err(wrong)?;
        check_definition(pattern, &definition)?;
        self.parts.queues.registry.define(pattern, definition);
        Ok(())
    }

    /// Returns the queue with this name. If a definition matches the name, the queue exists from now on. Otherwise the
    /// first push creates the queue, with default settings.
    ///
    /// # Errors
    /// Fails if the name is invalid or the node has too many queues.
    pub fn queue(&self, name: &str) -> Result<Queue, QueueError> {
        let shared_queue = self.parts.queues.registry.get_or_make(&self.parts.queues, name)?;
        Ok(Queue::new(self.clone(), shared_queue))
    }

    /// Creates a queue with its own definition. Returns the existing queue if its definition is the same.
    ///
    /// # Errors
    /// Fails if the name or the definition is invalid, the queue exists with another definition, or the node has too
    /// many queues.
    pub fn create_queue(&self, name: &str, definition: Definition) -> Result<Queue, QueueError> {
        let queue = Queue::new(self.clone(), self.parts.queues.registry.make(&self.parts.queues, name, definition)?);
        definitions::share(&self.parts.queues, name, &queue.definition());
        Ok(queue)
    }

    /// Returns the queue with this name, if the queue exists.
    #[must_use]
    pub fn find_queue(&self, name: &str) -> Option<Queue> {
        let shared_queue = self.parts.queues.find(name)?;
        Some(Queue::new(self.clone(), shared_queue))
    }

    /// Returns up to `queues_max` existing queues in the order of their names, starting after the name `after`.
    #[must_use]
    pub fn queues(&self, after: Option<&str>, queues_max: usize) -> Vec<Queue> {
        let page = self.parts.queues.registry.page(after, queues_max);
        page.into_iter().map(|shared_queue| Queue::new(self.clone(), shared_queue)).collect()
    }

    /// Returns the state and statistics of all existing queues, in the order of their names.
    #[must_use]
    pub fn infos(&self) -> Vec<QueueInfo> {
        self.queues(None, usize::MAX).iter().map(Queue::info).collect()
    }

    /// Returns the dead-letter queue of a queue. Its name is `$dead/NAME`, and it works like any other queue.
    ///
    /// # Errors
    /// Fails if the name is invalid or the node has too many queues.
    pub fn dead_letters(&self, name: &str) -> Result<Queue, QueueError> {
        self.queue(&format!("{}{name}", name::DEAD))
    }

    /// Deletes a queue with all of its messages and returns their number. Its dead-letter queue stays.
    ///
    /// # Errors
    /// Fails if the queue does not exist.
    pub fn delete_queue(&self, name: &str) -> Result<usize, QueueError> {
        definitions::delete_everywhere(&self.parts.queues, name)
    }

    /// Returns the counters of messages that were not delivered, by reason.
    #[must_use]
    pub fn drops(&self) -> &Drops {
        &self.parts.services.drops
    }

    /// Waits until all changes so far are durable. Returns at once for a node in memory.
    ///
    /// # Errors
    /// Fails if the disk did not take the changes, or if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe: dropping the future ends only the wait.
    pub async fn sync(&self) -> Result<(), DiskError> {
        self.parts.services.sync().await
    }

    /// Stops the node. New messages are refused and the streams of consumers end, but messages already delivered can be
    /// acknowledged for up to `deadline`. Then the store is closed. In a cluster, the node first hands its queues to
    /// the other nodes, within the same deadline.
    ///
    /// # Cancel safety
    /// If the future is dropped, the node may have stopped only in part. Call the method again.
    pub async fn shutdown(&self, deadline: Duration) -> ShutdownReport {
        let end = tokio::time::Instant::now() + deadline;
        self.backend().flush_logs(deadline).await;
        self.hand_over(deadline).await;
        self.backend().begin_stop();
        let mut leased = self.leased();
        while leased > 0 && tokio::time::Instant::now() < end {
            tokio::time::sleep(Duration::from_millis(5)).await;
            leased = self.leased();
        }
        let parts = Arc::clone(&self.parts);
        let closed = crate::system::spawn_blocking(move || {
            if let Some(storage) = parts.services.storage() {
                storage.close();
            }
        });
        // A panic was reported where it happened.
        let _ = closed.await;
        let disk_error = self.parts.services.storage().and_then(|storage| storage.store().close_error().cloned());
        ShutdownReport { unsettled: leased, disk_error }
    }

    /// Returns the functions for servers that put a network protocol in front of the node.
    ///
    /// Not public API: see [`internal`](crate::internal).
    #[doc(hidden)]
    #[must_use]
    pub const fn backend(&self) -> Backend<'_> {
        Backend { node: self }
    }

    fn leased(&self) -> usize {
        self.parts.queues.registry.all().iter().map(|shared_queue| shared_queue.leased()).sum()
    }
}

/// # Tables
impl Node {
    /// Returns the table with this name, and creates the table if it does not exist. A name has 1 to 255 bytes; longer
    /// names are cut off.
    #[must_use]
    pub fn table(&self, name: &str) -> Table {
        self.parts.tables.open(name)
    }

    /// Returns a table that is the same at all nodes of a cluster. The last change of each entry counts. Changes reach
    /// the other nodes at once, and nobody waits for that.
    #[must_use]
    pub fn shared_table(&self, name: &str) -> Table {
        self.parts.tables.open_shared(name)
    }

    /// Sets a handler for the broadcast with this name, and returns the means to send.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    #[must_use = "dropping the broadcast ends its handler"]
    pub fn broadcast(&self, name: &str, handler: impl BroadcastHandler) -> Broadcast {
        let own = self.cluster().map(Cluster::node).unwrap_or_default();
        Broadcast::start(&self.parts.tables, own, name, handler)
    }
}

/// # Logs
impl Node {
    /// Returns a log.
    ///
    /// # Errors
    /// Fails if the log does not exist.
    pub fn log(&self, name: &str) -> Result<Log, LogError> {
        self.parts.log_host.log(name)
    }

    /// Creates a log at all nodes. Returns the existing log if its definition is the same.
    ///
    /// # Errors
    /// Fails if the name or the definition is invalid, the log exists with another definition, there are too many logs,
    /// or no majority of the voters answers.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be made.
    pub async fn create_log(&self, name: &str, definition: LogDefinition) -> Result<Log, LogError> {
        self.parts.log_host.create_log(name, definition).await
    }

    /// Deletes a log with its records and groups, at all nodes.
    ///
    /// # Errors
    /// Fails if the log does not exist, or if no majority of the voters answers.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be made.
    pub async fn delete_log(&self, name: &str) -> Result<(), LogError> {
        self.parts.log_host.delete_log(name).await
    }

    /// Makes this node the only voter, because a majority of the voters is gone for good. All logs continue as after
    /// [`Log::force_close`]. Records that only the missing nodes have are lost.
    ///
    /// # Errors
    /// Fails if a majority of the voters answers.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be made.
    pub async fn promote(&self) -> Result<(), LogError> {
        self.parts.log_host.promote().await
    }

    /// Returns the state of all logs as this node has it, in the order of their names. Asks no other node.
    #[must_use]
    pub fn log_infos(&self) -> Vec<LogInfo> {
        self.parts.log_host.log_infos()
    }
}

/// A node as part of a cluster.
impl Node {
    /// Returns the cluster that the node has joined.
    ///
    /// Not public API: see [`internal`](crate::internal).
    #[doc(hidden)]
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.parts.services.cluster()
    }
}

/// Members of the cluster, as a program sees them.
impl Node {
    /// Returns the members of the node's cluster; `None` without a cluster.
    #[must_use]
    pub fn members(&self) -> Option<ClusterMembers> {
        self.cluster().cloned().map(ClusterMembers)
    }
}

/// # Topics
impl Node {
    /// Subscribes to topics. The buffer holds up to `messages_max` messages, at least 1.
    ///
    /// # Errors
    /// Fails if the topic filter is invalid.
    pub fn subscribe(&self, filter: &str, messages_max: usize) -> Result<Subscription, FilterError> {
        self.parts.subscriptions.add(&self.parts.services, filter, messages_max)
    }

    /// Publishes a message to its topic: to the subscribers of the program and of a broker, and to the queues that
    /// are bound to the topic. A message to `$queue/NAME` goes to this queue. Returns when the queues have accepted the
    /// message under their definitions. The result is true if the message had a destination.
    ///
    /// In a cluster with brokers, a program without a broker of its own stores the message with its copies, and returns
    /// true. A broker then publishes it, in order, as soon as one answers. If a destination refuses the message then,
    /// the broker counts a drop. [`Queue::push`] returns the refusal of a full queue in any case.
    ///
    /// # Errors
    /// Fails if the message is invalid or if a destination refuses it.
    ///
    /// # Cancel safety
    /// This method is not cancel safe: once the future has been polled, the message may be delivered even if the future
    /// is dropped.
    pub async fn publish(&self, message: Message) -> Result<bool, PublishError> {
        let mut waits = Waits::default();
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

/// A node that is about to stop.
impl Node {
    /// Hands the queues and logs to the other nodes, as long as there are any, and for `patience` at most.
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
        // Other nodes take over later what is not handed over in time.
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
