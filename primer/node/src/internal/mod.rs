//! Node internals used by Primer's own crates: the broker, rules, bridges and tools.
//!
//! **This is not a public API.** It may change in any release, and an application that embeds a node does not need it.
//!
//! The same applies to methods and fields of public types that are marked `#[doc(hidden)]`. Prefer adding a method to
//! [`Backend`](frontend::Backend) over adding another of those.

pub(crate) mod macros;

pub use crate::{commands, requests};

/// Cluster members, requests between them, and the network interface.
pub mod cluster {
    pub use crate::cluster::*;
}

/// The interface for servers that put a network protocol in front of a node.
pub mod frontend {
    pub use crate::frontend::*;
}

/// The durable store.
pub mod storage {
    pub use crate::store::*;

    /// Queue records in the store, for tools that read or write a store without a node. `queue/record.rs` specifies the
    /// format.
    pub mod queues {
        pub use crate::{
            message::item::ItemMetadata,
            queue::record::{
                DEFINITION, GROUP, GroupRecord, ID, IdRecord, Note, OPTIONS, PAUSED, QUEUE, REASONS, REPLICA,
                group_name, id_key, queue_name, read_group_name, read_note, write_note,
            },
        };
    }
}

/// Appending from frontends, session positions, and log files.
pub mod log {
    pub use primer_mesh::log::{
        fork::Anchor,
        provisional::{PROVISIONAL_OFFSETS_FROM, SeenRecords},
    };

    pub use crate::{
        log::{
            appender::{Appender, PendingAppend},
            bookmark::Bookmark,
            stored::FoundBatches,
        },
        message::Origin,
    };

    /// Log commands.
    pub mod commands {
        pub use crate::log::commands::*;
    }

    /// Access to the logs in a store that no node has open.
    pub mod offline {
        pub use crate::log::offline::*;
    }
}

/// Queue commands.
pub mod queue_commands {
    pub use crate::node::queue::commands::*;
}

/// The operating system interface, which the simulator replaces.
pub mod system {
    pub use crate::system::*;
}

/// Encrypted connections between nodes.
#[cfg(feature = "cluster")]
pub mod tls {
    pub use crate::tls::*;
}
