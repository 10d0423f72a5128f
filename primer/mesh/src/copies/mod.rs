//! Copies of sessions, queues and logs: which nodes hold them, and how many an acknowledgment guarantees.

pub mod placement;
pub mod redundancy;
