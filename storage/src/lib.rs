//! Durable store: an ordered stream of records in redb segment files, with a journal in front of them.
//!
//! The store keeps messages and state. A **message** is stored once, in commit order, with the list of its destinations
//! (a queue and a position in the queue). The **state** consists of the queues, their removed and leased positions, and
//! small entries of each queue's owner. Changes of state are written to the same stream as deltas, one per commit.
//! Every segment file begins with a complete snapshot of the state. A start reads the newest segment, and summaries of
//! the others.
//!
//! A [submitted](Store::submit) draft is durable once its [`CommitId`] is. Drafts that arrive during a commit share the
//! next commit and its fsync. Unawaited drafts are written without an fsync. Small commits cost one page of the
//! journal, and reach redb in checkpoints. `docs/format.md` describes the file format and the behavior after a crash.
//!
//! The store does not depend on a protocol. Tests inject disk faults through [`Disk`].

mod apart;
mod backend;
mod block;
mod change;
mod checkpoint;
mod clean;
mod commit;
mod commit_delay;
mod cost;
mod disk;
mod disk_space;
pub mod draft;
pub mod folder;
mod forecast;
pub mod history;
mod identity;
mod image;
mod image_hold;
mod intervals;
mod journal;
mod ledger;
pub mod limits;
mod loader;
mod manifest;
mod message;
mod mirror;
mod moves;
pub mod offline;
mod options;
mod packed;
mod pending;
mod promptness;
mod rebuild;
mod record;
mod recover;
mod reopen;
mod repair;
mod rescue;
mod reserve;
mod riders;
mod room;
mod row_index;
mod run;
mod salvage;
mod scrub;
mod segment;
mod show;
mod sources;
mod state;
pub mod stats;
mod steps;
mod store;
mod summary;
mod ticket;
mod varint;
mod view;
mod walks;
mod wear;
mod writer;

pub use self::{
    change::{Change, Move, QueueId, Whereabouts},
    disk::Disk,
    draft::{Draft, Patience},
    folder::Folder,
    image::{Image, ImageHandle},
    intervals::Intervals,
    ledger::Positions,
    loader::{Loaded, LoadedMessage, Loader, Want},
    message::Stored,
    options::{Options, Sync},
    packed::PackedMap,
    promptness::Promptness,
    recover::{OpenError, Report},
    room::{Held, Reach, Room},
    run::{Outline, Outliner, Run, Shown},
    state::{QueueState, StoreState},
    stats::{Cause, Figures, Trimmed},
    steps::Step,
    store::{CommitId, Opened, Refusal, Store},
    ticket::Ticket,
    wear::Wear,
    writer::Writer,
};
