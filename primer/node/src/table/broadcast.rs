//! Application broadcasts, modeled on the broadcast handlers in `riak_core`.
//!
//! A `riak_core` handler implements four operations: `merge`, `is_stale`, `graft` and `exchange`. Here the application
//! only merges. Its values are entries in a shared table, keyed by sender ID, so the cluster handles the rest.

use std::task::Poll;

use tokio::task::AbortHandle;

use super::{PutReceipt, Table, TableChange, TableError, Tables};
use crate::cluster::NodeId;

/// Receives the values of a [`Broadcast`]. Implemented for closures with the same arguments as [`merge`](Self::merge).
pub trait BroadcastHandler: Send + 'static {
    /// Merges a node's latest value for a key into the application's state. `value` is `None` if the node withdrew it.
    /// This method runs on an async task and must not block.
    ///
    /// The handler receives values from all nodes, including this one, starting with those sent before it was
    /// registered. A value that is quickly replaced may be skipped.
    fn merge(&mut self, from: NodeId, key: &str, value: Option<&[u8]>);
}

impl<F: FnMut(NodeId, &str, Option<&[u8]>) + Send + 'static> BroadcastHandler for F {
    fn merge(&mut self, from: NodeId, key: &str, value: Option<&[u8]>) {
        self(from, key, value);
    }
}

/// Sends values to the handlers registered under the same name on every node. Dropping it unregisters the local
/// handler.
///
/// In a [shared table](crate::Node::shared_table), the last write to a key wins. In a broadcast, each node has its own
/// value and the handler decides how to combine them, so counters and sets do not lose updates made during a network
/// partition. Values also reach nodes that are offline or join later. Broadcasts have the same limits as tables.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use primer::NodeId;
/// let (totals, mut total) = tokio::sync::mpsc::unbounded_channel();
/// let mut counts = std::collections::BTreeMap::new();
/// let visitors = node.broadcast("visitors", move |from: NodeId, _key: &str, count: Option<&[u8]>| {
///     counts.insert(from, count.map_or(0, |count| count[0]));
///     totals.send(counts.values().sum::<u8>()).ok();
/// });
/// visitors.send("today", Some(&[7]))?;
/// assert_eq!(total.recv().await, Some(7));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug)]
pub struct Broadcast {
    table: Table,
    own: NodeId,
    handler: AbortHandle,
}

impl Broadcast {
    /// Spawns the handler's task. `own` is this node's ID.
    pub(crate) fn start(tables: &Tables, own: NodeId, name: &str, mut handler: impl BroadcastHandler) -> Self {
        let table = tables.open_shared(&format!("$broadcast/{name}"));
        let watcher = table.watch("");
        let merging = std::future::poll_fn(move |cx| {
            while let Poll::Ready(TableChange { key, value }) = watcher.poll_change(cx) {
                if let Some((from, key)) = read_key(&key) {
                    handler.merge(from, key, value.as_deref());
                }
            }
            Poll::<()>::Pending
        });
        Self { table, own, handler: crate::system::spawn(merging).abort_handle() }
    }

    /// Replaces this node's value for a key, or withdraws it if `value` is `None`.
    ///
    /// # Errors
    /// Returns an error if the key or the value is too long, or if the broadcast is full.
    pub fn send(&self, key: &str, value: Option<&[u8]>) -> Result<PutReceipt, TableError> {
        self.table.set(&format!("{}/{key}", self.own), value)
    }
}

impl Drop for Broadcast {
    fn drop(&mut self) {
        self.handler.abort();
    }
}

fn read_key(entry: &str) -> Option<(NodeId, &str)> {
    let (from, key) = entry.split_once('/')?;
    Some((NodeId(u64::from_str_radix(from, 16).ok()?), key))
}
