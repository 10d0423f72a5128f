//! Changes of the directory, and a node that stops.

use std::sync::Arc;

use primer_mesh::log::{
    Amendment,
    wire::{ClosedRange, Layout},
};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    definition::LogDefinition,
    error::LogError,
    handle::Log,
    limits::{BEAT, DECISION_S},
    logs::{Input, Logs},
    shared_log::SharedLog,
};

impl Log {
    /// Changes the definition.
    ///
    /// # Errors
    /// Fails if the definition is invalid, or if no majority of the voters answers.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be made.
    pub async fn redefine(&self, definition: &LogDefinition) -> Result<(), LogError> {
        let layout = definition.layout(self.logs().find(&self.name).await?.id, &self.name)?;
        self.logs().check_room(&layout)?;
        self.logs().amend(Amendment::Alter(layout)).await
    }

    /// Continues a log whose replicas are all gone for good, at the next multiple of 10^12 as its offset. Records and
    /// positions of groups that only these replicas have are lost.
    ///
    /// # Errors
    /// Fails if a replica answers, or if no majority of the voters does.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be made.
    pub async fn force_close(&self) -> Result<(), LogError> {
        let log = self.logs().find(&self.name).await?;
        let layout = log.state.lock().layout.clone();
        let view = self.logs().reach.borrow().view.clone();
        if layout.chain.iter().any(|incarnation| view.get(*incarnation).is_some()) {
            return Err(LogError::NotLost("a replica answers, and continues the log once enough voters do"));
        }
        let mut best = None;
        for peer in view.peers.iter().filter(|peer| !peer.is_witness) {
            best = best
                .max(self.logs().status_at(&log, peer.incarnation).await.map(|status| (status.end, peer.incarnation)));
        }
        let chain = vec![best.ok_or(LogError::Blocked)?.1];
        self.logs().amend(Amendment::Close(log.id, ClosedRange { epoch: layout.epoch, end: None }, chain)).await
    }
}

impl Logs {
    /// Waits for the decision, and a moment for the other nodes to learn it.
    pub(super) async fn amend(&self, amendment: Amendment) -> Result<(), LogError> {
        self.tell(Input::Amend(amendment.clone()));
        self.until(DECISION_S, |catalog| !catalog.directory.lacks(&amendment)).await?;
        self.until(2, |catalog| catalog.is_spread).await.or(Ok(()))
    }

    pub(super) async fn flush(&self) {
        if !self.catalog.borrow().directory.voters.is_empty() {
            let (done, flushed) = oneshot::channel();
            self.tell(Input::Flush(done));
            // The store logs a failure of the disk.
            let _ = timeout(BEAT * DECISION_S, flushed).await;
        }
    }

    pub(super) fn check_room(&self, new: &Layout) -> Result<(), LogError> {
        let has_room = self.catalog.borrow().directory.has_room_for(new, self.record_bytes_max());
        if has_room { Ok(()) } else { Err(LogError::TooMany("logs")) }
    }

    pub(super) async fn keep_defining(self: Arc<Self>, name: String) {
        while self.carry_out_definition(&name).await == Some(false) {
            sleep(BEAT).await;
        }
    }

    /// Returns true once the latest definition of a log is carried out, or cannot be.
    async fn carry_out_definition(&self, name: &str) -> Option<bool> {
        let host = self.host()?;
        let wanted = self.defined.lock().get(name).cloned()?;
        let done = match host.create_log(name, LogDefinition::clone(&wanted)).await {
            Err(LogError::Exists(_)) => host
                .log(name)
                .ok()?
                .redefine(&wanted)
                .await
                .inspect(|()| tracing::warn!("The configuration replaces the definition of the log {name:?}")),
            created => created.map(drop),
        };
        match done {
            Err(LogError::Blocked) => return Some(false),
            Err(error) => tracing::error!("Cannot define the log {name:?}: {error}"),
            Ok(()) => {}
        }
        let is_latest = self.defined.lock().extract_if(.., |_, latest| Arc::ptr_eq(latest, &wanted)).count() > 0;
        self.bind();
        Some(is_latest)
    }

    /// Returns true if a replica that stays has all records of this node.
    pub(super) async fn is_copied(self: &Arc<Self>, log: &SharedLog, stays: impl Fn(u64) -> bool) -> bool {
        let (own, chain) = {
            let state = log.state.lock();
            (state.status(), state.layout.chain.clone())
        };
        for incarnation in chain.into_iter().filter(|incarnation| stays(*incarnation)) {
            if self.status_at(log, incarnation).await.is_some_and(|other| own.is_covered_by(&other)) {
                return true;
            }
        }
        !own.is_member && own.held.is_empty()
    }
}
