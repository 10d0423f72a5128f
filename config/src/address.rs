//! Listen addresses.

use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
};

/// An address that a listener binds to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenAddress {
    /// One address of this machine.
    Socket(SocketAddr),
    /// Both loopback addresses, with this port.
    Local(u16),
    /// All addresses, with this port.
    Everywhere(u16),
}

impl ListenAddress {
    /// Parses `127.0.0.1:1883`, `[::1]:1883`, `localhost:1883`, `:1883` or `1883`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Ok(port) = text.strip_prefix(':').unwrap_or(text).parse() {
            return Some(Self::Everywhere(port));
        }
        if let Some(port) = text.strip_prefix("localhost:") {
            return port.parse().ok().map(Self::Local);
        }
        text.parse().ok().map(Self::Socket)
    }

    /// Returns the port. Port 0 means the OS chooses a free one.
    pub(crate) fn port(self) -> u16 {
        match self {
            Self::Socket(address) => address.port(),
            Self::Local(port) | Self::Everywhere(port) => port,
        }
    }

    pub(crate) fn with_port(self, port: u16) -> Self {
        match self {
            Self::Socket(address) => Self::Socket(SocketAddr::new(address.ip(), port)),
            Self::Local(_) => Self::Local(port),
            Self::Everywhere(_) => Self::Everywhere(port),
        }
    }

    /// Returns the socket addresses to bind.
    pub(crate) fn sockets(self) -> Vec<SocketAddr> {
        match self {
            Self::Socket(address) => vec![address],
            Self::Local(port) => vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()],
            Self::Everywhere(port) => vec![(Ipv6Addr::UNSPECIFIED, port).into()],
        }
    }

    /// Returns true if other machines can connect to the address.
    pub(crate) fn is_reachable(self) -> bool {
        self.sockets().iter().any(|socket| !socket.ip().to_canonical().is_loopback())
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(address) => write!(out, "{address}"),
            Self::Local(port) => write!(out, "localhost:{port}"),
            Self::Everywhere(port) => write!(out, ":{port}"),
        }
    }
}
