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

mod commit;
mod disk;
mod files;
mod format;
pub mod history;
pub mod limits;
pub mod offline;
mod options;
mod recover;
mod state;
pub mod stats;
mod store;

pub use self::{
    commit::{
        draft::{Destinations, Draft, Patience},
        promptness::Promptness,
    },
    disk::Disk,
    files::{
        folder::{Folder, FolderError},
        run::{Outline, Outliner, Run, Shown},
    },
    format::{
        change::{Change, Move, QueueId, Whereabouts},
        message::Stored,
        ticket::Ticket,
    },
    options::{Options, Sync},
    recover::{OpenError, Report},
    state::{QueueState, StoreState, intervals::Intervals, ledger::Positions, packed_map::PackedMap},
    stats::{Cause, Figures, Trimmed, wear::Wear},
    store::{
        CommitId, Opened, Refusal, Store,
        eviction::{Held, Reach, Room},
        image::{Image, ImageHandle},
        loader::{Loaded, LoadedMessage, Loader, Want},
        steps::Step,
        writer::Writer,
    },
};
