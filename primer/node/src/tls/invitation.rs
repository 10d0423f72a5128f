//! The join string that a node uses to join a cluster: `SECRET@HOST,HOST`.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    str::FromStr,
};

use if_addrs::IfAddr;
use ipnet::Ipv4Net;

use super::{
    keys::{SECRET_CHARS_MIN, Secret},
    token::is_truncated_token,
    transport::CLUSTER_PORT,
};

/// A cluster's secret and the addresses of its nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation {
    /// The secret shared by all nodes in the cluster, or a token to [`redeem`](super::redeem) for it.
    pub secret: Secret,
    /// Node hostnames or addresses, each with an optional port.
    pub seeds: Vec<String>,
}

/// An error returned when a string is not a valid invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invitation is incomplete or malformed (expected SECRET@HOST[,HOST...], with a secret of at least \
     {SECRET_CHARS_MIN} characters)"
)]
pub struct InvalidInvitation;

impl FromStr for Invitation {
    type Err = InvalidInvitation;

    fn from_str(text: &str) -> Result<Self, InvalidInvitation> {
        let (secret, hosts) = text.rsplit_once('@').ok_or(InvalidInvitation)?;
        let seeds: Vec<String> = hosts.split(',').map(|host| host.trim().to_owned()).collect();
        let secret = Secret::new(secret).map_err(|_| InvalidInvitation)?;
        let is_valid = !is_truncated_token(&secret) && seeds.iter().all(|seed| is_host(seed));
        if is_valid { Ok(Self { secret, seeds }) } else { Err(InvalidInvitation) }
    }
}

/// Formats the invitation as the argument to `primer serve --join`.
impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.secret.reveal(), self.seeds.join(","))
    }
}

/// Returns true if `text` could be a hostname or address. It may be prefixed with a network label and `=`.
#[must_use]
pub fn is_host(text: &str) -> bool {
    let host = text.split_once('=').map_or(text, |(_, host)| host);
    !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || "/@,".contains(c))
}

/// Returns the address at which other machines are most likely to reach this one.
#[must_use]
pub fn own_address(listening: SocketAddr) -> String {
    let ip = if listening.ip().is_unspecified() { own_ips().first().copied() } else { Some(listening.ip()) };
    let port = listening.port();
    match ip {
        Some(ip) if port == CLUSTER_PORT => ip.to_string(),
        Some(ip) => SocketAddr::new(ip, port).to_string(),
        None => format!("{}:{port}", crate::system::host_name()),
    }
}

/// Returns this machine's IPv4 addresses, starting with the one used for the default route, if any. Sends no packets.
#[must_use]
pub fn own_ips() -> Vec<IpAddr> {
    /// A documentation address (RFC 5737), which only a default route leads to.
    const FAR_AWAY: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
    let first_hosts = own_networks().into_iter().filter_map(|network| network.hosts().next());
    let targets = std::iter::once(FAR_AWAY).chain(first_hosts);
    let mut all = Vec::new();
    for ip in targets.filter_map(source_ip_for) {
        if !all.contains(&ip) {
            all.push(ip);
        }
    }
    all
}

/// Returns the non-loopback IPv4 networks that this machine can reach without its default route.
///
/// On Linux, these come from the routing table. On other systems, only directly attached networks are reported.
#[must_use]
pub fn own_networks() -> Vec<Ipv4Net> {
    let mut networks = match std::fs::read_to_string("/proc/net/route") {
        Ok(routes) => routes.lines().filter_map(parse_route_network).collect(),
        Err(_) => interface_networks(),
    };
    networks.retain(|network| !network.addr().is_unspecified() && !network.addr().is_loopback());
    networks
}

/// Parses a line of `/proc/net/route`. The Destination and Mask columns are hexadecimal, in native byte order.
fn parse_route_network(line: &str) -> Option<Ipv4Net> {
    let column = |index| u32::from_str_radix(line.split_ascii_whitespace().nth(index)?, 16).ok().map(u32::from_be);
    Ipv4Net::with_netmask(Ipv4Addr::from_bits(column(1)?), Ipv4Addr::from_bits(column(7)?)).ok()
}

fn interface_networks() -> Vec<Ipv4Net> {
    let network = |interface: if_addrs::Interface| match interface.addr {
        IfAddr::V4(address) => Some(Ipv4Net::with_netmask(address.ip, address.netmask).ok()?.trunc()),
        IfAddr::V6(_) => None,
    };
    if_addrs::get_if_addrs().unwrap_or_default().into_iter().filter_map(network).collect()
}

fn source_ip_for(target: Ipv4Addr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(("0.0.0.0", 0)).ok()?;
    socket.connect((target, 9)).ok()?;
    socket.local_addr().ok().map(|address| address.ip()).filter(|ip| !ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_networks_include_loopback() {
        assert!(interface_networks().iter().any(|network| network.contains(&Ipv4Addr::LOCALHOST)));
    }

    #[test]
    fn invitation_round_trips_through_string() {
        let text = "a secret with @ in it@10.0.0.5,gate-2:7884,[::1]:7883";
        let invitation: Invitation = text.parse().unwrap();
        assert_eq!(invitation.seeds, ["10.0.0.5", "gate-2:7884", "[::1]:7883"]);
        assert_eq!(invitation.to_string(), text);
        for wrong in
            ["short@10.0.0.5", "a secret without hosts", "a secret without hosts@", "a secret and no host@a,,b"]
        {
            assert_eq!(wrong.parse::<Invitation>(), Err(InvalidInvitation), "{wrong}");
        }
    }
}
