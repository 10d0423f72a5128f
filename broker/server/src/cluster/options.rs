//! Options of a broker in a cluster.

use std::net::{Ipv6Addr, SocketAddr};

use super::{keys::Secret, transport::CLUSTER_PORT};

/// Options of a broker in a cluster.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// Secret that all nodes of the cluster share; `None` for a broker that is alone until an operator changes that.
    pub secret: Option<Secret>,
    /// True if the broker remembers the cluster for later starts, which may come without a secret.
    pub is_remembered: bool,
    /// Address for connections from other nodes.
    pub bind: SocketAddr,
    /// Name, addresses, and addresses of other nodes. The default name is that of the machine.
    pub node: primer::cluster::ClusterOptions,
    /// Number of nodes that hold each message of a persistent session, at least 1. Default: 2.
    pub copies: usize,
    /// True if a message is refused while it cannot have all its copies. Otherwise the message is counted as short.
    pub rejects_short: bool,
    /// True if the copy at a follower counts once it is on the disk. Otherwise the copy counts in memory.
    pub syncs_copies: bool,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            secret: None,
            is_remembered: false,
            bind: (Ipv6Addr::UNSPECIFIED, CLUSTER_PORT).into(),
            node: Default::default(),
            copies: 2,
            rejects_short: false,
            syncs_copies: false,
        }
    }
}
