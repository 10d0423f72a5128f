//! Replicated logs. The rules V1 to V6 and R1 to R10 are explained in `docs/guides/logs.md`.
//!
//! The [`Register`] agrees on the directory, which names the chain of each log. A [`Replica`] keeps the batches that
//! are not committed yet. [`LogNode`] combines both for one node. Committed records belong to the host.

pub mod dealer;
mod directory;
mod entries;
mod generations;
mod head;
pub mod limits;
mod lives;
mod member;
mod node;
pub mod query;
mod register;
mod replica;
mod sealer;
mod view;
pub mod wire;

pub use self::{
    directory::Amendment,
    entries::{Entries, GAP, GROUP, TRIM},
    generations::Generations,
    head::{Admitted, Rejection},
    lives::{Lives, Reach, Surroundings},
    member::LogMember,
    node::{LogNode, Writes},
    register::Register,
    replica::{Replica, ReplicaWrite, StoredReplica},
    view::{LogPeer, LogView},
};
