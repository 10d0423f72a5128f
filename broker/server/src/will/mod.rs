//! Publishes wills: after their delay, after the store rejects them, and in a cluster. The data types are in
//! `session::will`.

pub(crate) mod delay;
pub(crate) mod due;
pub(crate) mod handover;
pub(crate) mod in_cluster;
