//! Changes of the directory, and a node that stops.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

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
    limits::{BEAT, RETRY},
    logs::{Input, Logs},
    outbox,
    shared_log::SharedLog,
};
use crate::{
    node::{Backend, Node},
    system::random,
};

/// Time to wait for a decision, in seconds.
const DECISION_S: u32 = 6;

/// # Logs
impl Node {
    /// Returns a log.
    ///
    /// # Errors
    /// Fails if the log does not exist.
    pub fn log(&self, name: &str) -> Result<Log, LogError> {
        let log = self.logs().knows(name).then(|| self.backend().awaited_log(name));
        log.ok_or_else(|| LogError::Unknown(name.to_owned()))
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
        let logs = self.logs();
        let mut layout = definition.layout(random(), name)?;
        if logs.catalog.borrow().directory.named(name).is_none() {
            logs.check_room(&layout)?;
            logs.tell(Input::Found);
            logs.until(DECISION_S, |catalog| !catalog.directory.voters.is_empty()).await?;
            layout.chain = Some(logs.reach.borrow().view.chain(&layout, |_| true))
                .filter(|chain| !chain.is_empty())
                .ok_or(LogError::Blocked)?;
            logs.amend(Amendment::Create(layout)).await?;
        }
        let is_same = *logs.find(name).await?.definition() == definition;
        if is_same { self.log(name) } else { Err(LogError::Exists(name.to_owned())) }
    }

    /// Deletes a log with its records and groups, at all nodes.
    ///
    /// # Errors
    /// Fails if the log does not exist, or if no majority of the voters answers.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be made.
    pub async fn delete_log(&self, name: &str) -> Result<(), LogError> {
        self.logs().amend(Amendment::Delete(self.logs().find(name).await?.id)).await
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
        let logs = self.logs();
        let directory = logs.catalog.borrow().directory.clone();
        let reach = logs.reach.borrow().clone();
        if directory.voters.is_empty() || directory.is_majority(|voter| reach.view.get(voter).is_some()) {
            return Err(LogError::NotLost("enough voters answer"));
        }
        logs.tell(Input::Promote);
        logs.until(DECISION_S, |catalog| catalog.directory.rank.era != directory.rank.era).await
    }
}

impl Backend<'_> {
    /// Returns a log that need not exist. [`Log::resume`] and consumers wait until it does.
    #[must_use]
    pub fn awaited_log(self, name: &str) -> Log {
        Log { node: self.node.clone(), name: name.into(), filter: None, is_provisional: false }
    }

    /// Creates or changes a log as soon as the voters answer. Its bindings hold at once. For a configuration.
    ///
    /// # Errors
    /// Fails if the name or the definition is invalid.
    ///
    /// # Panics
    /// Panics if the node does not run yet, and the call is outside of a tokio runtime.
    pub fn define_log(self, name: &str, definition: LogDefinition) -> Result<(), LogError> {
        definition.check(name)?;
        let logs = Arc::clone(self.node.logs());
        let name = name.to_owned();
        let is_pending = logs.defined.lock().insert(name.clone(), Arc::new(definition)).is_some();
        logs.bind();
        if !is_pending {
            logs.spawn(Arc::clone(&logs).keep_defining(name));
        }
        Ok(())
    }

    /// Returns true if the logs lose nothing, and go on, when this node hands over and stops.
    pub async fn are_logs_safe(self) -> bool {
        let logs = self.node.logs();
        let directory = logs.catalog.borrow().directory.clone();
        let reach = logs.reach.borrow().clone();
        let is_draining =
            self.node.cluster().is_some_and(|one| one.peers().first().is_some_and(|own| own.member.is_draining));
        let stays = |incarnation| reach.stays(incarnation);
        let mut is_safe = directory.outlasts_stop(&reach, logs.catalog.borrow().is_spread, is_draining);
        for log in logs.all() {
            is_safe &= outbox::bytes(self.node, &log.name()) == 0;
            is_safe = is_safe && !(is_draining && log.state.lock().is_head) && logs.is_copied(&log, stays).await;
        }
        is_safe
    }

    /// Waits until appends and acknowledgements so far are durable, for `patience` or a second at most. For a node that
    /// is about to stop.
    pub async fn flush_logs(self, patience: Duration) {
        let logs = self.node.logs();
        logs.is_flushing.store(true, Ordering::Relaxed);
        let finished = async {
            while Arc::strong_count(&logs.unfinished) > 1 {
                sleep(RETRY).await;
            }
        };
        // Records that are not finished in time are not acknowledged.
        let _ = timeout(patience.max(BEAT), finished).await;
        logs.flush().await;
    }

    /// Returns true if each log has the replicas that it should have, and this node has no older records to fetch.
    #[must_use]
    pub fn are_logs_placed(self) -> bool {
        let logs = self.node.logs();
        let view = logs.reach.borrow().view.clone();
        logs.all().iter().all(|log| {
            let state = log.state.lock();
            !state.is_filling && !view.is_misplaced(&state.layout)
        })
    }
}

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
    async fn amend(&self, amendment: Amendment) -> Result<(), LogError> {
        self.tell(Input::Amend(amendment.clone()));
        self.until(DECISION_S, |catalog| !catalog.directory.lacks(&amendment)).await?;
        self.until(2, |catalog| catalog.is_spread).await.or(Ok(()))
    }

    async fn flush(&self) {
        if !self.catalog.borrow().directory.voters.is_empty() {
            let (done, flushed) = oneshot::channel();
            self.tell(Input::Flush(done));
            // The store logs a failure of the disk.
            let _ = timeout(BEAT * DECISION_S, flushed).await;
        }
    }

    fn check_room(&self, new: &Layout) -> Result<(), LogError> {
        let has_room = self.catalog.borrow().directory.has_room_for(new, self.record_bytes_max());
        if has_room { Ok(()) } else { Err(LogError::TooMany("logs")) }
    }

    async fn keep_defining(self: Arc<Self>, name: String) {
        while self.carry_out_definition(&name).await == Some(false) {
            sleep(BEAT).await;
        }
    }

    /// Returns true once the latest definition of a log is carried out, or cannot be.
    async fn carry_out_definition(&self, name: &str) -> Option<bool> {
        let node = self.node()?;
        let wanted = self.defined.lock().get(name).cloned()?;
        let done = match node.create_log(name, LogDefinition::clone(&wanted)).await {
            Err(LogError::Exists(_)) => node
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
    async fn is_copied(self: &Arc<Self>, log: &SharedLog, stays: impl Fn(u64) -> bool) -> bool {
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
