//! Listener keys, declared like those in [`super::tables`], and the listener types that each applies to.

#![expect(unused_qualifications, reason = "confique's derive generates them for nested structs")]

use confique::Config;
use serde::{Deserialize, Serialize};

use crate::values::{
    AddressesValue, Certificates, CountValue, FileValue, ModeValue, Networks, NewPath, Origins, UrlPath,
};

/// Transport of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenerTransport {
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

impl ListenerTransport {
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
    pub(crate) fn keys(self) -> impl Iterator<Item = &'static super::ConfigKey> {
        super::LISTENER_KEYS.get(&self).into_iter().flatten()
    }

    /// Returns true if listeners with this transport have the keys of a field of [`ListenerTable`].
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
pub(crate) struct ListenerTable {
    #[config(nested)]
    pub(crate) network: Network,
    #[config(nested)]
    pub(crate) unix: Unix,
    #[config(nested)]
    pub(crate) common: CommonListenerKeys,
    #[config(nested)]
    pub(crate) tls: TlsKeys,
    #[config(nested)]
    pub(crate) websocket: WebSocketKeys,
}

/// Settings for all listeners except Unix sockets.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Network {
    /// Address and port to listen on, or a list of them. `localhost` means 127.0.0.1 and ::1. A port by itself means
    /// all interfaces, and port 0 picks any free port.
    ///
    /// - Not set: localhost on port 1883 (tcp), 8883 (ssl), 8083 (ws) or 8084 (wss)
    /// - Example: `":1883"`
    pub(crate) bind: Option<AddressesValue>,
    /// Trusted proxies that send the client's address in a PROXY protocol header (v1 or v2). If set, connections from
    /// other addresses are rejected.
    #[config(default = [])]
    pub(crate) proxies: Networks,
}

/// Settings for Unix sockets.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Unix {
    /// Path of the socket. A stale socket at this path is replaced.
    ///
    /// - Not set: none (required)
    /// - Example: `"primer.sock"`
    pub(crate) bind: Option<NewPath>,
    /// File mode of the socket, in octal. Controls which local users can connect.
    #[config(default = "0660")]
    pub(crate) mode: ModeValue,
    /// Grant root and the broker's own user full access without a password, including `primer queue` and `primer rule`,
    /// regardless of `access.acl_file`. Do not enable this on a socket used by a proxy.
    #[config(default = false)]
    pub(crate) operators: bool,
}

/// Settings for all listeners.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct CommonListenerKeys {
    /// Enable the listener.
    #[config(default = true)]
    pub(crate) enabled: bool,
    /// Maximum number of concurrent connections per listen address.
    ///
    /// - Not set: same as `mqtt.max_connections`
    /// - Example: `1000`
    pub(crate) max_connections: Option<CountValue<1>>,
    /// Allow clients to connect to this listener without a username.
    ///
    /// - Not set: same as `access.allow_anonymous`
    /// - Example: `false`
    pub(crate) allow_anonymous: Option<bool>,
    /// Ignore the users and rules from `[access]`, `[jwt]` and `[hook]`, and use only this listener's own files. If it
    /// has none, the listener is open to everyone.
    ///
    /// - Not set: true if the listener sets `password_file`, `acl_file` or `dynamic_security_file`
    /// - Example: `true`
    pub(crate) separate_access: Option<bool>,
    /// Password file for this listener.
    ///
    /// - Not set: none
    /// - Example: `"passwords"`
    pub(crate) password_file: Option<FileValue>,
    /// ACL file for this listener.
    ///
    /// - Not set: none
    /// - Example: `"acl"`
    pub(crate) acl_file: Option<FileValue>,
    /// Dynamic security file for this listener.
    ///
    /// - Not set: none
    /// - Example: `"dynamic-security.json"`
    pub(crate) dynamic_security_file: Option<FileValue>,
    /// Use the username as the client ID. This limits each user to one connection and prevents users from taking over
    /// each other's sessions. Clients without a username are rejected.
    #[config(default = false)]
    pub(crate) use_username_as_clientid: bool,
}

/// Settings for `ssl` and `wss` listeners.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct TlsKeys {
    /// Server certificate, followed by any intermediate certificates (PEM).
    ///
    /// - Not set: none (required)
    /// - Example: `"server.crt"`
    pub(crate) certfile: Option<FileValue>,
    /// Unencrypted private key for the certificate (PEM).
    ///
    /// - Not set: none (required)
    /// - Example: `"server.key"`
    pub(crate) keyfile: Option<FileValue>,
    /// CA certificates for verifying client certificates (PEM).
    ///
    /// - Not set: client certificates are not requested
    /// - Example: `"ca.crt"`
    pub(crate) cafile: Option<FileValue>,
    /// Certificate revocation lists for client certificates (PEM).
    ///
    /// - Not set: none
    /// - Example: `"revoked.crl"`
    pub(crate) crlfile: Option<FileValue>,
    /// Require a client certificate.
    #[config(default = false)]
    pub(crate) require_certificate: bool,
    /// Use the client certificate's common name as the username. No password is required.
    #[config(default = false)]
    pub(crate) use_identity_as_username: bool,
    /// Use the client certificate's subject (RFC 4514) as the username. No password is required.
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

/// Settings for `ws` and `wss` listeners.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct WebSocketKeys {
    /// Path of the WebSocket endpoint, or "*" to accept any path.
    #[config(default = "/mqtt")]
    pub(crate) path: UrlPath,
    /// Origins that browsers may connect from. An empty list allows any origin. Clients that send no Origin header are
    /// always accepted.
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
