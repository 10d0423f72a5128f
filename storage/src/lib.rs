//! A durable store: an ordered stream of records in redb segment files, with a journal in front of them.
//!
//! The store holds messages and state. A **message** is stored once, in commit order, with a list of its destinations
//! (each a queue and a position in it). The **state** consists of the queues, their removed and leased positions, and
//! small entries set by each queue's owner. State changes are written to the same stream as deltas, one per commit.
//! Every segment file starts with a complete snapshot of the state. At startup, the store reads the newest segment and
//! summaries of the others.
//!
//! A [submitted](Store::submit) draft is durable once its [`CommitId`] is. Drafts that arrive during a commit share the
//! next commit and its fsync. Unawaited drafts are written without an fsync. Small commits cost one journal page, and
//! reach redb at checkpoints. `docs/format.md` describes the file format and the behavior after a crash.
//!
//! The store is protocol-agnostic. Tests inject disk faults through [`Disk`].
//!
//! # Layers
//!
//! Each module only imports those listed before it.
//!
//! 1. `limits`, `options`, `stats`: constants, settings and counters.
//! 2. `disk`: the interface to a directory of files.
//! 3. `format`: the encoding of rows, blocks, messages and changes.
//! 4. `state`: the queues in memory, and the ledger of their records.
//! 5. `commit`: drafts, and the rows that a commit builds from them.
//! 6. `files`: segments, the journal, and the other files in a data directory.
//! 7. `history`: log files.
//! 8. `recover`: startup, from files in any condition.
//! 9. `store`: the running store, with its writer and loader.
//! 10. `offline`: tools for a store that is not in use.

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
        draft::{Draft, DraftDestinations, Patience},
        latency_probe::LatencyProbe,
    },
    disk::Disk,
    files::{
        folder::{Folder, FolderError},
        run::{MessageMeta, MessageRun, MetaReader, ScanItem},
    },
    format::{
        change::{Location, Move, QueueId, StoreChange},
        cost::record_cost,
        message::StoredMessageView,
        ticket::Ticket,
    },
    options::{Options, Sync},
    recover::{OpenError, RecoveryReport},
    state::{StoreState, StoredQueueState, ledger::Positions, packed_map::PackedMap},
    stats::{Cause, DiscardReason, StoreStats, wear::Wear},
    store::{
        CommitId, OpenedStore, Store,
        error::DiskError,
        eviction::{EvictionRequest, EvictionTerms, Holder, Victims},
        image::{Image, ImageHandle},
        loader::{LoadRequest, LoadResult, LoadedMessage, Loader},
        shared::StoreRefusal,
        steps::StepOutcome,
        writer::Writer,
    },
};
