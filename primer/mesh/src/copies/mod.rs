//! Copies of sessions, queues and logs: the nodes that hold them, and the number that an acknowledgement stands for.

pub(crate) mod placement;
pub(crate) mod redundancy;
