//! Replicated logs. Rules V1 to V6 and R1 to R10 are explained in `docs/internals/log-proof.md`.
//!
//! The [`PaxosRegister`] reaches consensus on the directory, which lists each log's chain. A [`LogReplica`] holds the
//! batches that are not committed yet. [`LogNode`] combines the two for one node. Committed records live in a
//! [`LocalLog`] or in the host's files, and are what reading, dispatching and retention operate on.

pub mod appending;
pub mod arrival_times;
pub mod consumer_group;
mod directory;
pub mod dispatcher;
pub mod encoded;
mod entries;
pub mod fork;
mod generations;
mod incarnations;
pub mod last_index;
pub mod limits;
mod local_log;
mod node;
mod paxos;
mod placement;
pub mod provisional;
pub mod query;
mod replica;
pub mod retention;
pub mod retention_clock;
pub mod search;
pub mod wire;
pub mod write_schedule;

pub use self::{
    directory::Amendment,
    entries::{Entries, GAP, GROUP, TRIM},
    generations::Generations,
    incarnations::{ClusterSnapshot, Incarnations, ReachableNodes},
    local_log::{Divergence, LocalLog, ProvisionalHistory},
    node::{DurableWrites, LogNode},
    paxos::PaxosRegister,
    placement::{LogPeer, LogView},
    replica::{AdmittedRequest, LogReplica, ReplicaRejection, ReplicaWrite, StoredReplica},
};
pub use crate::membership::LogMember;
