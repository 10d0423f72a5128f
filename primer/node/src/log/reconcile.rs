//! Reconciles a node whose disk was rolled back to an older image. The decision logic is in [`fork`].
//!
//! After a crash the work is redone. Records are numbered by their old offsets, so the head accepts each one only once.

use std::sync::Arc;

use primer_mesh::log::{
    Divergence, encoded,
    fork::{self, ForkEvidence, ForkSearch},
    query::{LogQuery, RecordPage, Status},
    wire::{AppendRequest, IncarnationId, Submission},
};
use tokio::{sync::oneshot, time::sleep};

use super::{
    limits::TICK,
    logs::{Input, Logs},
    maintenance,
    shared_log::SharedLog,
};

/// One attempt to compare this node's records with a replica's.
struct ReplicaComparison<'c> {
    logs: &'c Arc<Logs>,
    log: &'c Arc<SharedLog>,
    own: Status,
    replica: IncarnationId,
    theirs: Status,
}

/// Reconciles a log, waiting indefinitely for the required nodes to respond.
pub(super) async fn run(logs: Arc<Logs>, log: Arc<SharedLog>) {
    while log.state.lock().must_reconcile {
        if attempt(&logs, &log).await.is_some() {
            log.state.lock().must_reconcile = false;
            log.changed.notify_waiters();
        }
        sleep(TICK).await;
    }
}

/// Returns `None` if the attempt must be retried.
async fn attempt(logs: &Arc<Logs>, log: &Arc<SharedLog>) -> Option<()> {
    let own_incarnation = logs.reach.borrow().own;
    for replica in logs.sources(log).into_iter().filter(|incarnation| *incarnation != own_incarnation) {
        if let Some(theirs) = logs.status_at(log, replica).await.filter(|status| status.is_member) {
            let own = log.state.lock().status();
            return ReplicaComparison { logs, log, own, replica, theirs }.reconcile().await;
        }
    }
    let chain = log.state.lock().layout.chain.clone();
    let reach = logs.reach.borrow().clone();
    let catalog = logs.catalog.borrow();
    (catalog.is_spread && fork::has_no_rival(&catalog.directory, &chain, &reach)).then_some(())
}

impl ReplicaComparison<'_> {
    async fn reconcile(self) -> Option<()> {
        let fork = self.first_difference().await?;
        let moved = self.reappend_from(fork).await?;
        self.drop_from(fork).await?;
        if moved > 0 {
            let at_ms = self.logs.clock.now_ms();
            self.log.state.lock().divergence = Some(Divergence { offset: fork, at_ms });
            tracing::warn!(
                log = ?self.log.name(), count = moved, first_offset = fork,
            "log diverged because this node ran from an old disk image; moved its records to the end of the log"
            );
        }
        Some(())
    }

    /// Returns the offset at which this node's records diverge from the log.
    async fn first_difference(&self) -> Option<u64> {
        let mut search = ForkSearch::new(&self.own);
        while let Some(offset) = search.probe() {
            search.handle_result(self.differs_at(offset).await?);
        }
        Some(search.fork())
    }

    /// Returns true if the log has a different record at one of this node's offsets, or never had one there.
    async fn differs_at(&self, offset: u64) -> Option<bool> {
        let Self { own, theirs, .. } = self;
        if offset < theirs.first {
            // Retention has removed the replica's record. Timestamps only increase within a log, so a record that both
            // sides had can't be newer than the oldest remaining one.
            let oldest_unix_ms = match theirs.next_held(theirs.first) {
                Some(oldest) => *self.replica_page(oldest).await?.unix_ms.first()?,
                None => theirs.last_unix_ms,
            };
            if *self.log.read(offset).await.ok()??.unix_ms.first()? > oldest_unix_ms {
                return Some(true);
            }
        }
        let restored_end = self.log.state.lock().restored_end;
        match fork::evidence(own, theirs, restored_end, offset) {
            ForkEvidence::Same => Some(false),
            ForkEvidence::Different => Some(true),
            ForkEvidence::Pending => None,
            ForkEvidence::Compare(offset) => self.records_differ(offset).await,
        }
    }

    /// Compares the records at an offset that both nodes hold.
    async fn records_differ(&self, offset: u64) -> Option<bool> {
        let replica_page = self.replica_page(offset).await?;
        let local_page = self.log.read(offset).await.ok()??;
        Some(replica_page.rows().next() != local_page.rows().next())
    }

    async fn replica_page(&self, offset: u64) -> Option<RecordPage> {
        let query = LogQuery { log: self.log.id, read: Some(offset), ..LogQuery::default() };
        self.logs.ask(self.replica, query).await?.page
    }

    /// Re-appends this node's records starting at `offset`. Returns how many were appended.
    async fn reappend_from(&self, mut offset: u64) -> Option<u64> {
        let appender = self.logs.reach.borrow().own ^ self.log.id;
        let mut moved = 0;
        while let Some(first) = self.own.next_held(offset) {
            let page: RecordPage = self.log.read(first).await.ok()??;
            offset = page.end();
            moved += offset - first;
            let dated = page.rows().map(|(_, unix_ms, encoded)| encoded::dated(&encoded, unix_ms));
            let records = dated.map(|record| Submission { record, ..Submission::default() }).collect();
            let append = Some(AppendRequest { appender, number: first, records, is_late: true });
            let head = self.log.state.lock().layout.head();
            self.logs.ask(head, LogQuery { log: self.log.id, append, ..LogQuery::default() }).await?.receipt?;
        }
        Some(moved)
    }

    /// Clears the replica, keeping the records before `offset` in the files.
    async fn drop_from(&self, offset: u64) -> Option<()> {
        let recent = self.log.state.lock().recent_rows().filter(|row| row.0 < offset).collect();
        let host = self.logs.host()?;
        maintenance::write(&host, self.log, recent).await.ok()?;
        self.log.with_files(move |files| files.truncate(offset)).await.ok()?;
        let (done, is_durable) = oneshot::channel();
        self.logs.send_input(Input::Reset(self.log.id, done));
        is_durable.await.ok()?;
        *self.log.last.lock().await = Default::default();
        Some(())
    }
}
