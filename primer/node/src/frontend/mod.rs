//! The interface for frontends: servers that put a network protocol in front of a node, as `primer-broker` does for
//! MQTT. The components that run alongside a frontend, such as rules, bridges and the REST API, use it too.
//!
//! # Stability
//!
//! **This module is not covered by semantic versioning, and may change in any release.** The same applies to the
//! `#[doc(hidden)]` members of public types. An application that embeds a node needs neither.
//!
//! # Contract
//!
//! The node owns the queues, logs and tables, and the connections to other nodes. The frontend owns its clients and
//! their sessions. It reaches the node through a [`Backend`], and the node calls back through [`Frontend`].
//!
//! A frontend creates a [`DataPlane`], which contains a node that is not running yet. If it has a data directory, it
//! opens the store and passes the node's share of the contents to [`Backend::restore`]. It then starts the node with
//! [`Backend::run`], and registers itself with [`Backend::set_frontend`]. From then on, the frontend must:
//!
//! - Acknowledge a publish only after the store has committed it and the other nodes have confirmed it.
//! - Settle or drop each [`Lease`](delivery::Lease), because its message is not redelivered until the lease ends.
//! - Charge the memory that it holds for clients to the node's [`Budget`](memory::Budget).
//! - Get time, random numbers and threads from [`system`], so that the simulator can replay a run.
//!
//! | Module | Job |
//! |---|---|
//! | [`publish`] | filter incoming messages, and add them to queues and logs |
//! | [`routing`] | match topics to the frontend's subscriptions and retained messages |
//! | [`delivery`] | settle deliveries, and track positions in logs |
//! | [`memory`] | stay within the node's memory limit |
//! | [`storage`] | persist the frontend's own state in the node's store |
//! | [`cluster`] | exchange messages and state with other nodes |
//! | [`command`] | declare, serve and execute administrative commands |
//! | [`definitions`] | apply and export the definitions in configuration files |
//! | [`system`] | use clocks, random numbers and tasks |
//!
//! # Changing this interface
//!
//! An item belongs here if another crate uses it, or if this crate defines it and it appears in an exported signature.
//! Each item has one path, so public items are not repeated here. Items that only tools or the simulator need belong in
//! [`offline`](crate::offline) or [`simulation`](crate::simulation). Prefer a method on [`Backend`] to a hidden method
//! on a public type. `cargo xtask api` compares all of these with `unstable-api.txt`.

mod call;
mod data_plane;
mod lease;
mod macros;
mod retained_store;
mod routes;

pub use self::data_plane::{DataPlane, NodeOptions};
pub use crate::node::{backend::Backend, publish::Frontend};

/// The path of an incoming message. An [`Ingress`](publish::Ingress) hook may first change or reject it. The frontend
/// then offers it to each matching queue and log.
pub mod publish {
    pub use crate::{
        log::appender::{Appender, PendingAppend},
        message::{
            RecordOrigin,
            delayed::delayed_note,
            ingress::{Ingress, IngressDecision, IngressMessage, IngressOutput, Undo},
        },
        node::{queue_handle::backend::QueueBackend, transaction::JointCommit},
        queue::{Deferral, OfferOptions, OfferOutcome, TransitOptions},
    };
}

/// The frontend's subscriptions and retained messages, indexed by topic.
pub mod routing {
    pub use super::{
        retained_store::{RetainOutcome, RetainedMessage, RetainedPage, RetainedStore},
        routes::{SubscriberKey, SubscriptionRoutes},
    };
}

/// Consuming from queues and logs on behalf of a client.
pub mod delivery {
    pub use primer_mesh::log::{
        fork::Anchor,
        provisional::{PROVISIONAL_OFFSETS_FROM, SeenRecords},
    };

    pub use super::lease::{Acknowledgements, Lease, WorkerAnswer};
    pub use crate::log::bookmark::Bookmark;
}

/// The memory budget, which the node and its frontend share.
pub mod memory {
    pub use crate::{
        budget::{Budget, BudgetGuard, Charge},
        message::item::cost as queued_bytes,
    };
}

/// The node's durable store. The frontend keeps its sessions in the same store, so that one commit covers all
/// destinations of a message.
pub mod storage {
    // Opening the store and restoring its contents.
    pub use crate::{
        node::restore::ScannedMessages,
        store::{InternalQueue, NodeStorage, RETAINED, message_ids, span},
    };
    pub use primer_storage::{
        Disk, Folder, MessageMeta, MessageRun, MetaReader, RecoveryReport, ScanItem, Store, StoreState,
        StoredMessageView, StoredQueueState, limits::BUDGET_BYTES_MIN,
    };

    // Writing and loading messages.
    pub use crate::store::{StoredMessage, release, want};
    pub use primer_storage::{
        CommitId, Draft, DraftDestinations, LoadRequest, LoadResult, LoadedMessage, Location, Move, Patience, QueueId,
        StoreChange, Ticket,
    };

    // Evicting messages when the disk is full.
    pub use crate::store::{Eviction, queue_positions};
    pub use primer_storage::{EvictionRequest, Holder, Positions};

    // Tables with many rows, such as one for each device.
    pub use crate::table::keyed::{KeyedTable, PendingSave, row::read_keyed_name};

    // Statistics.
    pub use primer_storage::{Cause, LatencyProbe, StoreStats, Wear};

    // Compact collections.
    pub use primer_sets::{Bitmap, RangeSet, RunMap};
    pub use primer_storage::PackedMap;
}

/// The other nodes of a cluster. [`Backend::join`] returns the [`Cluster`](cluster::Cluster).
pub mod cluster {
    // Members and their health.
    pub use crate::{
        cluster::{Cluster, MemberRoster, OWN_TABLE},
        queue::replication::replicator::QueueReplicationStats,
    };
    pub use primer_mesh::{
        limits::{CLOCKS_APART_MS, LOST_MS, QUIET_MS},
        link::{
            endpoint::{Peer, blocked_pairs},
            mesh::PeerLiveness,
        },
        membership::Membership,
    };

    // Connections.
    pub use crate::cluster::{ByteStream, ClusterShares, ConnectFuture, LinkShare, PeerStream, Transport};

    // Requests and calls.
    pub use crate::cluster::{Call, Channels, NoReply, Replies, Responder};
    pub use primer_mesh::channel::PeerRequest;

    // Forwarding messages to subscribers on other nodes.
    pub use crate::cluster::{ClusterRoutes, Confirmation, Receivers};
    pub use primer_mesh::{
        delivery::{DeliveryOutcome, Taken},
        link::endpoint::{InboundMessage, ReplyTo, content::ForwardedMessage},
        message_id::{MessageId, MessageIdSet, WireMessageIds, new_writer},
        routes::{Audience, DeliveryScope, RouteInterest},
    };

    // Rows of the replicated table.
    pub use crate::cluster::{ClusterRetained, ClusterRows, ClusterSessions};

    // Placing replicas and ordering changes.
    pub use primer_mesh::{
        copies::placement::{Candidate, ClusterView},
        id::Stamp,
    };

    /// Reconciling retained messages after a partition.
    pub mod retained {
        pub use primer_mesh::retained::{
            Replacement, RetainedWills,
            last_values::{LastValues, Recipient, UNKNOWN_PAYLOAD},
        };
    }

    /// The encrypted [`Transport`], with the invitations and secrets that admit a node.
    #[cfg(feature = "cluster")]
    pub mod tls {
        pub use crate::tls::{
            AuditCallback, CLUSTER_PORT, InvalidInvitation, Invitation, SECRET_CHARS_MIN, TlsTransport, Tokens,
            is_host, newest_secret, own_address, own_ips, own_networks, redeem, resolve_secret, rotate_secret,
        };
    }
}

/// Administrative commands. A component declares its commands with [`commands!`](crate::commands!), and registers a
/// [`CommandRouter`](command::CommandRouter) for them with [`Backend::set_commands`]. Any frontend can then execute
/// them.
pub mod command {
    pub use super::call::{call, stored};
    pub use crate::commands::{
        Command, CommandCaller, CommandContext, CommandEffect, CommandError, CommandFuture, CommandRouter, Commands,
        Empty, ErrorCode, execute, read_request, refuse, within,
    };
    pub use crate::{commands, requests};

    /// The requests and responses of the node's queue commands.
    pub mod queues {
        pub use crate::node::queue_handle::commands::{
            BrowseQueue, BrowsedMessages, ConsumerGroup, CreateQueue, DeadLetterOrigin, DeleteQueue, GetQueue,
            GetTotals, HeaderFilter, ListQueues, MoveMessages, MovedMessages, PauseQueue, PurgeQueue, QueueDetails,
            QueueList, QueuePause, QueueSummary, QueueTotals, QueuedMessage, RemoveQueueGroup, RemovedGroup,
            RemovedMessages, ResumeQueue, UpdateQueue, gather_counts,
        };
    }

    /// The requests and responses of the node's log commands.
    pub mod logs {
        pub use crate::log::commands::{
            AppendRecords, AppendedRecords, CreateLog, DeleteLog, DeletedLog, ForceClose, GetLog, LastRecords,
            ListLogs, LogList, LogPosition, LogRecord, LogRecords, ReadLastRecords, ReadRecords, RemoveLogGroup,
            ResetGroup, TrimLog, UpdateLog,
        };
    }
}

/// Definitions that files can create and change, such as queues, users and bridges. Each component exposes its own
/// through a [`Catalog`](definitions::Catalog).
pub mod definitions {
    pub use crate::{
        commands::{
            Catalog, CatalogChanges, CatalogFuture, DefinitionAuthor, DefinitionChanges, DefinitionKey, DefinitionKind,
            Definitions, RedefinedQueue, non_default_settings, parse_definition,
        },
        definition::setting::{DefinitionSettings, SettingInfo},
        table::definition_files::{DefinitionFile, DefinitionFiles, FileSource},
    };
}

/// Clocks, random numbers and tasks. The simulator can replace these, unlike their equivalents in `std` and `tokio`.
pub mod system {
    pub use primer_core::time::SteadyTime;

    pub use crate::{
        clock::{Clock, time_of, unix_ms_of},
        system::{HashState, fill_secret, hash_state, host_name, random, spawn, spawn_blocking, spawn_on, wall_time},
    };
}
