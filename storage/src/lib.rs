//! Durable store: an ordered stream of records in redb segment files, written by one thread.
//!
//! The store keeps messages and state. A **message** is stored once, in commit order, with the list of its destinations
//! (a queue and a position in the queue). The **state** consists of the queues, their removed and leased positions, and
//! small entries of each queue's owner. Changes of state are written to the same stream as deltas, one per commit.
//! Every segment file begins with a complete snapshot of the state.
//!
//! A [submitted](Store::submit) draft is durable once its [`CommitId`] is. Drafts that arrive during a commit share the
//! next commit and its fsync. `docs/format.md` describes the file format and the behavior after a crash.
//!
//! The store does not depend on a protocol. Tests inject disk faults through [`Disk`].

mod apart;
mod backend;
mod change;
mod clean;
mod commit;
mod commit_delay;
mod cost;
mod disk_space;
pub mod draft;
pub mod folder;
pub mod history;
mod identity;
mod intervals;
mod ledger;
pub mod limits;
mod loader;
mod manifest;
mod message;
mod moves;
pub mod offline;
mod rebuild;
mod record;
mod recover;
mod reopen;
mod reserve;
mod room;
mod salvage;
mod segment;
mod show;
mod sources;
mod state;
pub mod stats;
mod store;
mod ticket;
mod varint;
mod writer;

pub use self::{
    change::{Change, Move, QueueId, Whereabouts},
    draft::Draft,
    folder::{Disk, Folder},
    intervals::Intervals,
    loader::{Loaded, LoadedMessage, Want},
    recover::{OpenError, Report, Stored},
    room::{Held, Reach, Room},
    state::{QueueState, StoreState},
    stats::{Figures, Trimmed},
    store::{CommitId, Options, Refusal, Store, Sync, try_file},
    ticket::Ticket,
};
