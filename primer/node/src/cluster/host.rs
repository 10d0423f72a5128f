//! Port through which a cluster reaches its node.

use std::fmt::Debug;

use super::{Cluster, state::Arrived};

/// Node that takes over messages and values of other nodes. All functions may be called by several threads.
pub(crate) trait Host: Debug + Send + Sync {
    /// Delivers messages to the subscribers of the node, and answers them.
    fn deliver(&self, cluster: &Cluster, messages: Vec<Arrived>);

    /// Counts messages that were dropped because too many waited for another node.
    fn count_dropped(&self, messages: u64);

    /// Takes over the retained messages of these topics.
    fn retain(&self, topics: &[Box<str>]);

    /// Carries out changed rows about sessions.
    fn change_sessions(&self, keys: &[Box<str>]);

    /// Notes that a node has begun or ceased to answer.
    fn change_nodes(&self);

    /// Takes over a value that all nodes have.
    fn change(&self, cluster: &Cluster, table: &str, key: &str);
}
