//! Copies that an acknowledgement stands for.

use serde::{Deserialize, Serialize};

/// Treatment of a message while too few nodes can take a copy. A later variant is stricter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UnderReplicated {
    /// Acknowledges and counts the message, and copies it later.
    #[default]
    Accept,
    /// Stores and delivers the message, and holds the acknowledgement back until the copies exist.
    Wait,
    /// Refuses the message.
    Reject,
}

/// Moment at which the copy at another node counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopySync {
    /// In memory. The node writes the copy with its next commit.
    #[default]
    Memory,
    /// On the disk.
    Batch,
}

/// Copies that an acknowledgement stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redundancy {
    /// Number of nodes with the message, at least 1. Default: 2.
    pub copies: usize,
    /// Treatment of a message with fewer copies.
    pub under_replicated: UnderReplicated,
    /// Moment at which a copy counts.
    pub copy_sync: CopySync,
}

impl Default for Redundancy {
    fn default() -> Self {
        Self { copies: 2, under_replicated: UnderReplicated::Accept, copy_sync: CopySync::Memory }
    }
}
