//! Replication of queues with consumer groups (docs/design/replication.md#queues).
//!
//! Every node has a replica and accepts messages. The host stores the messages and only passes in their positions,
//! which differ between nodes. A [`QueueReplica`] exchanges updates with the other replicas, elects the dispatching
//! node, and decides when a publisher is acknowledged. `placement` chooses the nodes that hold all messages.
//! [`replicated`] connects a replica to its node's queue.

mod maybe_delivered;
mod placement;
pub mod query;
mod replica;
pub mod replicated;
pub mod schedule;
mod summary;
mod sync_round;
pub mod wire;

pub use self::{
    replica::{MergeChanges, MessageLookup, QueueReplica, QueueReplicaView, WaitersView},
    summary::{GroupState, Leadership, ReplicaSummary},
};
