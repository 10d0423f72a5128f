//! The interface for tools that read or write a store directly, bypassing the node: backup, restore and
//! `primer store check`. They work on a data directory that is not in use, or on an [`Image`] of a running store.
//!
//! **This module is not covered by semantic versioning, and may change in any release.** It only contains what tools
//! need in addition to [`frontend::storage`](crate::frontend::storage).

// Opening, creating and checking a store.
pub use primer_storage::{
    Image, ImageHandle,
    offline::{CheckReport, FileCheck, FileStats, OfflineStore, StagedStore, check},
};

// The stored clock reading.
pub use crate::{clock::ClockStamp, store::stamp_of};

// Tables and keyed tables.
pub use crate::{
    store::{TABLE_STAMP, read_table_name, table_name},
    table::keyed::{
        content::FoundRows,
        row::{KeyedRow, keyed_name},
    },
};
pub use primer_mesh::link::endpoint::content::QUEUE_DEFINITIONS;

// Logs.
pub use crate::log::{
    offline::{LogHeader, LogImport, StoredLog},
    stored::FoundBatches,
};

/// The records of queues and their groups. `queue/record.rs` specifies the format.
pub mod queues {
    pub use crate::{
        message::item::ItemMetadata,
        queue::record::{
            DEFINITION, GroupRecord, ID, IdRecord, OPTIONS, PAUSED, QUEUE, QueueNote, REASONS, REPLICA, group_name,
            id_key, queue_name, read_group_name, read_note, write_note,
        },
    };
}
