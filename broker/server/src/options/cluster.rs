//! Options of a broker in a cluster.

use std::{
    net::{Ipv6Addr, SocketAddr},
    time::Duration,
};

use primer::internal::{
    cluster::{CopySync, LOST_MS, UnderReplicated},
    tls::{CLUSTER_PORT, Secret},
};
use primer_core::topic;

/// Options of a broker in a cluster.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// Secret that all nodes of the cluster share, or the token of an invitation; `None` for a standalone broker.
    pub secret: Option<Secret>,
    /// True if the broker remembers the cluster for later starts, which may come without a secret.
    pub is_remembered: bool,
    /// Address for connections from other nodes.
    pub bind: SocketAddr,
    /// Name, copies, addresses, and addresses of other nodes. The default name is that of the machine.
    pub node: primer::internal::cluster::ClusterOptions,
    /// Treatment of messages for sessions with too few copies, by topic filter. The strictest matching entry counts.
    pub short_by_topic: Vec<(String, UnderReplicated)>,
    /// Topic filters whose copies for sessions count once they are on the disk.
    pub synced_topics: Vec<String>,
    /// Silence of a node after which another one publishes the wills of its clients. Default and minimum: 3 seconds.
    pub failover_timeout: Duration,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            secret: None,
            is_remembered: false,
            bind: (Ipv6Addr::UNSPECIFIED, CLUSTER_PORT).into(),
            node: Default::default(),
            short_by_topic: Vec::new(),
            synced_topics: Vec::new(),
            failover_timeout: Duration::from_millis(LOST_MS),
        }
    }
}

impl ClusterOptions {
    pub(crate) fn short(&self, topic: &str) -> UnderReplicated {
        let matching = self.short_by_topic.iter().filter(|(filter, _)| topic::matches(filter, topic));
        matching.map(|(_, short)| *short).max().unwrap_or(self.node.redundancy.under_replicated)
    }

    /// Returns true if any topic has the policy [`UnderReplicated::Wait`].
    pub(crate) fn may_wait_for_copies(&self) -> bool {
        let mut policies =
            self.short_by_topic.iter().map(|(_, short)| short).chain([&self.node.redundancy.under_replicated]);
        policies.any(|short| *short == UnderReplicated::Wait)
    }

    pub(crate) fn syncs_copies(&self, topic: &str) -> bool {
        self.node.redundancy.copy_sync == CopySync::Batch
            || self.synced_topics.iter().any(|filter| topic::matches(filter, topic))
    }
}
