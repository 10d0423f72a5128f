//! Limits shared by all connections from a user, group or network.

use std::{net::IpAddr, str::FromStr};

use ipnet::IpNet;

/// The clients that share a quota. `None` gives a separate quota to each user, group or address not named by another
/// quota.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QuotaScope {
    /// Clients authenticated as this user.
    User(Option<String>),
    /// Members of a group.
    Group(Option<String>),
    /// Clients in a network. With `None`, IPv6 addresses are grouped by /64 prefix.
    Address(Option<IpNet>),
}

/// A per-node limit shared by several clients. The string form is `user NAME=N`, `group NAME=N` or `address NETWORK=N`,
/// where `*` applies the limit to each one separately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quota {
    /// Clients that share the limit.
    pub scope: QuotaScope,
    /// The limit, at least 1.
    pub max: u32,
}

impl FromStr for Quota {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const SHAPE: &str = "quota must be `user NAME=N`, `group NAME=N` or `address NETWORK=N`, where N is at least 1";
        let (who, max) = text.rsplit_once('=').ok_or(SHAPE)?;
        let (kind, name) = who.trim().split_once(' ').ok_or(SHAPE)?;
        let name = Some(name.trim()).filter(|name| *name != "*");
        let scope = match kind {
            "user" => QuotaScope::User(name.map(str::to_owned)),
            "group" => QuotaScope::Group(name.map(str::to_owned)),
            "address" => QuotaScope::Address(name.map(|name| network(name).ok_or(SHAPE)).transpose()?),
            _ => return Err(SHAPE),
        };
        Ok(Self { scope, max: max.trim().parse().ok().filter(|max| *max > 0).ok_or(SHAPE)? })
    }
}

/// Parses a network or a single address.
pub(crate) fn network(text: &str) -> Option<IpNet> {
    let single = || text.parse::<IpAddr>().ok().map(|ip| ip.to_canonical().into());
    text.parse::<IpNet>().ok().map(|network| network.trunc()).or_else(single)
}
