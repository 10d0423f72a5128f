//! Queues in a cluster (docs/design/replication.md#queues): carries out [`primer_mesh::queue::replicated`].
//!
//! `changes` passes the events of a queue to that machine. `copies` and `proxies` encode and decode the parts of
//! packets, for messages and for consumers. `task` moves the packets and keeps the time. `figures` and `queries` let a
//! node speak for messages that it does not hold.

mod changes;
mod copies;
mod figures;
pub(crate) mod handover;
mod outbox;
mod proxies;
pub(crate) mod queries;
pub(crate) mod replicated;
pub(crate) mod replicator;
mod stopping;
pub(crate) mod task;
