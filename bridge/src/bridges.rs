//! Handle of all bridges of a broker.

use std::{sync::Arc, time::Duration};

use primer_broker::bridging::Bridging;

use crate::{
    bridge::Dialer, cluster_stats, definition::BridgeDefinition, handler, handshake, registry::Registry,
    status::BridgeStatus, supervisor::BridgeServices,
};

/// The bridges of a broker, running until [`stop`](Self::stop), or until the broker stops.
#[derive(Debug, Clone)]
pub struct Bridges(Arc<Registry>);

impl Bridges {
    /// Starts the bridges of a configuration, and those that commands have created. Call this in the `prepare` of
    /// [`Broker::start_bridging`](primer_broker::Broker::start_bridging), so that no publish is missed. A definition
    /// that fails its [check](BridgeDefinition::check) is logged and left out.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    #[must_use]
    pub fn start(broker: &Bridging, configured: Vec<(String, BridgeDefinition)>) -> Self {
        let dialer: Dialer = Arc::new(|server| Box::pin(handshake::dial(server)));
        Self::start_with(broker, configured, dialer, primer::internal::system::random())
    }

    /// Starts the bridges like [`start`](Self::start), with connections that the host program opens, such as
    /// simulated ones. `seed` decides the pauses between attempts to connect.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    #[must_use]
    pub fn start_with(
        broker: &Bridging,
        configured: Vec<(String, BridgeDefinition)>,
        dialer: Dialer,
        seed: u64,
    ) -> Self {
        let registry = Registry::start(
            BridgeServices { broker: broker.clone(), dialer, seed, changed: Arc::default() },
            configured,
        );
        broker.node().backend().set_commands("bridge", Arc::new(handler::router(Arc::downgrade(&registry))));
        cluster_stats::serve(&registry);
        Self(registry)
    }

    /// Replaces the bridges of the configuration. Unchanged parts keep running, and no message is lost.
    pub fn reconfigure(&self, configured: Vec<(String, BridgeDefinition)>) {
        self.0.reconfigure(configured);
    }

    /// Returns the status of each bridge, sorted by name.
    pub async fn statuses(&self) -> Vec<BridgeStatus> {
        self.0.statuses(|_| true).await
    }

    /// Stops all bridges. Each waits up to `deadline` for open acknowledgements, or, without a data directory,
    /// for the whole outbox. Later publishes still reach the outboxes.
    pub async fn stop(&self, deadline: Duration) {
        self.0.stop(deadline).await;
    }
}
