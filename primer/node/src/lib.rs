//! An embeddable, durable message queue. It opens no sockets unless it joins a cluster.
//!
#![doc = include_str!("../README.md")]
#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

// # Layers
//
// The source is organized in layers. Each module imports only from those listed before it.
//
// 1. `system`, `clock`, `watched`, `budget`, `drops`: the operating system, time, memory and counters.
// 2. `store`: the node's interface to the durable store.
// 3. `cluster`: the links to other nodes, and the replicated table.
// 4. `services`: a node's instances of the above, and the handles that keep a node alive.
// 5. `definition`, `message`, `commands`: queue settings, messages and the command interface.
// 6. `table`, `limits`: tables, keyed tables and broadcasts, and the fixed limits.
// 7. `queue`, `subscription`: queues with their consumers and replicas, and subscriptions to topics.
// 8. `log`: logs, whose outboxes are queues.
// 9. `node`: the node itself, queue handles, publishing and transactions.
// 10. `worker`: typed queues and workers.
// 11. `tls`, `builder`: encrypted links and node startup.
// 12. `frontend`, `offline`, `simulation`: the unstable interfaces for protocol servers, tools and the simulator.
// 13. `error`, `info`: re-exports for applications.

mod budget;
mod builder;
mod clock;
mod cluster;
mod commands;
mod definition;
pub mod drops;
pub mod error;
#[doc(hidden)]
pub mod frontend;
pub mod info;
pub mod limits;
pub mod log;
mod message;
mod node;
#[doc(hidden)]
pub mod offline;
mod queue;
mod services;
#[doc(hidden)]
pub mod simulation;
mod store;
mod subscription;
mod system;
mod table;
#[cfg(feature = "cluster")]
mod tls;
mod watched;
mod worker;

#[doc(inline)]
pub use primer_core::queue::{GroupOptions, Mode, Order};
#[doc(inline)]
pub use primer_diagnostic::{Diagnostic, Hint};

#[doc(inline)]
pub use self::cluster::{ClusterOptions, CopySync, NodeId, Redundancy, UnderReplicated};
#[doc(inline)]
pub use self::store::{Options as StoreOptions, Sync as StoreSync};
#[cfg(feature = "cluster")]
pub use self::tls::Secret;
pub use self::{
    builder::Builder,
    definition::{Copies, Definition, Durability, Full, GroupDefinition, KeyOf},
    log::{Log, LogDefinition, Start},
    message::Message,
    node::{
        Node, ShutdownReport,
        members::ClusterMembers,
        queue_handle::{Queue, publisher::Publisher},
        transaction::Transaction,
    },
    queue::{
        Browse, BrowseFrom, ConsumeOptions, Consumer, DEFAULT_GROUP, DeadLetter, Delivery, Envelope, Group, Receipt,
        Settled,
    },
    subscription::Subscription,
    table::{
        PutReceipt, Table, TableChange, TableWatcher,
        broadcast::{Broadcast, BroadcastHandler},
    },
    worker::{
        Worker,
        job::{Job, JobError},
        typed_queue::TypedQueue,
    },
};
