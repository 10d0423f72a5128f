//! Keys of listeners, and the kinds of listener that have each key.

use super::{
    Default::{Nothing, Value},
    Key,
};
use crate::kind::{
    Kind::{Addresses, Boolean, Certificates, Choice, Integer, Location, Mode, Networks, Origins, Path},
    Wanted,
};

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

use Transport::{Ssl, Tcp, Unix, Ws, Wss};

const ALL: &[Transport] = &[Tcp, Ssl, Ws, Wss, Unix];
const NETWORKED: &[Transport] = &[Tcp, Ssl, Ws, Wss];
const ENCRYPTED: &[Transport] = &[Ssl, Wss];
const WEB: &[Transport] = &[Ws, Wss];

/// Key of a listener.
#[derive(Debug)]
pub struct ListenerKey {
    /// Kinds of listener that have the key.
    pub of: &'static [Transport],
    /// Definition of the key.
    pub key: Key,
}

impl Transport {
    /// All transports.
    pub const ALL: &'static [Self] = ALL;

    /// Returns the name used in keys.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Tcp => "tcp",
            Ssl => "ssl",
            Ws => "ws",
            Wss => "wss",
            Unix => "unix",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        ALL.iter().copied().find(|transport| transport.name() == name)
    }

    /// Returns true if the transport encrypts the connection.
    #[must_use]
    pub const fn is_encrypted(self) -> bool {
        matches!(self, Ssl | Wss)
    }

    /// Returns the keys of listeners with this transport.
    pub(crate) fn keys(self) -> impl Iterator<Item = &'static Key> {
        LISTENER_KEYS.iter().filter(move |it| it.of.contains(&self)).map(|it| &it.key)
    }
}

const fn bind(default: &'static str) -> Key {
    Key::new(
        "bind",
        Addresses,
        Value(default),
        "Listen address with port, or a list of them. `localhost` means 127.0.0.1 and ::1, a port alone means all \
         addresses, and port 0 means any free port.",
    )
}

const fn of(of: &'static [Transport], key: Key) -> ListenerKey {
    ListenerKey { of, key }
}

/// All keys of listeners.
pub static LISTENER_KEYS: &[ListenerKey] = &[
    of(ALL, Key::new("enabled", Boolean, Value("true"), "Enable the listener.")),
    of(&[Tcp], bind("localhost:1883")),
    of(&[Ssl], bind("localhost:8883")),
    of(&[Ws], bind("localhost:8083")),
    of(&[Wss], bind("localhost:8084")),
    of(
        &[Unix],
        Key::new(
            "bind",
            Path(Wanted::Nothing),
            Nothing { means: "the listener is refused", example: "\"primer.sock\"" },
            "Path of the socket. An existing unused socket is replaced.",
        ),
    ),
    of(
        &[Unix],
        Key::new(
            "mode",
            Mode,
            Value("0660"),
            "File mode of the socket, as for chmod: determines which local users can connect.",
        ),
    ),
    of(
        ALL,
        Key::new(
            "max_connections",
            Integer(1, u64::MAX),
            Nothing { means: "as many as mqtt.max_connections", example: "1000" },
            "Maximum number of simultaneous connections per address.",
        ),
    ),
    of(
        ALL,
        Key::new(
            "allow_anonymous",
            Boolean,
            Nothing { means: "as access.allow_anonymous", example: "false" },
            "Accept clients without a user name on this listener.",
        ),
    ),
    of(
        ALL,
        Key::new(
            "own_access",
            Boolean,
            Nothing { means: "true if the listener has one of the next three files", example: "true" },
            "Take no users and no rules from [access], [jwt] and [hook], but only from the files of this listener. \
             Without such files, the listener is open to all.",
        ),
    ),
    of(
        ALL,
        Key::new(
            "password_file",
            Path(Wanted::File),
            Nothing { means: "none of its own", example: "\"passwords\"" },
            "Password file of this listener.",
        ),
    ),
    of(
        ALL,
        Key::new(
            "acl_file",
            Path(Wanted::File),
            Nothing { means: "none of its own", example: "\"acl\"" },
            "ACL file of this listener.",
        ),
    ),
    of(
        ALL,
        Key::new(
            "dynamic_security_file",
            Path(Wanted::File),
            Nothing { means: "none of its own", example: "\"dynamic-security.json\"" },
            "Dynamic security file of this listener.",
        ),
    ),
    of(
        ALL,
        Key::new(
            "use_username_as_clientid",
            Boolean,
            Value("false"),
            "Use the user name as client identifier: users cannot take over sessions of other users, and each user \
             has one connection. Clients without a user name are refused.",
        ),
    ),
    of(
        &[Unix],
        Key::new(
            "operators",
            Boolean,
            Value("false"),
            "Give root and the broker's own user all rights without a password, including `primer queue` and `primer \
             rules`, regardless of access.acl_file. Do not use for the socket of a proxy.",
        ),
    ),
    of(
        NETWORKED,
        Key::new(
            "proxies",
            Networks,
            Value(""),
            "Proxies that send the client's address in a PROXY header (version 1 or 2). If set, connections from other \
             addresses are refused.",
        ),
    ),
    of(
        ENCRYPTED,
        Key::new(
            "certfile",
            Path(Wanted::File),
            Nothing { means: "the listener is refused", example: "\"server.crt\"" },
            "Server certificate, followed by the intermediate certificates (PEM).",
        ),
    ),
    of(
        ENCRYPTED,
        Key::new(
            "keyfile",
            Path(Wanted::File),
            Nothing { means: "the listener is refused", example: "\"server.key\"" },
            "Private key of the certificate, not encrypted (PEM).",
        ),
    ),
    of(
        ENCRYPTED,
        Key::new(
            "cafile",
            Path(Wanted::File),
            Nothing { means: "clients are not asked for certificates", example: "\"ca.crt\"" },
            "CA certificates that verify client certificates (PEM).",
        ),
    ),
    of(
        ENCRYPTED,
        Key::new(
            "crlfile",
            Path(Wanted::File),
            Nothing { means: "none is revoked", example: "\"revoked.crl\"" },
            "Certificate revocation lists for client certificates (PEM).",
        ),
    ),
    of(ENCRYPTED, Key::new("require_certificate", Boolean, Value("false"), "Require a client certificate.")),
    of(
        ENCRYPTED,
        Key::new(
            "use_identity_as_username",
            Boolean,
            Value("false"),
            "Use the common name of the client certificate as user name, without a password.",
        ),
    ),
    of(
        ENCRYPTED,
        Key::new(
            "use_subject_as_username",
            Boolean,
            Value("false"),
            "Use the subject of the client certificate (RFC 4514) as user name, without a password.",
        ),
    ),
    of(ENCRYPTED, Key::new("tls_version", Choice(&["1.2", "1.3"]), Value("1.2"), "Minimum TLS version.")),
    of(
        ENCRYPTED,
        Key::new(
            "certificates",
            Certificates,
            Nothing { means: "none", example: "[{ certfile = \"other.crt\", keyfile = \"other.key\" }]" },
            "Additional certificates, selected by server name (SNI).",
        ),
    ),
    of(WEB, Key::new("path", Location, Value("/mqtt"), "Path of the WebSocket endpoint; \"*\" for any path.")),
    of(
        WEB,
        Key::new(
            "origins",
            Origins,
            Value(""),
            "Allowed origins of web pages; empty for any. Clients without an Origin header are not browsers, and are \
             accepted.",
        ),
    ),
];
