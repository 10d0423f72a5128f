//! Services shared by all of a node's components, and the handles that keep a node alive.

use std::{
    any::Any,
    ops::Deref,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use primer_mesh::copies::placement::ClusterView;

use crate::{
    budget::Budget,
    clock::Clock,
    cluster::{Channels, Cluster, saved_rows::SavedRows},
    drops::Drops,
    store::{DiskError, NodeStorage},
};

/// A node's clock, memory budget, store and cluster.
#[derive(Debug)]
pub(crate) struct NodeServices {
    /// The owner of all of the node's components. Only its lifetime matters here.
    node: Weak<dyn Any + Send + Sync>,
    pub(crate) clock: Clock,
    pub(crate) budget: Arc<Budget>,
    pub(crate) drops: Arc<Drops>,
    storage: OnceLock<NodeStorage>,
    runtime: OnceLock<tokio::runtime::Handle>,
    cluster: OnceLock<Cluster>,
    pub(crate) saved_rows: Mutex<SavedRows>,
    pub(crate) channels: Channels,
    has_frontend: AtomicBool,
    is_stopping: AtomicBool,
}

/// A reference to one component that keeps the whole node alive. For example, a table only receives rows from other
/// nodes while its node is alive.
///
/// The node's own components must not store one, or the node would never be freed.
pub(crate) struct Handle<T> {
    part: Arc<T>,
    /// `None` if the handle was created while the node was being dropped.
    node: Option<Arc<dyn Any + Send + Sync>>,
}

impl NodeServices {
    pub(crate) fn new(node: Weak<dyn Any + Send + Sync>, memory_bytes_max: usize) -> Self {
        Self {
            node,
            clock: Clock::start(),
            budget: Arc::new(Budget::new(memory_bytes_max)),
            drops: Arc::default(),
            storage: OnceLock::new(),
            runtime: OnceLock::new(),
            cluster: OnceLock::new(),
            saved_rows: Mutex::default(),
            channels: Channels::default(),
            has_frontend: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// Returns a handle to one of this node's components.
    pub(crate) fn handle<T>(&self, part: &Arc<T>) -> Handle<T> {
        Handle { part: Arc::clone(part), node: self.node.upgrade() }
    }

    pub(crate) fn storage(&self) -> Option<&NodeStorage> {
        self.storage.get()
    }

    pub(crate) fn attach_storage(&self, storage: NodeStorage) {
        // Only the first call has an effect.
        let _ = self.storage.set(storage);
    }

    /// Returns the application's runtime once the node is running.
    pub(crate) fn runtime(&self) -> Option<&tokio::runtime::Handle> {
        self.runtime.get()
    }

    pub(crate) fn run_on(&self, runtime: tokio::runtime::Handle) {
        // Only the first call has an effect.
        let _ = self.runtime.set(runtime);
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.cluster.get()
    }

    /// Sets the cluster. Further calls have no effect.
    pub(crate) fn join(&self, cluster: Cluster) {
        // Only the first call has an effect.
        let _ = self.cluster.set(cluster);
    }

    /// Returns the nodes that this one replicates queues with, or `None` without a cluster.
    pub(crate) fn queue_view(&self) -> Option<Arc<ClusterView>> {
        Some(Arc::clone(self.cluster()?.membership().queues()))
    }

    /// Returns true if the node is in a cluster and a member may be missing.
    pub(crate) fn lacks_members(&self) -> bool {
        self.cluster().is_some_and(|cluster| !cluster.has_ended() && cluster.membership().lacks_members())
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Waits until all previous changes are durable.
    pub(crate) async fn sync(&self) -> Result<(), DiskError> {
        let Some(storage) = self.storage() else { return Ok(()) };
        storage.store().durable(storage.store().flush()).await
    }

    pub(crate) fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    /// Returns true if there is a frontend, which has its own messages in the store.
    pub(crate) fn has_frontend(&self) -> bool {
        self.has_frontend.load(Ordering::Acquire)
    }

    pub(crate) fn set_has_frontend(&self) {
        self.has_frontend.store(true, Ordering::Release);
    }
}

impl<T> Clone for Handle<T> {
    fn clone(&self) -> Self {
        Self { part: Arc::clone(&self.part), node: self.node.clone() }
    }
}

impl<T> Deref for Handle<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        &self.part
    }
}

/// Omits all fields, since logging a table would otherwise print much of its node.
impl<T> std::fmt::Debug for Handle<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Handle")
    }
}
