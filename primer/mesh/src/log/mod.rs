//! Replicated logs. The rules V1 to V6 and R1 to R10 are explained in `docs/internals/log-proof.md`.
//!
//! The [`Register`] agrees on the directory, which names the chain of each log. A [`Replica`] keeps the batches that
//! are not committed yet. [`LogNode`] combines both for one node. The committed records are in a
//! [`LocalLog`], or in the files of the host. Reading, dispatching and retention work on those.

pub mod aging;
pub mod appending;
pub mod arrivals;
mod directory;
pub mod dispatcher;
pub mod dispatching;
pub mod encoded;
mod entries;
pub mod fork;
mod generations;
mod incarnations;
pub mod last;
pub mod limits;
mod local;
mod node;
pub mod pace;
pub mod provisional;
pub mod query;
mod register;
mod replica;
pub mod retention;
pub mod search;
mod view;
pub mod wire;

pub use self::{
    directory::Amendment,
    entries::{Entries, GAP, GROUP, TRIM},
    generations::Generations,
    incarnations::{Incarnations, Reach, Surroundings},
    local::{Divergence, LocalLog, Past},
    node::{LogNode, Writes},
    register::Register,
    replica::{Admitted, Rejection, Replica, ReplicaWrite, StoredReplica},
    view::{LogPeer, LogView},
};
pub use crate::membership::LogMember;
