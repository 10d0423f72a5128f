//! The interface through which a cluster calls into its node.

use std::fmt::Debug;

use primer_mesh::id::NodeId;

use super::{Cluster, InboundMessage};

/// A node that receives messages and values from other nodes. All methods may be called from multiple threads.
pub(crate) trait MessageHost: Debug + Send + Sync {
    /// Passes messages to the node's subscribers, and requests to their handlers.
    fn deliver(&self, cluster: &Cluster, arrived: &[InboundMessage]);

    /// Counts messages that were dropped because too many were queued for another node.
    fn count_dropped(&self, messages: u64);

    /// Applies the retained messages for these topics.
    fn retain(&self, topics: &[Box<str>]);

    /// Applies changed session rows.
    fn apply_session_rows(&self, keys: &[Box<str>]);

    /// Handles a change in the cluster view.
    fn handle_view_change(&self);

    /// Reconciles the cluster's members with those in the store. Called on every heartbeat.
    fn persist_members(&self, cluster: &Cluster);

    /// Passes the replicated table's changed rows to the store.
    fn save_rows(&self, cluster: &Cluster);

    /// Returns how a node permanently left the cluster, if it has.
    fn departure(&self, node: NodeId) -> Option<NodeDeparture>;

    /// Records a node's departure on all nodes, or reverts it.
    fn set_departure(&self, node: NodeId, departure: Option<NodeDeparture>);

    /// Applies a row of a shared or keyed table.
    fn change(&self, cluster: &Cluster, table: &str, key: &str);
}

/// How a node permanently left the cluster. The discriminants are persisted in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeDeparture {
    /// Another node has taken its name and address. The old disk may still rejoin, because it may hold messages.
    Replaced = 0,
    /// An operator removed the node, and it is rejected from then on.
    Removed = 1,
}
