//! Fixed limits, not configurable.

use std::time::Duration;

pub use crate::{
    message::MESSAGE_BYTES_MAX,
    table::{TABLE_BYTES_MAX, TABLE_KEY_BYTES_MAX, TABLE_NAME_BYTES_MAX, TABLE_VALUE_BYTES_MAX},
};

/// Share of the disk limit above which a node prefers other nodes for copies, in percent. Further copies would make the
/// store evict messages.
pub const COPIES_DISK_PERCENT: u64 = 60;

/// Time in which the leader of a queue has to answer another node. Covers a take-over, and a page from a slow disk. A
/// move may take longer once it has begun.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Time after which an answer about the cluster goes without a node. The first overview of a node takes a second.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Size of an allocation that the copies of small messages share on their way to another node.
pub(crate) const COPIES_BUFFER_BYTES: usize = 1024;

/// Usual bytes of such a copy beside its topic, properties and payload.
pub(crate) const COPY_HEAD_BYTES: usize = 96;
