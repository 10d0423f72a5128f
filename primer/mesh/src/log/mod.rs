//! Replicated logs. The rules V1 to V6 and R1 to R10 are explained in `docs/internals/log-proof.md`.
//!
//! The [`Register`] agrees on the directory, which names the chain of each log. A [`LogReplica`] keeps the batches that
//! are not committed yet. [`LogNode`] combines both for one node. The committed records are in a
//! [`LocalLog`], or in the files of the host. Reading, dispatching and retention work on those.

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
    incarnations::{ClusterSnapshot, Incarnations, Reach},
    local_log::{Divergence, LocalLog, Past},
    node::{LogNode, Writes},
    paxos::Register,
    placement::{LogPeer, LogView},
    replica::{Admitted, LogReplica, Rejection, ReplicaWrite, StoredReplica},
};
pub use crate::membership::LogMember;
