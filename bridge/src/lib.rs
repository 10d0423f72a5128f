//! Store-and-forward bridges from a Primer broker to other MQTT brokers, HTTP services, PostgreSQL and Kafka.
//!
#![doc = include_str!("../README.md")]
//!
//! # Inside
//!
//! - `definition`, `plan`, `endpoint`, `columns`, `topic_map`, `cloud`: the keys of a bridge, written and checked;
//! - `registry`: the definitions of all bridges; `supervisor`: a bridge and the election in a cluster; `handler`,
//!   `report` and `trial` show and change bridges; `gathering` joins the figures of all nodes;
//! - `bridge`: the shared state of a bridge's tasks; `lanes`: the outbox;
//! - `runner`: the task of one connection, with `redial` (which address, when) and `greeting` (CONNECT);
//! - `link`: an open MQTT connection; `sink`: the remotes that take batches.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod bridge;
mod bridges;
mod cloud;
mod columns;
pub mod commands;
mod definition;
mod endpoint;
mod gathering;
mod greeting;
mod handler;
mod lanes;
mod limits;
mod link;
mod pace;
mod plan;
mod redial;
mod registry;
mod report;
mod runner;
mod sink;
pub mod status;
mod supervisor;
#[cfg(test)]
mod tests;
mod topic_map;
mod trial;

pub use self::{
    bridge::{Dialer, Dialing},
    bridges::Bridges,
    definition::{
        Addresses, Body, BridgeDefinition, DefinitionError, Lazy, Mapping, MqttVersion, Overflow, Sasl, Size, Time,
    },
    registry::entry_without_secrets,
};
