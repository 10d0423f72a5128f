//! Queue replication in a cluster (docs/design/replication.md#queues). This is the driver for
//! [`primer_mesh::queue::replicated`].
//!
//! `SharedQueue` and `QueueState` feed a queue's events to that state machine. `task` exchanges packets and drives the
//! timers. `handover` determines whether this node may stop.

pub(crate) mod copies;
pub(crate) mod handover;
pub(crate) mod outbox;
pub(crate) mod replicated;
pub(crate) mod replicator;
pub(crate) mod task;
