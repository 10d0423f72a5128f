//! Cluster configuration.

use std::{
    net::{Ipv6Addr, SocketAddr},
    time::Duration,
};

use primer::{
    CopySync, Secret, UnderReplicated,
    frontend::cluster::{LOST_MS, tls::CLUSTER_PORT},
};
use primer_core::topic;

/// A broker's cluster options.
#[derive(Debug, Clone)]
pub struct BrokerClusterOptions {
    /// The secret shared by all nodes in the cluster, or an invitation token. `None` for a standalone broker.
    pub secret: Option<Secret>,
    /// True if the broker persists its membership, so later starts don't need the secret.
    pub is_remembered: bool,
    /// Address to listen on for connections from other nodes.
    pub bind: SocketAddr,
    /// The node's name, replication settings, addresses and seeds. The name defaults to the host name.
    pub node: primer::ClusterOptions,
    /// How to handle under-replicated session messages, by topic filter. The strictest matching entry applies.
    pub under_replicated_by_topic: Vec<(String, UnderReplicated)>,
    /// Topic filters for which session replicas only count once they are on disk.
    pub synced_topics: Vec<String>,
    /// How long a node must be silent before another publishes its clients' wills. The default and minimum is 3
    /// seconds.
    pub failover_timeout: Duration,
}

impl Default for BrokerClusterOptions {
    fn default() -> Self {
        Self {
            secret: None,
            is_remembered: false,
            bind: (Ipv6Addr::UNSPECIFIED, CLUSTER_PORT).into(),
            node: Default::default(),
            under_replicated_by_topic: Vec::new(),
            synced_topics: Vec::new(),
            failover_timeout: Duration::from_millis(LOST_MS),
        }
    }
}

impl BrokerClusterOptions {
    pub(crate) fn under_replicated(&self, topic: &str) -> UnderReplicated {
        let matching = self.under_replicated_by_topic.iter().filter(|(filter, _)| topic::matches(filter, topic));
        matching.map(|(_, under_replicated)| *under_replicated).max().unwrap_or(self.node.redundancy.under_replicated)
    }

    /// Returns true if any topic has the policy [`UnderReplicated::Wait`].
    pub(crate) fn may_wait_for_copies(&self) -> bool {
        let mut policies = self
            .under_replicated_by_topic
            .iter()
            .map(|(_, under_replicated)| under_replicated)
            .chain([&self.node.redundancy.under_replicated]);
        policies.any(|under_replicated| *under_replicated == UnderReplicated::Wait)
    }

    pub(crate) fn syncs_copies(&self, topic: &str) -> bool {
        self.node.redundancy.copy_sync == CopySync::Batch
            || self.synced_topics.iter().any(|filter| topic::matches(filter, topic))
    }
}
