//! Port through which a cluster reaches its node.

use std::fmt::Debug;

use primer_mesh::id::NodeId;

use super::{Arrived, Cluster};

/// Node that takes over messages and values of other nodes. All functions may be called by several threads.
pub(crate) trait Host: Debug + Send + Sync {
    /// Passes messages to the subscribers of the node, and requests to their handlers.
    fn deliver(&self, cluster: &Cluster, arrived: &[Arrived]);

    /// Counts messages that were dropped because too many waited for another node.
    fn count_dropped(&self, messages: u64);

    /// Takes over the retained messages of these topics.
    fn retain(&self, topics: &[Box<str>]);

    /// Carries out changed rows about sessions.
    fn change_sessions(&self, keys: &[Box<str>]);

    /// Notes that the view of the cluster has changed.
    fn change_nodes(&self);

    /// Compares the members of the cluster with those in the store. Called with each heartbeat.
    fn keep_members(&self, cluster: &Cluster);

    /// Hands the changed rows of the replicated table to the store.
    fn save_rows(&self, cluster: &Cluster);

    /// Returns the way in which a node has gone for good, if it has.
    fn departure(&self, node: NodeId) -> Option<Departure>;

    /// Records the departure of a node at all nodes, or takes the departure back.
    fn set_departure(&self, node: NodeId, departure: Option<Departure>);

    /// Takes over a row of a shared or a keyed table.
    fn change(&self, cluster: &Cluster, table: &str, key: &str);
}

/// Way in which a node has gone for good. The numbers are in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Departure {
    /// Another node has its name and address. The old disk is welcome, because it may have messages.
    Replaced = 0,
    /// An operator has removed the node, which is refused from then on.
    Removed = 1,
}
