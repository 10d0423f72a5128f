//! Outlets: the topics for this broker's bridges, and the queues for the messages.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::RwLock;
use primer::Queue;
use primer_core::topic;

use crate::access::Identity;

/// Publishes for one bridge.
#[derive(Debug)]
pub struct Outlet {
    /// Identity of the bridge, for the ACL. Messages with this publisher stay here.
    pub identity: Arc<Identity>,
    /// Routes, of which the first that matches takes a message.
    pub routes: Vec<OutletRoute>,
    /// Time for which a publisher waits for the remote's acknowledgement in place of a commit, in milliseconds.
    pub hold_ms: u64,
    /// State shared with the bridge.
    pub state: Arc<OutletState>,
}

/// State of an outlet across changes of the routes.
#[derive(Debug, Default)]
pub struct OutletState {
    /// True while the bridge is connected, at any node.
    pub is_connected: AtomicBool,
    /// Number of messages that the ACL has kept from the bridge.
    pub denied: AtomicU64,
}

/// Topics that go into one queue.
#[derive(Debug, Clone)]
pub struct OutletRoute {
    /// Topic filter.
    pub filter: String,
    /// Filters of topics that the route leaves out.
    pub except: Vec<String>,
    /// Queue of the messages.
    pub queue: Queue,
    /// Time to live of messages without a message expiry, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// True if the route takes messages only while the bridge is connected.
    pub is_live_only: bool,
    /// Queue for the retained messages of a live-only route. They are state, and have to reach the remote also after
    /// an outage.
    pub retained_queue: Option<Queue>,
    /// True if the messages of an outage wait behind later messages.
    pub is_live_first: bool,
}

impl OutletRoute {
    /// Returns the queue that takes a message also while the bridge is not connected, if there is one.
    #[must_use]
    pub fn lasting_queue(&self, retain: bool) -> Option<&Queue> {
        if self.is_live_only { self.retained_queue.as_ref().filter(|_| retain) } else { Some(&self.queue) }
    }
}

impl Outlet {
    pub(crate) fn route_of(&self, name: &str) -> Option<&OutletRoute> {
        let matches = |filter: &String| topic::matches(filter, name);
        self.routes.iter().find(|route| matches(&route.filter) && !route.except.iter().any(matches))
    }
}

/// Outlets of a broker.
#[derive(Debug, Default)]
pub(crate) struct Outlets {
    all: RwLock<Arc<[Arc<Outlet>]>>,
    /// Saves the lock in a broker without bridges.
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
