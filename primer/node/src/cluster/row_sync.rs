//! Waits until this node's rows are on other nodes' disks.
//!
//! A node confirms a row as soon as it has the row in memory. An acknowledgment that promises a second disk therefore
//! needs a [`SyncStore`] request as well. Requests can overtake rows, so it is sent after the rows are confirmed.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer_mesh::channel::PeerRequest;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::{Cluster, Confirmation, driver};

/// Asks a node to make the rows that it has confirmed durable. The node also responds if its disk fails or hangs, since
/// the sender then has the only copy regardless of how long it waits.
pub(crate) struct SyncStore;

impl PeerRequest for SyncStore {
    const CHANNEL: &'static str = "$cluster/sync";

    fn to_bytes(&self) -> Vec<u8> {
        Vec::new()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.is_empty().then_some(Self)
    }
}

/// The waiters for which no request has been started yet. They share the next one.
#[derive(Debug, Default)]
pub(super) struct RowSync {
    next: Mutex<SyncBatch>,
    has_changed: Notify,
}

#[derive(Debug, Default)]
struct SyncBatch {
    waiters: Vec<Arc<Confirmation>>,
    /// When the least patient waiter needs the request. `None` if there are no waiters.
    due: Option<Instant>,
}

impl RowSync {
    /// Returns a confirmation that completes once the rows written so far are on enough other disks. `delay` returns
    /// how long a given number of waiters may wait for more.
    pub(super) fn add_waiter(&self, delay: impl FnOnce(usize) -> Duration) -> Arc<Confirmation> {
        let waiter = Confirmation::of(1);
        let mut next = self.next.lock();
        next.waiters.push(Arc::clone(&waiter));
        let due = Instant::now() + delay(next.waiters.len());
        if next.due.is_none_or(|earlier| due < earlier) {
            next.due = Some(due);
            self.has_changed.notify_one();
        }
        waiter
    }

    async fn take_when_due(&self) -> Vec<Arc<Confirmation>> {
        loop {
            let due = self.next.lock().due;
            match due {
                None => self.has_changed.notified().await,
                Some(due) if due <= Instant::now() => return std::mem::take(&mut *self.next.lock()).waiters,
                // The loop checks again whether the wait timed out or not.
                Some(due) => drop(timeout_at(due, self.has_changed.notified()).await),
            }
        }
    }
}

/// Starts a request for each batch of waiters. Never returns.
pub(super) async fn run(cluster: Cluster) {
    loop {
        let waiters = cluster.0.row_sync.take_when_due().await;
        driver::spawn(&cluster.0, sync_holders(cluster.clone(), waiters));
    }
}

async fn sync_holders(cluster: Cluster, waiters: Vec<Arc<Confirmation>>) {
    if let Some(rows_confirmed) = cluster.routes_known() {
        // Rows cannot be rejected.
        let _ = rows_confirmed.wait().await;
    }
    let mut asked = vec![cluster.node()];
    // A holder that goes silent leaves the view, and the next round asks its replacement.
    loop {
        let view = Arc::clone(cluster.membership().sessions());
        // Every node stores the rows soon anyway, so only ask as many nodes as would hold a session's message.
        let mut holders = view.holders(SyncStore::CHANNEL, view.own);
        holders.retain(|node| !asked.contains(node) && view.get(*node).is_some_and(|holder| !holder.is_unwritable));
        let Some(synced) = Confirmation::all(holders.iter().map(|node| cluster.send(*node, &SyncStore))) else { break };
        // The request cannot be rejected either.
        let _ = synced.wait().await;
        asked.append(&mut holders);
    }
    for waiter in waiters {
        waiter.confirm(Ok(()));
    }
}
