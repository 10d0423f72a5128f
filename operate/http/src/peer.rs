//! The remote end of a connection.

use std::{net::SocketAddr, sync::atomic::AtomicBool, time::Instant};

#[derive(Debug)]
pub(crate) struct HttpPeer {
    pub(crate) address: SocketAddr,
    pub(crate) since: Instant,
    /// True once the peer has made an authenticated request.
    pub(crate) is_known: AtomicBool,
}

impl HttpPeer {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self {
            address: SocketAddr::new(address.ip().to_canonical(), address.port()),
            since: Instant::now(),
            is_known: false.into(),
        }
    }
}
