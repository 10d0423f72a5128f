//! Connections before they have a session: the listening sockets, the handshake, and the admission of a client.
//!
//! [`Acceptor`] is the state that listeners and handshakes share.

pub(crate) mod accept;
pub(crate) mod admission;
pub(crate) mod bind;
mod connect_packet;
pub(crate) mod endpoint;
pub(crate) mod handshake;
mod overflow;
pub mod readiness;
pub(crate) mod set;

use std::sync::Arc;

use parking_lot::Mutex;
use primer::internal::frontend::{Budget, Deposit};
use primer_dial::deflate::INFLATING_BYTES;

use self::{overflow::Overflow, set::Listeners};
use crate::{
    auth::login_throttle::LoginThrottle,
    lifecycle::arrival_order::Order,
    limits::{DECOMPRESSORS_SHARE, STRANGERS_SHARE},
    session::hub::Hub,
    token_bucket::Bucket,
};

/// State that listeners and handshakes share. Connections with a session need only the [`Hub`].
pub(crate) struct Acceptor {
    pub(crate) hub: Arc<Hub>,
    pub(crate) listeners: Listeners,
    /// Order in which connections and their CONNECT packets arrived.
    pub(crate) order: Arc<Order>,
    pub(crate) accept_rate: Mutex<Bucket>,
    /// Memory for large packets of clients that are not authenticated yet.
    pub(crate) strangers: Budget,
    /// Memory used by the decompressors of all connections.
    decompressors: Arc<Budget>,
    pub(crate) login_throttle: LoginThrottle,
    overflow: Overflow,
}

impl Acceptor {
    pub(crate) fn new(hub: Arc<Hub>) -> Self {
        let accept_rate = Mutex::new(Bucket::new(hub.settings.options().connection_rate_max));
        let strangers = Budget::new(hub.plane.budget.limit() / STRANGERS_SHARE);
        let login_throttle = LoginThrottle::new(hub.plane.budget.limit());
        Self {
            hub,
            listeners: Listeners::default(),
            order: Arc::default(),
            accept_rate,
            strangers,
            decompressors: Arc::new(Budget::new(usize::MAX)),
            login_throttle,
            overflow: Overflow::default(),
        }
    }

    /// Reserves memory for one connection's decompressor. Returns `None` if the connection must stay uncompressed.
    fn reserve_decompressor(&self) -> Option<Deposit> {
        let budget = &self.hub.plane.budget;
        let deposit = Deposit::new(&self.decompressors, INFLATING_BYTES).and(budget, INFLATING_BYTES);
        (self.decompressors.used() <= budget.limit() / DECOMPRESSORS_SHARE && !budget.is_short()).then_some(deposit)
    }

    /// Applies new limits of the hub.
    pub(crate) fn follow_options(&self) {
        let hub = &self.hub;
        *self.accept_rate.lock() = Bucket::new(hub.settings.options().connection_rate_max);
        self.strangers.set_limit(hub.plane.budget.limit() / STRANGERS_SHARE);
    }
}

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor").finish_non_exhaustive()
    }
}
