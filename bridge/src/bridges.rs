//! Handle to all of a broker's bridges.

use std::{sync::Arc, time::Duration};

use primer::frontend::definitions::{Catalog, DefinitionAuthor};
use primer_broker::bridging::BridgeHandle;
use primer_diagnostic::Diagnostic;

use crate::{
    bridge::{BridgeServices, Dialer},
    catalog::{self, BridgeCatalog},
    cluster_stats,
    definition::BridgeDefinition,
    handler, handshake,
    registry::BridgeRegistry,
    status::BridgeStatus,
};

/// A broker's bridges. They run until [`stop`](Self::stop) is called or the broker stops.
#[derive(Debug, Clone)]
pub struct Bridges(Arc<BridgeRegistry>);

impl Bridges {
    /// Prepares a broker's bridges. [`define`](Self::define) bridges if needed, then call [`run`](Self::run).
    ///
    /// Do all this in the `prepare` function of [`Broker::start_bridging`](primer_broker::Broker::start_bridging), so
    /// that no publish is missed.
    #[must_use]
    pub fn new(broker: &BridgeHandle) -> Self {
        let dialer: Dialer = Arc::new(|server| Box::pin(handshake::dial(server)));
        Self::with_dialer(broker, dialer, primer::frontend::system::random())
    }

    /// Like [`new`](Self::new), but the host program opens the connections, for example simulated ones. `seed`
    /// determines the delays between connection attempts.
    #[must_use]
    pub fn with_dialer(broker: &BridgeHandle, dialer: Dialer, seed: u64) -> Self {
        let registry =
            BridgeRegistry::new(BridgeServices { broker: broker.clone(), dialer, seed, changed: Arc::default() });
        broker.node().backend().set_commands("bridge", Arc::new(handler::router(Arc::downgrade(&registry))));
        cluster_stats::serve(&registry);
        Self(registry)
    }

    /// Starts all stored bridges.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn run(&self) {
        self.0.run();
    }

    /// Creates, replaces or (with `None`) removes a bridge on all nodes. No message is lost.
    ///
    /// # Errors
    /// Returns an error if the definition is invalid or cannot be stored.
    pub fn define(&self, name: &str, definition: Option<&BridgeDefinition>) -> Result<(), Diagnostic> {
        definition
            .map_or(Ok(()), |definition| catalog::check(&self.0, name, definition, DefinitionAuthor::Configuration))?;
        self.0.define(&mut self.0.state.lock(), name, definition)
    }

    /// Returns the catalog of bridge definitions.
    #[must_use]
    pub fn catalog(&self) -> Arc<dyn Catalog> {
        Arc::new(BridgeCatalog(Arc::clone(&self.0)))
    }

    /// Returns the status of each bridge, sorted by name.
    pub async fn statuses(&self) -> Vec<BridgeStatus> {
        self.0.statuses(|_| true).await
    }

    /// Stops all bridges. Each waits up to `deadline` for outstanding acknowledgments or, without a data directory, for
    /// its outbox to drain. Later publishes are still added to the outboxes.
    pub async fn stop(&self, deadline: Duration) {
        self.0.stop(deadline).await;
    }
}
