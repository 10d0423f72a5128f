//! Copies that an acknowledgement stands for.

use serde::{Deserialize, Serialize};

use crate::replica::intake::UnderReplicated;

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
