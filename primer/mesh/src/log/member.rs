//! The part of a node in logs, as it tells all other nodes.

use serde::{Deserialize, Serialize};

/// Data about the logs of a node that all other nodes have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogMember {
    /// Incarnation of its storage.
    #[serde(rename = "life")]
    pub incarnation: u64,
    /// Number of this process.
    pub start: u64,
    /// Number of the process before.
    pub previous_start: u64,
    /// True for the node that has created the cluster.
    pub is_first: bool,
    /// True until the node has once reached all its seeds and all members, with this disk.
    pub is_new: bool,
    /// Size of the largest record that the store takes, in bytes.
    pub record_bytes_max: usize,
    /// True while the disk does not finish a write.
    pub is_stuck: bool,
    /// True if the node has a log to create, and knows no directory.
    pub wants_directory: bool,
}
