//! Durable message queue for embedding in a program. Opens no socket, unless it joins a cluster.
//!
#![doc = include_str!("../README.md")]
#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod broadcast;
mod budget;
mod builder;
mod calls;
mod clock;
mod cluster;
mod commands;
mod data_plane;
mod definition;
mod delayed;
pub mod drops;
pub mod error;
mod frontend;
mod gathering;
pub mod info;
mod ingress;
mod inner;
#[doc(hidden)]
pub mod internal;
mod joining;
mod journal;
mod keyed;
mod lease;
pub mod limits;
pub mod log;
mod members;
mod message;
mod node;
mod publish;
mod queue;
mod queue_commands;
mod restore;
mod retained_store;
mod room;
mod routes;
mod services;
mod setting;
mod subscription;
mod system;
mod table;
mod table_changes;
mod table_name;
#[cfg(feature = "cluster")]
mod tls;
mod transaction;
mod watched;

#[doc(inline)]
pub use primer_core::queue::{GroupOptions, Mode, Order};

#[doc(inline)]
pub use self::cluster::{ClusterOptions, CopySync, NodeId, Redundancy, UnderReplicated};
#[doc(inline)]
pub use self::journal::{Options as StoreOptions, Sync as StoreSync};
#[cfg(feature = "cluster")]
pub use self::tls::Secret;
pub use self::{
    broadcast::{Broadcast, BroadcastHandler},
    builder::Builder,
    definition::{Copies, Definition, Full, GroupDefinition, Keeping, KeyOf},
    log::{Log, LogDefinition, Start},
    members::ClusterMembers,
    message::Message,
    node::{Node, ShutdownReport},
    queue::{
        Browse, BrowseFrom, ConsumeOptions, Consumer, DEFAULT_GROUP, DeadLetter, Delivery, Envelope, Group, Publisher,
        Queue, Receipt, Settled,
    },
    subscription::Subscription,
    table::{PutReceipt, Table, TableChange, TableWatcher},
    transaction::Transaction,
};
