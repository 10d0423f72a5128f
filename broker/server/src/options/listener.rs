//! Listener configuration: the address, transport layers and client rules.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};

use ipnet::IpNet;

/// The address or socket that a listener uses.
#[derive(Debug, Clone)]
pub enum Bind {
    /// A TCP address and port. `::` includes IPv4; with port 0, the system chooses the port.
    Tcp(SocketAddr),
    /// Like `Tcp`, but the listener is skipped if the machine doesn't have the address, such as `::1` without IPv6.
    /// With port 0, it uses the previous listener's port, and is skipped if that port is taken.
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
    /// Returns true if the OS may refuse to bind one of the two sockets while the other is listening.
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

/// A listener's TLS options. All files are in PEM format.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// The listener's certificate, followed by any intermediate certificates.
    pub certificates: PathBuf,
    /// The certificate's unencrypted private key, in PKCS#8, PKCS#1 or SEC1 format.
    pub key: PathBuf,
    /// Additional certificates and their keys, selected by server name (SNI). Clients that request none of their names
    /// get the one in `certificates`.
    pub others: Vec<(PathBuf, PathBuf)>,
    /// CAs that sign client certificates. If `None`, clients are not asked for a certificate.
    pub client_authorities: Option<PathBuf>,
    /// Revocation lists for client certificates.
    pub revoked: Option<PathBuf>,
    /// True if clients must present a certificate.
    pub requires_certificate: bool,
    /// True if TLS 1.2 is rejected.
    pub only_tls13: bool,
}

impl TlsOptions {
    /// Returns true if these options accept every client that `before` accepted. The server's own certificates are
    /// irrelevant.
    fn accepts_all_clients_of(&self, before: &Self) -> bool {
        let asks_for_more = self.requires_certificate && !before.requires_certificate;
        let is_newer = self.only_tls13 && !before.only_tls13;
        let may_revoke = self.revoked.is_some() && self.revoked != before.revoked;
        self.client_authorities == before.client_authorities && !asks_for_more && !is_newer && !may_revoke
    }
}

/// Value of [`WebSocketOptions::path`] that accepts every path.
pub const ANY_PATH: &str = "*";

/// A listener's WebSocket options.
#[derive(Debug, Clone)]
pub struct WebSocketOptions {
    /// Path of the WebSocket endpoint. [`ANY_PATH`] accepts every path, as mosquitto does.
    pub path: String,
    /// Origins of web pages that may connect, such as `https://example.org`. If empty, any origin is allowed. Clients
    /// that send no origin are not browsers, and may always connect.
    pub origins: Vec<String>,
}

impl WebSocketOptions {
    /// Returns true if these options accept every client that `before` accepted.
    fn accepts_all_clients_of(&self, before: &Self) -> bool {
        let lists_former =
            !before.origins.is_empty() && before.origins.iter().all(|origin| self.origins.contains(origin));
        (self.path == ANY_PATH || self.path == before.path) && (self.origins.is_empty() || lists_former)
    }
}

impl Default for WebSocketOptions {
    fn default() -> Self {
        Self { path: "/mqtt".to_owned(), origins: Vec::new() }
    }
}

/// How the name in a client certificate is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CertificateName {
    /// The name is ignored. Clients authenticate with a username and password.
    #[default]
    Unused,
    /// The common name is the username. No password is required.
    Common,
    /// The whole subject (RFC 4514) is the username. No password is required.
    Subject,
}

/// Options for one listener.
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
    /// Proxies that start each connection with a PROXY header (version 1 or 2) containing the client's address. Entries
    /// are addresses, or networks such as 10.0.0.0/8. If any are set, TCP connections from other peers are rejected.
    /// Leave empty if the listener is not behind a proxy.
    pub proxies: Vec<IpNet>,
    /// How the name in a client certificate is used.
    pub certificate_name: CertificateName,
    /// True if the username replaces the client ID, so no user can take over another's session. Clients without a
    /// username are rejected.
    pub names_clients_by_user: bool,
    /// Whether clients without a username are allowed. `None` uses the authenticator's setting.
    pub allow_anonymous: Option<bool>,
    /// True if root and the Unix socket's owner get full access without a password, regardless of the ACL. Both can
    /// read the broker's files anyway. Don't enable this on a socket that a proxy forwards clients to.
    pub trusts_operators: bool,
    /// Maximum number of concurrent connections on this listener.
    pub connections_max: usize,
}

impl ListenerOptions {
    /// Creates options for a plain TCP listener.
    #[must_use]
    pub fn tcp(address: SocketAddr) -> Self {
        Self::on(format!("tcp:{address}"), Bind::Tcp(address))
    }

    /// Creates options for a listener that speaks MQTT directly on the byte stream, with defaults for everything else.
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

    /// Returns true if every connection accepted by the transport layers of `before` would also be accepted by these,
    /// with the same names. The broker doesn't record how each client was accepted, so any stricter layer affects all
    /// clients.
    pub(crate) fn accepts_all_clients_of(&self, before: &Self) -> bool {
        let passes_tls = match (&self.tls, &before.tls) {
            (Some(now), Some(before)) => now.accepts_all_clients_of(before),
            (now, before) => now.is_none() && before.is_none(),
        };
        let passes_websocket = match (&self.websocket, &before.websocket) {
            (Some(now), Some(before)) => now.accepts_all_clients_of(before),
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
