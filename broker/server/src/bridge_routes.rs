//! Outlets, which route topics to the queues of this broker's bridges.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::RwLock;
use primer::Queue;
use primer_core::topic;

use crate::access::Identity;

/// The outgoing routes of one bridge.
#[derive(Debug)]
pub struct Outlet {
    /// The bridge's identity for ACL checks. Messages it publishes are not sent back out through this outlet.
    pub identity: Arc<Identity>,
    /// The routes, in order. The first match wins.
    pub routes: Vec<OutletRoute>,
    /// How long a publisher waits for the remote's acknowledgement instead of a commit, in milliseconds.
    pub hold_ms: u64,
    /// State shared with the bridge.
    pub state: Arc<OutletState>,
}

/// Outlet state that survives route changes.
#[derive(Debug, Default)]
pub struct OutletState {
    /// True while the bridge is connected on any node.
    pub is_connected: AtomicBool,
    /// Number of messages withheld from the bridge by the ACL.
    pub denied: AtomicU64,
}

/// Routes matching topics to a queue.
#[derive(Debug, Clone)]
pub struct OutletRoute {
    /// Filter that selects the route's topics.
    pub filter: String,
    /// Topic filters to exclude from the route.
    pub except: Vec<String>,
    /// Queue that receives matching messages.
    pub queue: Queue,
    /// TTL for messages that have no expiry of their own, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// True if the route accepts messages only while the bridge is connected.
    pub is_live_only: bool,
    /// Queue for a live-only route's retained messages. They represent state, so they must reach the remote even after
    /// an outage.
    pub retained_queue: Option<Queue>,
    /// True if live messages are sent ahead of the backlog from an outage.
    pub is_live_first: bool,
}

impl OutletRoute {
    /// Returns the queue, if any, that accepts a message even while the bridge is disconnected.
    #[must_use]
    pub fn offline_queue(&self, retain: bool) -> Option<&Queue> {
        if self.is_live_only { self.retained_queue.as_ref().filter(|_| retain) } else { Some(&self.queue) }
    }
}

impl Outlet {
    pub(crate) fn route_of(&self, name: &str) -> Option<&OutletRoute> {
        let matches = |filter: &String| topic::matches(filter, name);
        self.routes.iter().find(|route| matches(&route.filter) && !route.except.iter().any(matches))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Outlets {
    all: RwLock<Arc<[Arc<Outlet>]>>,
    /// Avoids taking the lock when there are no bridges.
    is_any: AtomicBool,
}

impl Outlets {
    pub(crate) fn set(&self, outlets: Vec<Arc<Outlet>>) {
        let mut all = self.all.write();
        self.is_any.store(!outlets.is_empty(), Ordering::Relaxed);
        *all = outlets.into();
    }

    #[inline]
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Ordering::Relaxed)
    }

    pub(crate) fn all(&self) -> Arc<[Arc<Outlet>]> {
        Arc::clone(&self.all.read())
    }
}
