//! The [`Node`] that a program embeds.

use std::{sync::Arc, time::Duration};

use primer_core::queue::name;

use crate::log::{
    Log, LogDefinition, LogError, LogInfo, ReplicaInfo,
    appender::Appender,
    host::{HasLogs, LogHost},
};
use crate::{
    broadcast::{Broadcast, BroadcastHandler},
    cluster::Cluster,
    keyed::KeyedTable,
    queue::cluster::handover,
    queue::definitions,
    table::Table,
};
use crate::{
    clock::Clock,
    definition::Definition,
    drops::Drops,
    inner::NodeParts,
    journal::{DiskError, Journal},
    queue::{Queue, QueueError, QueueInfo, SharedQueue, check_definition},
};
use primer_core::commit::Refused;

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

/// Side of a node that frontends and other parts of a broker use, from [`Node::backend`].
///
/// A node that [`Node::builder`] has started is running already, and a program needs none of these functions.
#[derive(Debug, Clone, Copy)]
pub struct Backend<'n> {
    pub(crate) node: &'n Node,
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

    /// Returns the state and figures of all existing queues, in the order of their names.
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
            if let Some(journal) = parts.services.journal() {
                journal.close();
            }
        });
        // A panic was reported where it happened.
        let _ = closed.await;
        let disk_error = self.parts.services.journal().and_then(|journal| journal.store().close_error().cloned());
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

impl<'n> Backend<'n> {
    /// Returns true if a queue with this name exists, or if a definition matches the name.
    #[must_use]
    pub fn knows_queue(self, name: &str) -> bool {
        self.node.find_queue(name).is_some() || self.node.parts.queues.registry.is_defined(name)
    }

    /// Returns the definition that a queue with this name gets at its first use: that of the most specific matching
    /// pattern.
    #[must_use]
    pub fn defined_as(self, name: &str) -> Definition {
        self.node.parts.queues.registry.defined_as(name)
    }

    /// Returns the node's clock.
    #[must_use]
    pub fn clock(self) -> Clock {
        self.node.parts.services.clock.clone()
    }

    /// Returns the durable store; `None` for a node in memory.
    #[must_use]
    pub fn journal(self) -> Option<&'n Journal> {
        self.node.parts.services.journal()
    }

    /// Returns true once the node is stopping or has stopped.
    #[must_use]
    pub fn is_stopping(self) -> bool {
        self.node.parts.services.is_stopping()
    }

    /// Begins to stop the node: new messages are refused, and the streams of consumers and subscribers end.
    pub fn begin_stop(self) {
        self.node.parts.begin_stop();
        self.node.parts.queues.timers.nudge();
        for shared_queue in self.node.parts.queues.registry.all() {
            SharedQueue::close_inboxes(&shared_queue);
            if shared_queue.state.lock().deferred.is_some() {
                shared_queue.with(&self.node.parts.queues, |_, _| ()); // writes the deferred messages
            }
        }
        self.node.parts.subscriptions.close();
        if self.node.parts.queues.replicator.is_on() {
            handover::end_replication(&self.node.parts.queues);
        }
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

/// # Tables
impl Backend<'_> {
    /// Returns a table if the table exists. Writes nothing to the disk otherwise.
    #[must_use]
    pub fn find_table(self, name: &str) -> Option<Table> {
        self.node.parts.tables.find(name)
    }

    /// Returns a [shared table](Node::shared_table) if the table exists. Writes nothing to the disk otherwise.
    #[must_use]
    pub fn find_shared_table(self, name: &str) -> Option<Table> {
        self.node.parts.tables.find_shared(name)
    }

    /// Returns the keyed table with this name, which is empty at first. Writes nothing to the disk.
    #[must_use]
    pub fn keyed_table(self, name: &str) -> KeyedTable {
        KeyedTable::open(&self.node.parts.keyed, &self.node.parts.services, name)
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

/// # Logs
impl Backend<'_> {
    /// Returns a log that need not exist. [`Log::resume`] and consumers wait until it does.
    #[must_use]
    pub fn awaited_log(self, name: &str) -> Log {
        self.node.parts.log_host.awaited_log(name)
    }

    /// Creates or changes a log as soon as the voters answer. Its bindings hold at once. For a configuration.
    ///
    /// # Errors
    /// Fails if the name or the definition is invalid.
    ///
    /// # Panics
    /// Panics if the node does not run yet, and the call is outside of a tokio runtime.
    pub fn define_log(self, name: &str, definition: LogDefinition) -> Result<(), LogError> {
        self.node.parts.log_host.define_log(name, definition)
    }

    /// Returns true if the logs lose nothing, and go on, when this node hands over and stops.
    pub async fn are_logs_safe(self) -> bool {
        self.node.parts.log_host.are_logs_safe().await
    }

    /// Waits until appends and acknowledgements so far are durable, for `patience` or a second at most. For a node that
    /// is about to stop.
    pub async fn flush_logs(self, patience: Duration) {
        self.node.parts.log_host.flush_logs(patience).await;
    }

    /// Returns true if each log has the replicas that it should have, and this node has no older records to fetch.
    #[must_use]
    pub fn are_logs_placed(self) -> bool {
        self.node.parts.log_host.are_logs_placed()
    }

    /// Returns the nodes that vote about logs; none before the first log. Also returns true if all nodes that answer
    /// know them, so that an earlier voter may be switched off for good.
    #[must_use]
    pub fn voters(self) -> (Vec<ReplicaInfo>, bool) {
        self.node.parts.log_host.voters()
    }

    /// Returns true if any log is bound to topics.
    #[inline]
    #[must_use]
    pub fn has_bound_logs(self) -> bool {
        self.node.parts.log_host.has_bound_logs()
    }

    /// Returns the appenders for a publish: that of the log that the topic names, or those of the logs bound to the
    /// topic.
    ///
    /// # Errors
    /// The named log does not exist.
    pub fn appenders_of(self, topic: &str) -> Result<Vec<Arc<Appender>>, Refused> {
        self.node.parts.log_host.appenders_of(topic)
    }
}

#[doc(hidden)]
impl HasLogs for Node {
    fn log_host(&self) -> &Arc<LogHost> {
        &self.parts.log_host
    }
}
