//! A node's components, which live as long as any of its handles.

use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

use super::publish::Frontend;
use crate::{
    cluster::Cluster,
    commands::CommandHandlers,
    log::host::LogHost,
    message::ingress::Ingress,
    queue::{queues::Queues, request_reply::Calls},
    services::NodeServices,
    subscription::LocalSubscriptions,
    table::{Tables, keyed::content::KeyedTables},
};

/// Owns all of a node's components. Holds no handles itself, so it is freed when the last handle is dropped.
#[derive(Debug)]
pub(crate) struct NodeParts {
    pub(crate) log_host: Arc<LogHost>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) subscriptions: Arc<LocalSubscriptions>,
    pub(crate) calls: Calls,
    pub(crate) tables: Arc<Tables>,
    pub(crate) keyed: KeyedTables,
    pub(crate) commands: CommandHandlers,
    /// Name that the node uses in call replies while it is not in a cluster.
    pub(crate) name: Mutex<String>,
    ingress: OnceLock<Arc<dyn Ingress>>,
    frontend: OnceLock<Arc<dyn Frontend>>,
    pub(crate) services: Arc<NodeServices>,
}

impl NodeParts {
    pub(crate) fn new(memory_bytes_max: usize) -> Arc<Self> {
        Arc::new_cyclic(|node| {
            let services = Arc::new(NodeServices::new(Weak::<Self>::clone(node), memory_bytes_max));
            let tables = Arc::new(Tables::new(Arc::clone(&services)));
            let queues = Arc::new(Queues::new(Arc::clone(&services), Arc::clone(&tables), Weak::<Self>::clone(node)));
            Self {
                log_host: Arc::new(LogHost::new(Arc::clone(&services), Arc::clone(&tables), Arc::clone(&queues))),
                queues,
                subscriptions: Arc::default(),
                calls: Calls::default(),
                tables,
                keyed: KeyedTables::default(),
                commands: CommandHandlers::default(),
                name: Mutex::default(),
                ingress: OnceLock::new(),
                frontend: OnceLock::new(),
                services,
            }
        })
    }

    /// Returns the ingress, which processes publishes before they are routed.
    pub(crate) fn ingress(&self) -> Option<&Arc<dyn Ingress>> {
        self.ingress.get()
    }

    pub(crate) fn set_ingress(&self, ingress: Arc<dyn Ingress>) {
        // Only the first call has an effect.
        let _ = self.ingress.set(ingress);
    }

    pub(crate) fn frontend(&self) -> Option<&Arc<dyn Frontend>> {
        self.frontend.get()
    }

    pub(crate) fn set_frontend(&self, frontend: Arc<dyn Frontend>) {
        // Only the first call has an effect.
        let _ = self.frontend.set(frontend);
        self.services.set_has_frontend();
    }

    pub(crate) fn begin_stop(&self) {
        self.services.set_stopping();
        self.log_host.end();
        self.services.cluster().into_iter().for_each(Cluster::stop);
    }
}

impl Drop for NodeParts {
    fn drop(&mut self) {
        self.log_host.end();
    }
}
