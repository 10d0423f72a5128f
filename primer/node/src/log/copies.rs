//! Under-replicated records: those in a chain that is shorter than the definition requires, and those in an outbox.
//! [`UnderReplicated`] determines how their publishers are answered.

use std::{ops::Range, sync::Arc};

use parking_lot::Mutex;
use primer_core::commit::Refused;
use tokio::time::sleep;

use super::{limits::TICK, logs::Logs, outbox};
use crate::{
    cluster::{Confirmation, UnderReplicated},
    log::host::LogHost,
};

/// An appender's publishers that are waiting for copies under [`UnderReplicated::Wait`].
#[derive(Debug, Default)]
pub(super) struct CopyWaiters(Mutex<CopyWaitersState>);

#[derive(Debug, Default)]
struct CopyWaitersState {
    confirmations: Vec<Arc<Confirmation>>,
    /// A range that covers all records committed with too few copies.
    offsets: Option<Range<u64>>,
    /// True while a task is watching the replicas.
    is_watched: bool,
}

impl CopyWaiters {
    /// Records that these offsets were committed with too few copies.
    pub(super) fn add_offsets(&self, new: Range<u64>) {
        let offsets = &mut self.0.lock().offsets;
        let known = offsets.take().unwrap_or_else(|| new.clone());
        *offsets = Some(known.start.min(new.start)..known.end.max(new.end));
    }

    /// Completes the confirmations once the outbox is empty and all replicas have the [offsets](Self::add_offsets).
    pub(super) fn add(self: &Arc<Self>, logs: &Arc<Logs>, log: &str, confirmations: Vec<Arc<Confirmation>>) {
        let mut waiting = self.0.lock();
        waiting.confirmations.extend(confirmations);
        if !std::mem::replace(&mut waiting.is_watched, true) {
            logs.spawn(Arc::clone(self).watch(Arc::clone(logs), log.to_owned()));
        }
    }

    /// Returns true if any publisher is waiting.
    pub(super) fn is_any(&self) -> bool {
        self.0.lock().is_watched
    }

    /// Rejects all waiting publishers because the node is stopping.
    pub(super) fn close(&self) {
        let confirmations = std::mem::take(&mut self.0.lock().confirmations);
        confirmations.iter().for_each(|confirmation| confirmation.confirm(Err(Refused::Stopping)));
    }

    async fn watch(self: Arc<Self>, logs: Arc<Logs>, log: String) {
        while let Some(count) = self.prune_and_count() {
            // Reading in this order ensures that the offsets cover all records from the first `count` publishers.
            let is_appended = logs.host().is_some_and(|host| outbox::bytes(&host, &log) == 0);
            let offsets = self.0.lock().offsets.clone();
            if logs.knows(&log) && !(is_appended && are_copied(&logs, &log, offsets.clone()).await) {
                sleep(TICK).await;
                continue;
            }
            let mut waiting = self.0.lock();
            waiting.offsets.take_if(|known| Some(&*known) == offsets.as_ref());
            let count = count.min(waiting.confirmations.len());
            let answered: Vec<_> = waiting.confirmations.drain(..count).collect();
            drop(waiting);
            answered.iter().for_each(|confirmation| confirmation.confirm(Ok(())));
        }
    }

    /// Removes the publishers that have left, and returns how many remain. Stops watching if there are none.
    fn prune_and_count(&self) -> Option<usize> {
        let mut waiting = self.0.lock();
        waiting.confirmations.retain(|confirmation| Arc::strong_count(confirmation) > 1);
        waiting.is_watched = !waiting.confirmations.is_empty();
        waiting.is_watched.then_some(waiting.confirmations.len())
    }
}

/// Returns the node's under-replication policy.
pub(super) fn policy(host: &Arc<LogHost>) -> UnderReplicated {
    host.queues.replicator.redundancy.get().map_or(UnderReplicated::Accept, |redundancy| redundancy.under_replicated)
}

/// Returns true if a log's records should have more than `copies` copies. A log never needs more than one per member
/// that stores messages.
pub(super) fn are_copies_too_few(host: &Arc<LogHost>, log: &str, copies: usize) -> bool {
    let Some(cluster) = host.services.cluster().filter(|cluster| !cluster.has_ended()) else { return false };
    let log = host.logs().catalog.borrow().named(log);
    let wanted = log.map_or(usize::MAX, |log| log.state.lock().layout.copies as usize);
    copies < wanted && copies < cluster.peers().iter().filter(|peer| !peer.member.is_witness).count()
}

/// Returns true if a log's current chain is too short.
pub(super) fn is_chain_under_replicated(host: &Arc<LogHost>, name: &str) -> bool {
    let log = host.logs().catalog.borrow().named(name);
    log.map(|log| log.state.lock().layout.chain.len()).is_some_and(|copies| are_copies_too_few(host, name, copies))
}

/// Returns true if a log's chain is long enough and every replica has all of the given offsets that the log still
/// retains.
async fn are_copied(logs: &Arc<Logs>, name: &str, offsets: Option<Range<u64>>) -> bool {
    let Some(offsets) = offsets else { return true };
    let log = logs.catalog.borrow().named(name);
    let Some(log) = log.filter(|_| logs.host().is_some_and(|host| !is_chain_under_replicated(&host, name))) else {
        return false;
    };
    let chain = log.state.lock().layout.chain.clone();
    let mut end = None;
    for incarnation in chain {
        let Some(status) = logs.status_at(&log, incarnation).await.filter(|status| status.is_member) else {
            return false;
        };
        // The head comes first. Offsets beyond its end belong to an earlier log with the same name.
        let end = *end.get_or_insert(offsets.end.min(status.end));
        if status.missing_in_range(offsets.start..end) > 0 {
            return false;
        }
    }
    true
}
