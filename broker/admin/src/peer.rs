//! Place of a connection among the limited connections.

use std::{net::SocketAddr, sync::Arc, time::Instant};

use parking_lot::Mutex;

use crate::limits::GRACE;

#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    usage: Mutex<Usage>,
}

#[derive(Debug)]
struct Usage {
    holds: usize,
    is_known: bool,
    idle_since: Instant,
}

/// Authenticated work, during which the connection does not give way.
#[derive(Debug)]
pub(crate) struct Hold(Arc<Peer>);

impl Peer {
    pub(crate) fn new(address: SocketAddr) -> Arc<Self> {
        let usage = Mutex::new(Usage { holds: 0, is_known: false, idle_since: Instant::now() });
        Arc::new(Self { address: SocketAddr::new(address.ip().to_canonical(), address.port()), usage })
    }

    pub(crate) fn hold(self: &Arc<Self>) -> Hold {
        self.usage.lock().holds += 1;
        Hold(Arc::clone(self))
    }

    /// Returns the order in which connections give way: strangers first, then the longest idle; `None` to stay.
    pub(crate) fn rank(&self) -> Option<(bool, Instant)> {
        let usage = self.usage.lock();
        (usage.holds == 0 && usage.idle_since.elapsed() >= GRACE).then_some((usage.is_known, usage.idle_since))
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut usage = self.0.usage.lock();
        *usage = Usage { holds: usage.holds - 1, is_known: true, idle_since: Instant::now() };
    }
}
