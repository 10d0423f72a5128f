//! State that all connections of a broker share, as parts that own their fields.
//!
//! A function that needs one or two parts takes those. A function takes the whole [`Hub`] if it needs more, or if it
//! leaves work for another thread.

use std::{
    sync::{Arc, OnceLock, Weak},
    task::{Wake, Waker},
    time::Duration,
};

use primer::internal::{
    frontend::{DataPlane, name},
    tls::Tokens,
};

use super::{
    Subscription, recent_packets::RecentPackets, registry::Registry, replication_state::Replication, reserve::Reserve,
    uncommitted::Uncommitted, user_budget::Tenants, will::WaitingWills,
};
use crate::{
    access::{Authenticator, Decider},
    access_control::AccessControl,
    bridge_routes::Outlets,
    certificate_renewal::CertificateRenewal,
    diagnostics::Diagnostics,
    http_leases::Pulls,
    loops::Loops,
    options::Options,
    settings::Settings,
    shutdown::Shutdown,
    stats::Stats,
    timers::Timers,
};

/// The node with its clock and its memory budget, the routing table, and the retained messages.
pub(crate) type Plane = DataPlane<Subscription>;

/// State that all connections of a broker share.
pub(crate) struct Hub {
    pub(crate) settings: Settings,
    pub(crate) plane: Plane,
    pub(crate) access: AccessControl,
    pub(crate) stats: Stats,
    pub(crate) diagnostics: Diagnostics,
    pub(crate) certificate_renewal: CertificateRenewal,
    pub(crate) timers: Timers,
    pub(crate) shutdown: Shutdown,
    pub(crate) registry: Registry,
    /// Users and addresses that share the budgets.
    pub(crate) tenants: Tenants,
    pub(crate) reserve: Reserve,
    pub(crate) recent_packets: RecentPackets,
    /// State of the replicated sessions.
    pub(crate) replication: Replication,
    /// Moves of data that depend on pending commits.
    pub(crate) uncommitted: Uncommitted,
    pub(crate) waiting_wills: WaitingWills,
    pub(crate) outlets: Outlets,
    pub(crate) loops: Arc<Loops>,
    pub(crate) pulls: Pulls,
    /// Cluster invitations that this node has issued.
    pub(crate) invitations: Arc<Tokens>,
    /// Hasher with one seed per process. The fast variant is not suitable: with every fiftieth seed, neighbouring keys
    /// get the same bits, and a sticky share group sent the messages of all publishers to one member.
    pub(crate) hasher: primer::internal::system::HashState,
    me: OnceLock<Weak<Self>>,
}

impl Hub {
    pub(crate) fn new(
        options: Options,
        authenticator: Arc<dyn Authenticator>,
        decider: Box<dyn Decider>,
        secret: [u8; 32],
    ) -> Self {
        let plane = DataPlane::new(&options.node);
        Self {
            loops: Arc::new(Loops::new(&secret, options.data.as_ref().map(|data| &*data.directory))),
            replication: Replication::new(&options.cluster),
            access: AccessControl::new(plane.node.clone(), authenticator, decider, secret),
            diagnostics: Diagnostics::new(plane.node.clone(), plane.clock.clone(), options.node_name.clone()),
            settings: Settings::new(options),
            plane,
            stats: Stats::default(),
            certificate_renewal: CertificateRenewal::default(),
            timers: Timers::new(),
            shutdown: Shutdown::default(),
            registry: Registry::default(),
            tenants: Tenants::default(),
            reserve: Reserve::default(),
            recent_packets: RecentPackets::default(),
            uncommitted: Uncommitted::default(),
            waiting_wills: WaitingWills::default(),
            outlets: Outlets::default(),
            pulls: Pulls::default(),
            invitations: Arc::default(),
            hasher: primer::internal::system::hash_state(),
            me: OnceLock::new(),
        }
    }

    /// Returns a handle of the hub, for work that continues on another thread.
    pub(crate) fn me(&self) -> Option<Arc<Self>> {
        self.me.get()?.upgrade()
    }

    pub(crate) fn set_me(&self, me: Weak<Self>) {
        // Only the first call has an effect.
        let _ = self.me.set(me);
    }

    /// Counts a change of limits or listeners that is in effect, and wakes the connections, which then follow it.
    pub(crate) fn note_reload(&self) {
        self.settings.count_reload();
        for session in self.registry.all().iter().filter(|session| session.is_online()) {
            session.lock().attachment.wake();
        }
    }

    /// Counts messages of sessions that have too few copies.
    pub(crate) fn count_under_replicated(&self, messages: u64) {
        self.stats.counters.short.add(messages);
        if messages > 0 && self.replication.expects_copies() {
            self.plane.node.backend().set_frontend_under_replicated(true);
        }
    }

    /// Returns the number of delayed messages, in the whole cluster.
    pub(crate) fn delayed(&self) -> usize {
        self.plane.node.find_queue(name::DELAYED).map_or(0, |queue| queue.info().messages)
    }

    /// Returns true if a subscription at this node matches a topic.
    pub(crate) fn has_subscribers(&self, topic: &str) -> bool {
        let mut has_match = false;
        self.plane.routes.read().matching(topic, |_| has_match = true);
        has_match
    }

    pub(crate) fn uptime(&self) -> Duration {
        Duration::from_millis(self.plane.clock.now_ms())
    }
}

/// Waker of the housekeeper.
struct Alarm(Weak<Hub>);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        if let Some(hub) = self.0.upgrade() {
            hub.timers.wake_housekeeper();
        }
    }
}

/// Returns a waker for the housekeeper.
pub(crate) fn alarm(hub: &Arc<Hub>) -> Waker {
    Waker::from(Arc::new(Alarm(Arc::downgrade(hub))))
}

impl std::fmt::Debug for Hub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hub").field("connections", &self.stats.connections.get()).finish_non_exhaustive()
    }
}
