//! Handshakes beyond the connection limit, so that a remote administrator can still log in.

use std::{
    cmp::Reverse,
    future::pending,
    net::IpAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{access::customer_network, transport::origin::ConnectionSlot};

const HANDSHAKES_MAX: usize = 16;

/// Evicted handshakes whose tasks have yet to run. Each still holds a file descriptor.
const CLOSING_MAX: usize = 8;

/// Permission for a new connection to start its handshake.
#[derive(Debug)]
pub(crate) enum HandshakeTicket {
    WithinLimit(ConnectionSlot),
    OverLimit(Arc<OverflowHandshake>),
}

impl HandshakeTicket {
    /// Completes when the connection must close in favor of a newer one.
    pub(crate) async fn evicted(&self) {
        match self {
            Self::WithinLimit(_) => pending().await,
            Self::OverLimit(handshake) => handshake.eviction.notified().await,
        }
    }
}

#[derive(Debug)]
pub(crate) struct OverflowHandshake {
    network: IpAddr,
    is_evicted: AtomicBool,
    eviction: Notify,
}

/// Handshakes in progress beyond the connection limit, oldest first.
#[derive(Debug, Default)]
pub(crate) struct OverflowHandshakes(Mutex<Vec<Weak<OverflowHandshake>>>);

impl OverflowHandshakes {
    /// Adds a handshake. If there are too many, evicts the oldest one from the address that has the most, so that idle
    /// sockets cannot lock anyone out. Returns `None` if connections arrive faster than evicted ones close.
    pub(crate) fn enter(&self, peer: IpAddr) -> Option<HandshakeTicket> {
        let mut all = self.0.lock();
        all.retain(|handshake| handshake.strong_count() > 0);
        if all.len() >= HANDSHAKES_MAX + CLOSING_MAX {
            return None;
        }
        let active: Vec<_> =
            all.iter().filter_map(Weak::upgrade).filter(|handshake| !handshake.is_evicted.load(Relaxed)).collect();
        let count_from = |network| active.iter().filter(|other| other.network == network).count();
        if active.len() >= HANDSHAKES_MAX
            && let Some(victim) = active.iter().min_by_key(|handshake| Reverse(count_from(handshake.network)))
        {
            victim.is_evicted.store(true, Relaxed);
            victim.eviction.notify_one();
        }
        let handshake = Arc::new(OverflowHandshake {
            network: customer_network(peer),
            is_evicted: false.into(),
            eviction: Notify::new(),
        });
        all.push(Arc::downgrade(&handshake));
        Some(HandshakeTicket::OverLimit(handshake))
    }
}
