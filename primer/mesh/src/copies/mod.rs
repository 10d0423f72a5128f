//! Copies of sessions, queues and logs: which nodes hold them, and how many an acknowledgment guarantees.

pub(crate) mod placement;
pub(crate) mod redundancy;
