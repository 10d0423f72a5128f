//! State of a node, shared by all its handles.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use primer_mesh::session::View;

use crate::{
    budget::Budget,
    calls::Calls,
    clock::Clock,
    cluster::{Channels, Cluster, saved_rows::SavedRows},
    commands::CommandHandlers,
    drops::Drops,
    ingress::Ingress,
    journal::Journal,
    keyed::content::KeyedTables,
    log_port::LogPort,
    publish::Frontend,
    queue::{PendingDeadLetters, Registry, Timers, cluster::replicator::Replicator},
    subscription::Subscriptions,
    table::Tables,
};

/// State of a node. Contains no handles, so that it is freed with the last handle.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) clock: Clock,
    pub(crate) budget: Arc<Budget>,
    pub(crate) drops: Arc<Drops>,
    pub(crate) registry: Registry,
    pub(crate) timers: Arc<Timers>,
    pub(crate) dead_letters: PendingDeadLetters,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) calls: Calls,
    pub(crate) tables: Tables,
    pub(crate) keyed: KeyedTables,
    pub(crate) commands: CommandHandlers,
    /// Name under which the node replies to calls while it has no cluster.
    pub(crate) name: Mutex<String>,
    ingress: OnceLock<Arc<dyn Ingress>>,
    frontend: OnceLock<Arc<dyn Frontend>>,
    journal: OnceLock<Journal>,
    runtime: OnceLock<tokio::runtime::Handle>,
    cluster: OnceLock<Cluster>,
    pub(crate) saved_rows: Mutex<SavedRows>,
    pub(crate) channels: Channels,
    /// Locked while a queue takes over its definition from the cluster.
    pub(crate) definition_order: Mutex<()>,
    pub(crate) logs: OnceLock<Box<dyn LogPort>>,
    /// True if any log is bound to topics.
    pub(crate) has_bound_logs: AtomicBool,
    pub(crate) replicator: Arc<Replicator>,
    is_stopping: AtomicBool,
}

impl Inner {
    pub(crate) fn new(memory_bytes_max: usize) -> Self {
        Self {
            clock: Clock::start(),
            budget: Arc::new(Budget::new(memory_bytes_max)),
            drops: Arc::default(),
            registry: Registry::default(),
            timers: Arc::default(),
            dead_letters: PendingDeadLetters::default(),
            subscriptions: Subscriptions::default(),
            calls: Calls::default(),
            tables: Tables::default(),
            keyed: KeyedTables::default(),
            name: Mutex::default(),
            commands: CommandHandlers::default(),
            ingress: OnceLock::new(),
            frontend: OnceLock::new(),
            journal: OnceLock::new(),
            runtime: OnceLock::new(),
            cluster: OnceLock::new(),
            saved_rows: Mutex::default(),
            channels: Channels::default(),
            definition_order: Mutex::default(),
            logs: OnceLock::new(),
            has_bound_logs: AtomicBool::new(false),
            replicator: Arc::default(),
            is_stopping: AtomicBool::new(false),
        }
    }

    pub(crate) fn journal(&self) -> Option<&Journal> {
        self.journal.get()
    }

    /// Returns the ingress, which processes publishes before they are routed.
    pub(crate) fn ingress(&self) -> Option<&Arc<dyn Ingress>> {
        self.ingress.get()
    }

    pub(crate) fn set_ingress(&self, ingress: Arc<dyn Ingress>) {
        // Only the first call has an effect.
        let _ = self.ingress.set(ingress);
    }

    /// Returns the nodes with which this one replicates queues; `None` without a cluster.
    pub(crate) fn queue_view(&self) -> Option<Arc<View>> {
        Some(Arc::clone(self.cluster()?.membership().queues()))
    }

    /// Returns true if the node is in a cluster, and a member may be missing.
    pub(crate) fn lacks_members(&self) -> bool {
        self.cluster().is_some_and(|cluster| !cluster.has_ended() && cluster.membership().lacks_members())
    }

    pub(crate) fn frontend(&self) -> Option<&Arc<dyn Frontend>> {
        self.frontend.get()
    }

    pub(crate) fn set_frontend(&self, frontend: Arc<dyn Frontend>) {
        // Only the first call has an effect.
        let _ = self.frontend.set(frontend);
    }

    pub(crate) fn keep_in(&self, journal: Journal) {
        // Only the first call has an effect.
        let _ = self.journal.set(journal);
    }

    /// Returns the runtime of the host program once the node is running.
    pub(crate) fn runtime(&self) -> Option<&tokio::runtime::Handle> {
        self.runtime.get()
    }

    pub(crate) fn run_on(&self, runtime: tokio::runtime::Handle) {
        // Only the first call has an effect.
        let _ = self.runtime.set(runtime);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub(crate) fn begin_stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.logs.get().into_iter().for_each(|logs| logs.end());
        self.cluster().into_iter().for_each(Cluster::stop);
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.cluster.get()
    }

    /// Sets the cluster. Further calls have no effect.
    pub(crate) fn join(&self, cluster: Cluster) {
        // Only the first call has an effect.
        let _ = self.cluster.set(cluster);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.logs.get().into_iter().for_each(|logs| logs.end());
    }
}
