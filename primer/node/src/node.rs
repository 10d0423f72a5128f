//! The [`Node`] that a program embeds.

use std::{sync::Arc, time::Duration};

use primer_core::queue::name;

use crate::{
    clock::Clock,
    definition::Definition,
    drops::Drops,
    inner::Inner,
    journal::{DiskError, Journal},
    queue::{Queue, QueueError, QueueInfo, SharedQueue, check_definition},
};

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
    pub(crate) inner: Arc<Inner>,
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
        Self { inner: Arc::new(Inner::new(memory_bytes_max)) }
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
        self.inner.registry.define(pattern, definition);
        Ok(())
    }

    /// Returns the queue with this name. If a definition matches the name, the queue exists from now on. Otherwise the
    /// first push creates the queue, with default settings.
    ///
    /// # Errors
    /// Fails if the name is invalid or the node has too many queues.
    pub fn queue(&self, name: &str) -> Result<Queue, QueueError> {
        let shared_queue = self.inner.registry.get_or_make(&self.inner, name)?;
        Ok(Queue::new(self.clone(), shared_queue))
    }

    /// Creates a queue with its own definition. Returns the existing queue if its definition is the same.
    ///
    /// # Errors
    /// Fails if the name or the definition is invalid, the queue exists with another definition, or the node has too
    /// many queues.
    pub fn create_queue(&self, name: &str, definition: Definition) -> Result<Queue, QueueError> {
        let queue = Queue::new(self.clone(), self.inner.registry.make(&self.inner, name, definition)?);
        queue.share_definition();
        Ok(queue)
    }

    /// Returns the queue with this name, if the queue exists.
    #[must_use]
    pub fn find_queue(&self, name: &str) -> Option<Queue> {
        let shared_queue = self.inner.registry.get(name).filter(|shared_queue| shared_queue.is_known())?;
        Some(Queue::new(self.clone(), shared_queue))
    }

    /// Returns up to `queues_max` existing queues in the order of their names, starting after the name `after`.
    #[must_use]
    pub fn queues(&self, after: Option<&str>, queues_max: usize) -> Vec<Queue> {
        let page = self.inner.registry.page(after, queues_max);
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
        self.delete_everywhere(name)
    }

    /// Returns the counters of messages that were not delivered, by reason.
    #[must_use]
    pub fn drops(&self) -> &Drops {
        &self.inner.drops
    }

    /// Waits until all changes so far are durable. Returns at once for a node in memory.
    ///
    /// # Errors
    /// Fails if the disk did not take the changes, or if the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe: dropping the future ends only the wait.
    pub async fn sync(&self) -> Result<(), DiskError> {
        let Some(journal) = self.inner.journal() else { return Ok(()) };
        journal.store().durable(journal.store().flush()).await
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
        self.hand_over_queues(deadline).await;
        self.backend().begin_stop();
        let mut leased = self.leased();
        while leased > 0 && tokio::time::Instant::now() < end {
            tokio::time::sleep(Duration::from_millis(5)).await;
            leased = self.leased();
        }
        let inner = Arc::clone(&self.inner);
        let closed = crate::system::spawn_blocking(move || {
            if let Some(journal) = inner.journal() {
                journal.close();
            }
        });
        // A panic was reported where it happened.
        let _ = closed.await;
        let disk_error = self.inner.journal().and_then(|journal| journal.store().close_error().cloned());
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
        self.inner.registry.all().iter().map(|shared_queue| shared_queue.leased()).sum()
    }
}

impl<'n> Backend<'n> {
    /// Returns true if a queue with this name exists, or if a definition matches the name.
    #[must_use]
    pub fn knows_queue(self, name: &str) -> bool {
        self.node.find_queue(name).is_some() || self.node.inner.registry.is_defined(name)
    }

    /// Returns the definition that a queue with this name gets at its first use: that of the most specific matching
    /// pattern.
    #[must_use]
    pub fn defined_as(self, name: &str) -> Definition {
        self.node.inner.registry.defined_as(name)
    }

    /// Returns the node's clock.
    #[must_use]
    pub fn clock(self) -> Clock {
        self.node.inner.clock.clone()
    }

    /// Returns the durable store; `None` for a node in memory.
    #[must_use]
    pub fn journal(self) -> Option<&'n Journal> {
        self.node.inner.journal()
    }

    /// Returns true once the node is stopping or has stopped.
    #[must_use]
    pub fn is_stopping(self) -> bool {
        self.node.inner.is_stopping()
    }

    /// Begins to stop the node: new messages are refused, and the streams of consumers and subscribers end.
    pub fn begin_stop(self) {
        self.node.inner.begin_stop();
        self.node.inner.timers.nudge();
        for shared_queue in self.node.inner.registry.all() {
            SharedQueue::close_inboxes(&shared_queue);
            if shared_queue.state.lock().deferred.is_some() {
                shared_queue.with(&self.node.inner, |_, _| ()); // writes the deferred messages
            }
        }
        self.node.inner.subscriptions.close();
        if self.node.inner.replicator.is_on() {
            self.node.end_replication();
        }
    }
}
