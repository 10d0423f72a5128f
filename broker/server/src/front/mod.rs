//! Connections before they have a session: listeners, transports, CONNECT and authentication.
//!
//! [`Front`] is the state that listeners and handshakes share.

pub(crate) mod admission;
pub(crate) mod arrival;
pub(crate) mod authentication;
pub(crate) mod handshake;
pub(crate) mod linger;
pub(crate) mod listener;
pub(crate) mod login_throttle;
mod newest_first;
pub(crate) mod rate;
pub mod readiness;
mod request;
pub mod transport;

use std::sync::Arc;

use parking_lot::Mutex;
use primer::internal::frontend::Budget;

use crate::{
    front::{arrival::Order, listener::set::Listeners, login_throttle::LoginThrottle, rate::Bucket},
    hub::Hub,
    limits::STRANGERS_SHARE,
};

/// State that listeners and handshakes share. Connections with a session need only the [`Hub`].
pub(crate) struct Front {
    pub(crate) hub: Arc<Hub>,
    pub(crate) listeners: Listeners,
    /// Order in which connections and their CONNECT packets arrived.
    pub(crate) order: Arc<Order>,
    pub(crate) accept_rate: Mutex<Bucket>,
    /// Memory for large packets of clients that are not authenticated yet.
    pub(crate) strangers: Budget,
    pub(crate) login_throttle: LoginThrottle,
}

impl Front {
    pub(crate) fn new(hub: Arc<Hub>) -> Self {
        let accept_rate = Mutex::new(Bucket::new(hub.settings.options().connection_rate_max));
        let strangers = Budget::new(hub.plane.budget.limit() / STRANGERS_SHARE);
        Self {
            hub,
            listeners: Listeners::default(),
            order: Arc::default(),
            accept_rate,
            strangers,
            login_throttle: LoginThrottle::default(),
        }
    }

    /// Applies new limits of the hub.
    pub(crate) fn follow_options(&self) {
        let hub = &self.hub;
        *self.accept_rate.lock() = Bucket::new(hub.settings.options().connection_rate_max);
        self.strangers.set_limit(hub.plane.budget.limit() / STRANGERS_SHARE);
    }
}

impl std::fmt::Debug for Front {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Front").finish_non_exhaustive()
    }
}
