//! Publication of wills: after their delay, after a refusal by the store, and in a cluster.
//! `session::will` has the data.

pub(crate) mod delay;
pub(crate) mod due;
pub(crate) mod handover;
pub(crate) mod in_cluster;
