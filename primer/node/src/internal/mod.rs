//! Parts of the node that Primer's own crates use: the broker, the rules, the bridges and the tools.
//!
//! **This is no public API.** Any release may change it, and a program that embeds a node needs none of it.
//!
//! The same holds for the methods and fields of public types that are marked `#[doc(hidden)]`. Prefer a method of
//! [`Backend`](frontend::Backend) to a new one of those.

pub(crate) mod macros;

pub use crate::{commands, requests};

/// Members of a cluster, requests between them, and the port to the network.
pub mod cluster {
    pub use crate::cluster::*;
}

/// Interface for servers that put a network protocol in front of a node.
pub mod frontend {
    pub use crate::frontend::*;
}

/// Durable store.
pub mod storage {
    pub use crate::store::*;

    /// Records of queues in the store, for programs that read or write a store without a node. `queue/record.rs` specifies
    /// the bytes.
    pub mod queues {
        pub use crate::{
            message::item::Extra,
            queue::record::{
                DEFINITION, GROUP, GroupRecord, ID, IdRecord, Note, OPTIONS, PAUSED, QUEUE, REASONS, REPLICA,
                group_name, id_key, queue_name, read_group_name, read_note, write_note,
            },
        };
    }
}

/// Appends of frontends, positions of sessions, and the files of logs.
pub mod log {
    pub use primer_mesh::log::{
        fork::Anchor,
        provisional::{PROVISIONAL_OFFSETS_FROM, SeenRecords},
    };

    pub use crate::{
        log::{
            appender::{Appender, Appending},
            bookmark::Bookmark,
            stored::FoundBatches,
        },
        message::Origin,
    };

    /// Commands on logs.
    pub mod commands {
        pub use crate::log::commands::*;
    }

    /// Logs of a store that no node has open.
    pub mod offline {
        pub use crate::log::offline::*;
    }
}

/// Commands on queues.
pub mod queue_commands {
    pub use crate::node::queue::commands::*;
}

/// Port to the operating system, which the simulator replaces.
pub mod system {
    pub use crate::system::*;
}

/// Encrypted connections between nodes.
#[cfg(feature = "cluster")]
pub mod tls {
    pub use crate::tls::*;
}
