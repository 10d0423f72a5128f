//! Fixed limits that cannot be configured.

use std::time::Duration;

pub use crate::{
    message::MESSAGE_BYTES_MAX,
    table::{TABLE_BYTES_MAX, TABLE_KEY_BYTES_MAX, TABLE_NAME_BYTES_MAX, TABLE_VALUE_BYTES_MAX},
};

/// Disk usage, as a percentage of the disk limit, above which new replicas are preferably placed on other nodes. This
/// keeps replicas from forcing the store to evict messages.
pub const COPIES_DISK_PERCENT: u64 = 60;

/// How long a node waits for a queue's leader to respond. This allows for a failover and for reading a page from a slow
/// disk. A move may take longer once it has started.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a cluster-wide query waits for a node before returning without it. A node's first overview takes one
/// second.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Size of the buffer shared by copies of small messages that are being sent to another node.
pub(crate) const COPIES_BUFFER_BYTES: usize = 1024;

/// Typical overhead of such a copy in bytes, beyond its topic, properties and payload.
pub(crate) const COPY_HEAD_BYTES: usize = 96;

/// How often a worker renews a job's lease within one lease period. A renewal may be late by two thirds of a lease.
pub(crate) const RENEWALS_PER_LEASE: u32 = 3;

/// How often an idle worker checks whether it may stop. It is not notified when a job expires or finishes elsewhere.
pub(crate) const WORKER_IDLE_INTERVAL: Duration = Duration::from_millis(50);
