//! Values of keys, and their format in TOML.

use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use ipnet::IpNet;

use primer_core::quantity::{size_text, time_text};

/// Listen address of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Address {
    /// One address of this machine.
    Socket(SocketAddr),
    /// Both loopback addresses, with this port.
    Local(u16),
    /// All addresses, with this port.
    Everywhere(u16),
}

/// The value of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// True or false.
    Boolean(bool),
    /// A count.
    Integer(u64),
    /// A number of bytes.
    Size(u64),
    /// A duration.
    Time(Duration),
    /// One of the words that the key allows.
    Choice(&'static str),
    /// Text.
    Text(String),
    /// Path of a file or folder, absolute or relative to the working directory.
    Path(PathBuf),
    /// Listen addresses.
    Addresses(Vec<Address>),
    /// Networks; a single address is a network of one address.
    Networks(Vec<IpNet>),
    /// Texts.
    Texts(Vec<String>),
    /// Text that is never shown.
    Secret(String),
    /// User names with passwords.
    Users(Vec<(String, String)>),
    /// Certificate files with their key files.
    Certificates(Vec<(PathBuf, PathBuf)>),
    /// File permissions, as for `chmod`.
    Mode(u32),
}

impl Address {
    /// Returns the port; with port 0 the system chooses a free port.
    #[must_use]
    pub fn port(self) -> u16 {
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

    /// Returns the sockets of the address.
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

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(address) => write!(out, "{address}"),
            Self::Local(port) => write!(out, "localhost:{port}"),
            Self::Everywhere(port) => write!(out, ":{port}"),
        }
    }
}

impl Value {
    /// Formats the value as TOML, without secrets.
    #[must_use]
    pub fn to_toml(&self) -> String {
        match self {
            Self::Boolean(is) => is.to_string(),
            Self::Integer(number) => number.to_string(),
            Self::Size(bytes) => {
                let text = size_text(*bytes);
                if text.ends_with(|last: char| last.is_ascii_digit()) { text } else { quoted(&text) }
            }
            Self::Time(time) => quoted(&time_text(*time)),
            Self::Choice(word) => quoted(word),
            Self::Text(text) => quoted(text),
            Self::Path(path) => quoted(&path.to_string_lossy()),
            Self::Addresses(addresses) => match addresses.as_slice() {
                [one] => quoted(&one.to_string()),
                several => list(several.iter().map(|address| quoted(&address.to_string()))),
            },
            Self::Networks(networks) => list(networks.iter().map(|network| quoted(&network_text(*network)))),
            Self::Texts(texts) => list(texts.iter().map(|text| quoted(text))),
            Self::Secret(_) => quoted("***"),
            Self::Users(users) => list(users.iter().map(|(name, _)| quoted(&format!("{name}:***")))),
            Self::Certificates(pairs) => list(pairs.iter().map(|(certificate, key)| {
                let [certificate, key] = [certificate, key].map(|path| quoted(&path.to_string_lossy()));
                format!("{{ certfile = {certificate}, keyfile = {key} }}")
            })),
            Self::Mode(mode) => quoted(&format!("0{mode:o}")),
        }
    }
}

/// Formats a text as a TOML string.
pub(crate) fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(", "))
}

/// Formats a network; a network of one address is written as that address.
fn network_text(network: IpNet) -> String {
    if network.prefix_len() == network.max_prefix_len() { network.addr().to_string() } else { network.to_string() }
}
