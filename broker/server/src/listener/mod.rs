//! Everything that happens before a connection has a session: listening sockets, the handshake and client admission.
//!
//! [`Acceptor`] holds the state shared by listeners and handshakes.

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
use primer::frontend::memory::{Budget, BudgetGuard};
use primer_dial::deflate::INFLATING_BYTES;

use self::{overflow::OverflowHandshakes, set::Listeners};
use crate::{
    auth::login_throttle::LoginThrottle,
    lifecycle::arrival_order::ArrivalCounter,
    limits::{DECOMPRESSORS_SHARE, STRANGERS_SHARE},
    session::hub::Hub,
    token_bucket::TokenBucket,
};

/// State shared by listeners and handshakes. Connections with a session only need the [`Hub`].
pub(crate) struct Acceptor {
    pub(crate) hub: Arc<Hub>,
    pub(crate) listeners: Listeners,
    /// Order in which connections and their CONNECT packets arrived.
    pub(crate) order: Arc<ArrivalCounter>,
    pub(crate) accept_rate: Mutex<TokenBucket>,
    /// Memory budget for large packets from unauthenticated clients.
    pub(crate) strangers: Budget,
    /// Memory used by the decompressors of all connections.
    decompressors: Arc<Budget>,
    pub(crate) login_throttle: LoginThrottle,
    overflow: OverflowHandshakes,
}

impl Acceptor {
    pub(crate) fn new(hub: Arc<Hub>) -> Self {
        let accept_rate = Mutex::new(TokenBucket::new(hub.settings.options().connection_rate_max));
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
            overflow: OverflowHandshakes::default(),
        }
    }

    /// Reserves memory for one connection's decompressor. Returns `None` if the connection must stay uncompressed.
    fn reserve_decompressor(&self) -> Option<BudgetGuard> {
        let budget = &self.hub.plane.budget;
        let deposit = BudgetGuard::new(&self.decompressors, INFLATING_BYTES).and(budget, INFLATING_BYTES);
        (self.decompressors.used() <= budget.limit() / DECOMPRESSORS_SHARE && !budget.is_short()).then_some(deposit)
    }

    /// Applies the hub's current limits.
    pub(crate) fn apply_current_limits(&self) {
        let hub = &self.hub;
        *self.accept_rate.lock() = TokenBucket::new(hub.settings.options().connection_rate_max);
        self.strangers.set_limit(hub.plane.budget.limit() / STRANGERS_SHARE);
    }
}

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor").finish_non_exhaustive()
    }
}
