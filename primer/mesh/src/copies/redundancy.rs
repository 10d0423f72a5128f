//! The replication that an acknowledgment guarantees.

use serde::{Deserialize, Serialize};

/// What to do with a message when too few nodes are available to replicate it. Ordered from least to most strict.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UnderReplicated {
    /// Acknowledges the message, counts it as under-replicated, and replicates it later.
    #[default]
    Accept,
    /// Stores and delivers the message, but delays the acknowledgment until it has been replicated.
    Wait,
    /// Rejects the message.
    Reject,
}

/// When a copy on another node counts toward an acknowledgment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopySync {
    /// Once the copy is in that node's memory. It is written to disk with the node's next commit.
    Memory,
    /// Once the copy is on that node's disk.
    #[default]
    Batch,
}

/// The replication required before a message is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redundancy {
    /// Number of nodes that must hold the message. Must be at least 1. Defaults to 2.
    pub copies: usize,
    /// What to do when too few nodes are available.
    pub under_replicated: UnderReplicated,
    /// Whether a copy must be on disk before it counts. By default, it must.
    pub copy_sync: CopySync,
}

impl Default for Redundancy {
    fn default() -> Self {
        Self { copies: 2, under_replicated: UnderReplicated::Accept, copy_sync: CopySync::Batch }
    }
}
