//! Fixed limits, not configurable.

pub use crate::{
    message::MESSAGE_BYTES_MAX,
    table::{TABLE_BYTES_MAX, TABLE_KEY_BYTES_MAX, TABLE_NAME_BYTES_MAX, TABLE_VALUE_BYTES_MAX},
};

/// Share of the disk limit above which a node prefers other nodes for copies, in percent. Further copies would make the
/// store evict messages.
pub const COPIES_DISK_PERCENT: u64 = 60;
