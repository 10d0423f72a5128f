//! Replicas of a queue with consumer groups (docs/design/replication.md#queues).
//!
//! Every node has a replica, and accepts messages. The host keeps the messages, and passes only their positions, which
//! differ between nodes. A [`QueueReplica`] exchanges updates with the other replicas, chooses the node that
//! dispatches, and decides when a publisher gets its answer. `placement` chooses the nodes that hold all messages.
//! [`replicated`] joins a replica to the queue of its node.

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
    replica::{Changes, Lookup, QueueReplica},
    summary::{GroupState, Leadership, Summary},
};
