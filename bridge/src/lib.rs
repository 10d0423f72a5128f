//! Store-and-forward bridges from a Primer broker to other MQTT brokers, HTTP services, PostgreSQL and Kafka.
//!
#![doc = include_str!("../README.md")]
//!
//! # Inside
//!
//! - `definition`, `plan`, `endpoint`, `columns`, `topic_map`, `cloud`: bridge settings, as written and as validated;
//! - `registry`, `catalog`: stored definitions; `supervisor`: manages one bridge and its election in a cluster;
//!   `handler`, `stats`, `connection_check`: inspect and modify bridges; `cluster_stats`: merges statistics from all
//!   nodes; `upgrade`: reads what older builds stored;
//! - `bridge`: state shared by a bridge's tasks; `outbox`: its message queues;
//! - `runner`: the task behind one connection, with `reconnect` (which address to try, and when) and `handshake`
//!   (CONNECT);
//! - `link`: an open MQTT connection; `sink`: remotes that accept batches; `triage`: retries messages rejected by
//!   either kind of remote.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod bridge;
mod bridges;
mod catalog;
mod cloud;
mod cluster_stats;
mod columns;
pub mod commands;
mod connection_check;
mod definition;
mod endpoint;
mod handler;
mod handshake;
mod limits;
mod link;
mod outbox;
mod plan;
mod rate_limit;
mod reconnect;
mod registry;
mod runner;
mod sink;
mod stats;
pub mod status;
mod supervisor;
#[cfg(test)]
mod tests;
mod topic_map;
mod triage;
mod upgrade;

pub use self::{
    bridge::{DialFuture, Dialer},
    bridges::Bridges,
    definition::{
        BodyFormat, BridgeDefinition, BridgeDefinitionError, ByteSize, LaneOverflow, Lazy, Mapping, MqttVersion, Sasl,
        TimeSpan, UrlList,
    },
    registry::entry_without_secrets,
};
