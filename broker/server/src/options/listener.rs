//! Options of a listener: its address, the layers below MQTT, and the rules for its clients.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};

use ipnet::IpNet;

/// Address or socket of a listener.
#[derive(Debug, Clone)]
pub enum Bind {
    /// A TCP address and port. `::` includes IPv4; with port 0, the system chooses the port.
    Tcp(SocketAddr),
    /// Like `Tcp`, but the listener is left out if the machine does not have the address, such as `::1` without IPv6.
    /// With port 0, the listener uses the port of the previous listener, and is left out if that port is taken.
    IfPresent(SocketAddr),
    /// A Unix socket.
    Unix {
        /// Path of the socket. An existing socket is replaced if no process listens on it.
        path: PathBuf,
        /// File mode of the socket, as for `chmod`. Controls which local users may connect.
        mode: u32,
    },
    /// A listening TCP socket that was passed to the process (socket activation).
    GivenTcp(Arc<std::net::TcpListener>),
    /// A listening Unix socket that was passed to the process.
    GivenUnix(Arc<std::os::unix::net::UnixListener>),
}

impl Bind {
    /// Returns true if the system may refuse one of the two sockets while the other listens.
    pub(crate) fn may_collide_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Tcp(one) | Self::IfPresent(one), Self::Tcp(other) | Self::IfPresent(other)) => {
                one.port() == other.port()
            }
            (Self::Unix { path, .. }, Self::Unix { path: other, .. }) => path == other,
            _ => false,
        }
    }
}

impl PartialEq for Bind {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Tcp(one), Self::Tcp(other)) | (Self::IfPresent(one), Self::IfPresent(other)) => one == other,
            (Self::Unix { path, mode }, Self::Unix { path: other_path, mode: other_mode }) => {
                path == other_path && mode == other_mode
            }
            (Self::GivenTcp(one), Self::GivenTcp(other)) => Arc::ptr_eq(one, other),
            (Self::GivenUnix(one), Self::GivenUnix(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl std::fmt::Display for Bind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp(address) | Self::IfPresent(address) => address.fmt(f),
            Self::Unix { path, .. } => path.display().fmt(f),
            Self::GivenTcp(_) | Self::GivenUnix(_) => f.write_str("inherited socket"),
        }
    }
}

/// TLS options of a listener. All files are in PEM format.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// Certificate of the listener, followed by the intermediate certificates.
    pub certificates: PathBuf,
    /// Private key of the certificate: PKCS#8, PKCS#1 or SEC1, not encrypted.
    pub key: PathBuf,
    /// Further certificates with their keys, selected by server name (SNI). Clients that request none of their names
    /// get the certificate in `certificates`.
    pub others: Vec<(PathBuf, PathBuf)>,
    /// Authorities that sign client certificates. `None` requests no certificates from clients.
    pub client_authorities: Option<PathBuf>,
    /// Revocation lists for client certificates.
    pub revoked: Option<PathBuf>,
    /// True if clients must have a certificate.
    pub requires_certificate: bool,
    /// True if TLS 1.2 is refused.
    pub only_tls13: bool,
}

impl TlsOptions {
    /// Returns true if every client passes that `before` has let pass. The server's own certificates do not matter.
    fn passes_clients_of(&self, before: &Self) -> bool {
        let asks_for_more = self.requires_certificate && !before.requires_certificate;
        let is_newer = self.only_tls13 && !before.only_tls13;
        let may_revoke = self.revoked.is_some() && self.revoked != before.revoked;
        self.client_authorities == before.client_authorities && !asks_for_more && !is_newer && !may_revoke
    }
}

/// Value of [`WebSocketOptions::path`] that accepts every path.
pub const ANY_PATH: &str = "*";

/// WebSocket options of a listener.
#[derive(Debug, Clone)]
pub struct WebSocketOptions {
    /// Path of the WebSocket endpoint. [`ANY_PATH`] accepts every path, as mosquitto does.
    pub path: String,
    /// Origins of web pages that may connect, such as `https://example.org`; empty for any. Clients that send no origin
    /// are not browsers, and may always connect.
    pub origins: Vec<String>,
}

impl WebSocketOptions {
    /// Returns true if every client passes that `before` has let pass.
    fn passes_clients_of(&self, before: &Self) -> bool {
        let lists_former = !before.origins.is_empty() && before.origins.iter().all(|one| self.origins.contains(one));
        (self.path == ANY_PATH || self.path == before.path) && (self.origins.is_empty() || lists_former)
    }
}

impl Default for WebSocketOptions {
    fn default() -> Self {
        Self { path: "/mqtt".to_owned(), origins: Vec::new() }
    }
}

/// Use of the name in a client certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CertificateName {
    /// The name is ignored. Clients authenticate with user name and password.
    #[default]
    Unused,
    /// The common name is the user name. No password is required.
    Common,
    /// The whole subject (RFC 4514) is the user name. No password is required.
    Subject,
}

/// Options of one listener.
#[derive(Debug, Clone)]
pub struct ListenerOptions {
    /// Name of the listener in logs and errors.
    pub name: String,
    /// Address or socket to listen on.
    pub bind: Bind,
    /// TLS options; `None` disables TLS.
    pub tls: Option<TlsOptions>,
    /// WebSocket options; `None` carries MQTT directly in the byte stream.
    pub websocket: Option<WebSocketOptions>,
    /// Proxies that begin each connection with a PROXY header (version 1 or 2), which contains the client's address.
    /// Entries are addresses, or networks such as 10.0.0.0/8. If there are any, TCP connections from other peers are
    /// refused. Empty for a listener without proxies.
    pub proxies: Vec<IpNet>,
    /// Use of the name in client certificates.
    pub certificate_name: CertificateName,
    /// True if the user name replaces the client identifier, so that no user can end another user's session. Clients
    /// without a user name are refused.
    pub names_clients_by_user: bool,
    /// Permission for clients without a user name; `None` applies the setting of the authenticator.
    pub allow_anonymous: Option<bool>,
    /// True if root and the owner of the Unix socket may do everything without a password, regardless of the ACL. Both
    /// can read the broker's files anyway. Not for sockets to which a proxy forwards clients.
    pub trusts_operators: bool,
    /// Maximum number of simultaneous connections of this listener.
    pub connections_max: usize,
}

impl ListenerOptions {
    /// Returns a listener for plain TCP.
    #[must_use]
    pub fn tcp(address: SocketAddr) -> Self {
        Self::on(format!("tcp:{address}"), Bind::Tcp(address))
    }

    /// Returns a listener for MQTT directly in the byte stream, with defaults for all other options.
    #[must_use]
    pub fn on(name: impl Into<String>, bind: Bind) -> Self {
        Self {
            name: name.into(),
            bind,
            tls: None,
            websocket: None,
            proxies: Vec::new(),
            certificate_name: CertificateName::Unused,
            names_clients_by_user: false,
            allow_anonymous: None,
            trusts_operators: false,
            connections_max: usize::MAX,
        }
    }

    /// Returns listeners for both loopback addresses, which other machines cannot reach.
    #[must_use]
    pub fn local(port: u16) -> Vec<Self> {
        vec![
            Self::on("local", Bind::Tcp((Ipv4Addr::LOCALHOST, port).into())),
            Self::on("local6", Bind::IfPresent((Ipv6Addr::LOCALHOST, port).into())),
        ]
    }

    /// Returns true if every connection that has passed the layers of `before` passes these layers as well, and gets
    /// the same names. The broker does not keep how a client has passed, so any stricter layer counts for all clients.
    pub(crate) fn passes_clients_of(&self, before: &Self) -> bool {
        let passes_tls = match (&self.tls, &before.tls) {
            (Some(now), Some(before)) => now.passes_clients_of(before),
            (now, before) => now.is_none() && before.is_none(),
        };
        let passes_websocket = match (&self.websocket, &before.websocket) {
            (Some(now), Some(before)) => now.passes_clients_of(before),
            (now, before) => now.is_none() && before.is_none(),
        };
        let is_trusted = |proxy: &IpNet| self.proxies.iter().any(|network| network.contains(proxy));
        let passes_proxies =
            self.proxies.is_empty() == before.proxies.is_empty() && before.proxies.iter().all(is_trusted);
        let has_same_names = self.certificate_name == before.certificate_name
            && self.names_clients_by_user == before.names_clients_by_user;
        passes_tls && passes_websocket && passes_proxies && has_same_names
    }
}
