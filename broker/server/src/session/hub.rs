//! State shared by all of a broker's connections, split into self-contained parts.
//!
//! A function that needs only one or two parts takes those. It takes the whole [`Hub`] if it needs more, or if it hands
//! work to another thread.

use std::{
    sync::{Arc, OnceLock, Weak},
    task::{Wake, Waker},
    time::Duration,
};

use primer::frontend::{
    DataPlane,
    cluster::tls::Tokens,
    storage::{CommitId, NodeStorage},
};
use primer_core::queue::name;

use super::{
    recent_packets::RecentPackets, registry::SessionRegistry, replication_state::NodeReplication,
    reserve_state::OverloadReserve, shared::RoutedSubscription, uncommitted::UncommittedMoves, user_budget::Tenants,
    will::WaitingWills,
};
use crate::{
    access::{Authenticator, Authorizer},
    access_control::AccessControl,
    bridge_routes::Outlets,
    certificate_renewal::CertificateRenewal,
    diagnostics::Diagnostics,
    http_leases::OpenPulls,
    loops::LoopDetector,
    options::Options,
    settings::BrokerSettings,
    shutdown::Shutdown,
    stats::BrokerStats,
    timers::BrokerTimers,
};

/// The node with its clock and memory budget, the routing table, and the retained messages.
pub(crate) type Plane = DataPlane<RoutedSubscription>;

/// State shared by all of a broker's connections.
pub(crate) struct Hub {
    pub(crate) settings: BrokerSettings,
    pub(crate) plane: Plane,
    pub(crate) access: AccessControl,
    pub(crate) stats: BrokerStats,
    pub(crate) diagnostics: Diagnostics,
    pub(crate) certificate_renewal: CertificateRenewal,
    pub(crate) timers: BrokerTimers,
    pub(crate) shutdown: Shutdown,
    pub(crate) registry: SessionRegistry,
    /// Users and addresses that share the budgets.
    pub(crate) tenants: Tenants,
    pub(crate) reserve: OverloadReserve,
    pub(crate) recent_packets: RecentPackets,
    pub(crate) replication: NodeReplication,
    /// Data moves that depend on pending commits.
    pub(crate) uncommitted: UncommittedMoves,
    pub(crate) waiting_wills: WaitingWills,
    pub(crate) outlets: Outlets,
    pub(crate) loops: Arc<LoopDetector>,
    pub(crate) pulls: OpenPulls,
    /// Cluster invitations that this node has issued.
    pub(crate) invitations: Arc<Tokens>,
    /// Hasher with a per-process seed. The fast variant is unsuitable: with one seed in fifty, neighboring keys get the
    /// same bits, which made a sticky share group send every publisher's messages to one member.
    pub(crate) hasher: primer::frontend::system::HashState,
    me: OnceLock<Weak<Self>>,
}

impl Hub {
    pub(crate) fn new(
        options: Options,
        authenticator: Arc<dyn Authenticator>,
        decider: Box<dyn Authorizer>,
        secret: [u8; 32],
    ) -> Self {
        let plane = DataPlane::new(&options.node);
        Self {
            loops: Arc::new(LoopDetector::new(&secret, options.data.as_ref().map(|data| &*data.directory))),
            replication: NodeReplication::new(&options.cluster),
            access: AccessControl::new(plane.node.clone(), authenticator, decider, secret),
            diagnostics: Diagnostics::new(plane.node.clone(), plane.clock.clone(), options.node_name.clone()),
            settings: BrokerSettings::new(options),
            plane,
            stats: BrokerStats::default(),
            certificate_renewal: CertificateRenewal::default(),
            timers: BrokerTimers::new(),
            shutdown: Shutdown::default(),
            registry: SessionRegistry::default(),
            tenants: Tenants::default(),
            reserve: OverloadReserve::default(),
            recent_packets: RecentPackets::default(),
            uncommitted: UncommittedMoves::default(),
            waiting_wills: WaitingWills::default(),
            outlets: Outlets::default(),
            pulls: OpenPulls::default(),
            invitations: Arc::default(),
            hasher: primer::frontend::system::hash_state(),
            me: OnceLock::new(),
        }
    }

    /// Returns an owned handle to the hub, for work that continues on another thread.
    pub(crate) fn me(&self) -> Option<Arc<Self>> {
        self.me.get()?.upgrade()
    }

    pub(crate) fn set_me(&self, me: Weak<Self>) {
        // Only the first call has an effect.
        let _ = self.me.set(me);
    }

    /// Records that limits or listeners have changed, and wakes the connections so they apply the change.
    pub(crate) fn note_reload(&self) {
        self.settings.count_reload();
        for session in self.registry.all().iter().filter(|session| session.is_online()) {
            session.lock().attachment.wake();
        }
    }

    /// Associates the moves in a submitted batch with their commit, and wakes the housekeeper when it finishes if a
    /// share handover is waiting for it.
    pub(crate) fn track_commit(&self, storage: &NodeStorage, moved: Vec<u64>, commit: CommitId) {
        let has_leftover = self.uncommitted.track_commit(storage, moved, commit);
        if has_leftover && self.me().is_none_or(|hub| !storage.store().wake_when(commit, &alarm(&hub))) {
            self.timers.wake_housekeeper();
        }
    }

    /// Counts under-replicated session messages.
    pub(crate) fn count_under_replicated(&self, messages: u64) {
        self.stats.counters.under_replicated.add(messages);
        if messages > 0 && self.replication.expects_copies() {
            self.plane.node.backend().set_frontend_under_replicated(true);
        }
    }

    /// Returns the number of delayed messages across the cluster.
    pub(crate) fn delayed(&self) -> usize {
        self.plane.node.find_queue(name::DELAYED).map_or(0, |queue| queue.info().messages)
    }

    /// Returns true if a local subscription matches the topic.
    pub(crate) fn has_subscribers(&self, topic: &str) -> bool {
        let mut has_match = false;
        self.plane.routes.read().matching(topic, |_| has_match = true);
        has_match
    }

    pub(crate) fn uptime(&self) -> Duration {
        Duration::from_millis(self.plane.clock.now_ms())
    }
}

/// Wakes the housekeeper.
struct HousekeeperWaker(Weak<Hub>);

impl Wake for HousekeeperWaker {
    fn wake(self: Arc<Self>) {
        if let Some(hub) = self.0.upgrade() {
            hub.timers.wake_housekeeper();
        }
    }
}

/// Returns a waker for the housekeeper.
pub(crate) fn alarm(hub: &Arc<Hub>) -> Waker {
    Waker::from(Arc::new(HousekeeperWaker(Arc::downgrade(hub))))
}

impl std::fmt::Debug for Hub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hub").field("connections", &self.stats.connections.get()).finish_non_exhaustive()
    }
}
