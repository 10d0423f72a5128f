//! The `$SYS` tree, the snapshot of all counters that it shows, and the log of dropped messages.

pub(crate) mod dropped;
pub(crate) mod queues;
pub(crate) mod snapshot;
pub(crate) mod store;
pub(crate) mod tree;
