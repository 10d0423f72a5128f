//! Queues in a cluster (docs/design/replication.md#queues): carries out [`primer_mesh::queue::replicated`].
//!
//! `SharedQueue` and `QueueState` pass the events of a queue to that machine. `task` moves the packets and keeps the
//! time. `handover` finds out whether this node may stop.

pub(crate) mod copies;
pub(crate) mod handover;
pub(crate) mod outbox;
pub(crate) mod replicated;
pub(crate) mod replicator;
pub(crate) mod task;
