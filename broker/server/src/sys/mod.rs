//! The `$SYS` tree, the counter snapshot behind it, and the dropped message log.

pub(crate) mod dropped;
pub(crate) mod queues;
pub(crate) mod snapshot;
pub(crate) mod store;
pub(crate) mod tree;
