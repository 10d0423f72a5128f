//! Client, user and network bans. They are stored in a shared table, so they apply on every node in a cluster.

use std::net::IpAddr;

use ipnet::IpNet;
use primer::Node;
use serde::{Deserialize, Serialize};

use crate::{access::Identity, options::quota::network};

pub(crate) const TABLE: &str = "bans";

/// Number of leading bytes by which a ban knows a name.
const WHO_BYTES_MAX: usize = 1_000;

/// Client attribute that a ban matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum BanKind {
    /// Client ID.
    ClientId,
    /// Username.
    Username,
    /// IP address.
    PeerHost,
    /// Network, such as `10.1.0.0/16`.
    #[serde(rename = "peerhost_net")]
    Network,
}

impl BanKind {
    /// Returns the form in which a ban has a name, an address or a network.
    ///
    /// # Errors
    /// `who` is not of this kind. Returns what `who` has to be.
    pub fn canonical(self, who: &str) -> Result<String, &'static str> {
        match self {
            Self::PeerHost => who.parse().map(|ip: IpAddr| ip.to_canonical().to_string()).or(Err("an IP address")),
            Self::Network => network(who).map(|network| network.to_string()).ok_or("a network such as 10.1.0.0/16"),
            _ if who.is_empty() => Err("a non-empty name"),
            _ => Ok(who.to_owned()),
        }
    }
}

/// Ban. The broker answers the CONNECT of a banned client with 0x8A, except at a socket for operators.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Ban {
    /// Meaning of `who`.
    pub kind: BanKind,
    /// Identifier, name, or address in canonical form.
    pub who: String,
    /// Author.
    pub by: String,
    /// Reason, for people.
    pub reason: String,
    /// Beginning, in milliseconds since 1970.
    pub at_unix_ms: u64,
    /// End, in milliseconds since 1970.
    pub until_unix_ms: Option<u64>,
}

pub(crate) fn key(kind: BanKind, who: &str) -> String {
    let letter = match kind {
        BanKind::ClientId => 'c',
        BanKind::Username => 'u',
        BanKind::PeerHost => 'a',
        BanKind::Network => 'n',
    };
    format!("{letter}/{}", &who[..who.floor_char_boundary(WHO_BYTES_MAX)])
}

pub(crate) fn in_force(node: &Node, value: &[u8]) -> Option<Ban> {
    serde_json::from_slice(value)
        .ok()
        .filter(|ban: &Ban| ban.until_unix_ms.is_none_or(|until| node.backend().clock().common_unix_ms() < until))
}

/// Returns a ban in force.
#[must_use]
pub fn get(node: &Node, kind: BanKind, who: &str) -> Option<Ban> {
    in_force(node, &node.backend().find_shared_table(TABLE)?.get(&key(kind, who))?)
}

/// Returns all bans in force.
#[must_use]
pub fn all(node: &Node) -> Vec<Ban> {
    node.backend()
        .find_shared_table(TABLE)
        .iter()
        .flat_map(|table| table.entries(""))
        .filter_map(|(_, value)| in_force(node, &value))
        .collect()
}

pub(crate) fn is_banned(node: &Node, identity: &Identity) -> bool {
    let is = |kind, who: &str| get(node, kind, who).is_some();
    let ip = identity.peer.ip().to_canonical();
    let mut networks = std::iter::successors(Some(IpNet::from(ip)), IpNet::supernet);
    !identity.is_operator
        && node.backend().find_shared_table(TABLE).is_some()
        && (is(BanKind::ClientId, &identity.client_id)
            || identity.username.as_ref().is_some_and(|name| is(BanKind::Username, name))
            || is(BanKind::PeerHost, &ip.to_string())
            || networks.any(|network| is(BanKind::Network, &network.to_string())))
}
