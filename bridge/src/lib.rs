//! Store-and-forward bridges from a Primer broker to other MQTT brokers, HTTP services, PostgreSQL and Kafka.
//!
#![doc = include_str!("../README.md")]
//!
//! # Inside
//!
//! - `definition`, `plan`, `endpoint`, `columns`, `topic_map`, `cloud`: the keys of a bridge, written and checked;
//! - `registry`, `catalog`: the stored definitions; `supervisor`: a bridge and the election in a cluster; `handler`,
//!   `stats` and `connection_check` show and change bridges; `cluster_stats` joins the statistics of all nodes;
//! - `bridge`: the shared state of a bridge's tasks; `outbox`: the queues of its messages;
//! - `runner`: the task of one connection, with `reconnect` (which address, when) and `handshake` (CONNECT);
//! - `link`: an open MQTT connection; `sink`: the remotes that take batches; `triage`: the retries of messages that
//!   either kind of remote has rejected.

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

pub use self::{
    bridge::{Dialer, Dialing},
    bridges::Bridges,
    definition::{
        Addresses, Body, BridgeDefinition, DefinitionError, Lazy, Mapping, MqttVersion, Overflow, Sasl, Size, Time,
    },
    registry::entry_without_secrets,
};
