//! Keys of listeners, written as those of [`super::tables`], and the kinds of listener that have each key.

#![expect(unused_qualifications, reason = "confique derives them for nested structs")]

use confique::Config;
use serde::{Deserialize, Serialize};

use crate::values::{Addresses, Certificates, Count, File, Mode, Networks, NewPath, Origins, UrlPath};

/// Transport of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// TCP.
    Tcp,
    /// TLS.
    Ssl,
    /// WebSocket.
    Ws,
    /// WebSocket in TLS.
    Wss,
    /// A Unix socket.
    Unix,
}

impl Transport {
    /// All transports.
    pub const ALL: &'static [Self] = &[Self::Tcp, Self::Ssl, Self::Ws, Self::Wss, Self::Unix];

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|transport| transport.name() == name)
    }

    /// Returns the name used in keys.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Ssl => "ssl",
            Self::Ws => "ws",
            Self::Wss => "wss",
            Self::Unix => "unix",
        }
    }

    /// Returns true if the transport encrypts the connection.
    #[must_use]
    pub const fn is_encrypted(self) -> bool {
        matches!(self, Self::Ssl | Self::Wss)
    }

    pub(crate) const fn is_websocket(self) -> bool {
        matches!(self, Self::Ws | Self::Wss)
    }

    pub(crate) const fn default_port(self) -> Option<u16> {
        match self {
            Self::Tcp => Some(1883),
            Self::Ssl => Some(8883),
            Self::Ws => Some(8083),
            Self::Wss => Some(8084),
            Self::Unix => None,
        }
    }

    /// Returns the keys of listeners with this transport.
    pub(crate) fn keys(self) -> impl Iterator<Item = &'static super::Key> {
        super::LISTENER_KEYS.get(&self).into_iter().flatten()
    }

    /// Returns true if listeners with this transport have the keys of a field of [`Listener`].
    pub(super) fn has(self, part: &str) -> bool {
        match part {
            "network" => self != Self::Unix,
            "unix" => self == Self::Unix,
            "tls" => self.is_encrypted(),
            "websocket" => self.is_websocket(),
            _ => true,
        }
    }
}

/// Table of a listener. In a file, the keys of all parts stand side by side.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Listener {
    #[config(nested)]
    pub(crate) network: Network,
    #[config(nested)]
    pub(crate) unix: Unix,
    #[config(nested)]
    pub(crate) common: Common,
    #[config(nested)]
    pub(crate) tls: Tls,
    #[config(nested)]
    pub(crate) websocket: WebSocket,
}

/// Keys of all listeners except Unix sockets.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Network {
    /// Listen address with port, or a list of them. `localhost` means 127.0.0.1 and ::1, a port alone means all
    /// addresses, and port 0 means any free port.
    ///
    /// - Not set: localhost, with port 1883 (tcp), 8883 (ssl), 8083 (ws) or 8084 (wss)
    /// - Example: `":1883"`
    pub(crate) bind: Option<Addresses>,
    /// Proxies that send the client's address in a PROXY header (version 1 or 2). If set, connections from other
    /// addresses are refused.
    #[config(default = [])]
    pub(crate) proxies: Networks,
}

/// Keys of a Unix socket.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Unix {
    /// Path of the socket. An existing unused socket is replaced.
    ///
    /// - Not set: the listener is refused
    /// - Example: `"primer.sock"`
    pub(crate) bind: Option<NewPath>,
    /// File mode of the socket, as for chmod: determines which local users can connect.
    #[config(default = "0660")]
    pub(crate) mode: Mode,
    /// Give root and the broker's own user all rights without a password, including `primer queue` and `primer rules`,
    /// regardless of access.acl_file. Do not use for the socket of a proxy.
    #[config(default = false)]
    pub(crate) operators: bool,
}

/// Keys of all listeners.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Common {
    /// Enable the listener.
    #[config(default = true)]
    pub(crate) enabled: bool,
    /// Maximum number of simultaneous connections per address.
    ///
    /// - Not set: as many as mqtt.max_connections
    /// - Example: `1000`
    pub(crate) max_connections: Option<Count<1>>,
    /// Accept clients without a user name on this listener.
    ///
    /// - Not set: as access.allow_anonymous
    /// - Example: `false`
    pub(crate) allow_anonymous: Option<bool>,
    /// Take no users and no rules from `[access]`, `[jwt]` and `[hook]`, but only from the files of this listener.
    /// Without such files, the listener is open to all.
    ///
    /// - Not set: true if the listener has one of the next three files
    /// - Example: `true`
    pub(crate) own_access: Option<bool>,
    /// Password file of this listener.
    ///
    /// - Not set: none of its own
    /// - Example: `"passwords"`
    pub(crate) password_file: Option<File>,
    /// ACL file of this listener.
    ///
    /// - Not set: none of its own
    /// - Example: `"acl"`
    pub(crate) acl_file: Option<File>,
    /// Dynamic security file of this listener.
    ///
    /// - Not set: none of its own
    /// - Example: `"dynamic-security.json"`
    pub(crate) dynamic_security_file: Option<File>,
    /// Use the user name as client identifier: users cannot take over sessions of other users, and each user has one
    /// connection. Clients without a user name are refused.
    #[config(default = false)]
    pub(crate) use_username_as_clientid: bool,
}

/// Keys of `ssl` and `wss`.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Tls {
    /// Server certificate, followed by the intermediate certificates (PEM).
    ///
    /// - Not set: the listener is refused
    /// - Example: `"server.crt"`
    pub(crate) certfile: Option<File>,
    /// Private key of the certificate, not encrypted (PEM).
    ///
    /// - Not set: the listener is refused
    /// - Example: `"server.key"`
    pub(crate) keyfile: Option<File>,
    /// CA certificates that verify client certificates (PEM).
    ///
    /// - Not set: clients are not asked for certificates
    /// - Example: `"ca.crt"`
    pub(crate) cafile: Option<File>,
    /// Certificate revocation lists for client certificates (PEM).
    ///
    /// - Not set: none is revoked
    /// - Example: `"revoked.crl"`
    pub(crate) crlfile: Option<File>,
    /// Require a client certificate.
    #[config(default = false)]
    pub(crate) require_certificate: bool,
    /// Use the common name of the client certificate as user name, without a password.
    #[config(default = false)]
    pub(crate) use_identity_as_username: bool,
    /// Use the subject of the client certificate (RFC 4514) as user name, without a password.
    #[config(default = false)]
    pub(crate) use_subject_as_username: bool,
    /// Minimum TLS version.
    #[config(default = "1.2")]
    pub(crate) tls_version: TlsVersion,
    /// Additional certificates, selected by server name (SNI).
    ///
    /// - Not set: none
    /// - Example: `[{ certfile = "other.crt", keyfile = "other.key" }]`
    pub(crate) certificates: Option<Certificates>,
}

/// Keys of `ws` and `wss`.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct WebSocket {
    /// Path of the WebSocket endpoint; "*" for any path.
    #[config(default = "/mqtt")]
    pub(crate) path: UrlPath,
    /// Allowed origins of web pages; empty for any. Clients without an Origin header are not browsers, and are
    /// accepted.
    #[config(default = [])]
    pub(crate) origins: Origins,
}

/// Version of TLS.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TlsVersion {
    #[serde(rename = "1.2")]
    Tls12,
    #[serde(rename = "1.3")]
    Tls13,
}
