//! Store-and-forward bridges from a Primer broker to other MQTT brokers and to HTTP services.
//!
#![doc = include_str!("../README.md")]
//!
//! # Inside
//!
//! - `definition`, `plan`, `topic_map`, `cloud`: the keys of a bridge, as written and as checked;
//! - `registry`: the definitions of all bridges; `supervisor`: a bridge and the election in a cluster; `commands`,
//!   `report` and `trial` show and change bridges;
//! - `bridge`: the shared state of a bridge's tasks; `lanes`: the outbox;
//! - `runner`: the task of one connection, with `redial` (which address, when) and `greeting` (CONNECT);
//! - `link`: an open MQTT connection; `http`: the other kind of remote.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod bridge;
mod bridges;
mod cloud;
mod commands;
mod definition;
mod greeting;
mod http;
mod lanes;
mod limits;
mod link;
mod pace;
mod plan;
mod redial;
mod registry;
mod report;
mod runner;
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
        Addresses, Body, BridgeDefinition, DefinitionError, Lazy, Mapping, MqttVersion, Overflow, Size, Time,
    },
    registry::entry_without_secrets,
};
