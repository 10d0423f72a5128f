//! MQTT server on tokio: listeners, connections, routing, retained messages, wills, `$SYS`.
//!
#![doc = include_str!("../README.md")]
//!
//! # Inside
//!
//! The only global state is a few buffers per worker thread. The modules, in the order in which a client reaches them:
//!
//! - `front`: listeners, transports, CONNECT and authentication, up to a connection that has its session;
//! - `connection`: the future that reads packets, executes their effects and writes pending data;
//! - `session`: sessions with their queues, subscriptions and wills, from opening to end;
//! - `publish`: the path of a publish to its destinations, and of the acknowledgement back;
//! - `control`: commands over MQTT;
//! - `accounts`: users and ACL rules at run time;
//! - `cluster`: connections to other nodes, and their messages;
//! - `inspect`: overview, incidents, traces, and the way of a message to a client;
//! - `console`: reading and changing the broker from another frontend, such as HTTP;
//! - `bridging`: the interface for bridges, with `outlet` and the protection against `loops`;
//! - `devices`: the interface for the device registry, with `device_port`;
//! - `reload`: new limits for a running broker;
//! - `sys`: counters, events and the `$SYS` tree.
//!
//! The `hub` holds the shared state. `docs/ARCHITECTURE.md` follows one publish.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod access;
mod access_control;
pub mod accounts;
pub mod bans;
pub mod bridging;
mod broker;
pub mod cluster;
mod connection;
pub mod console;
mod control;
mod device_port;
pub mod devices;
mod diagnostics;
mod front;
mod heavy;
mod host;
mod housekeeper;
mod hub;
pub mod inspect;
mod limits;
mod loops;
pub mod options;
mod outlet;
mod publish;
mod pulls;
mod quotas;
mod reload;
mod restore;
pub mod restored;
pub mod schema;
mod session;
mod settings;
mod shutdown;
mod stats;
mod sys;
mod timers;

pub use primer::{self, internal::journal};

pub use self::{
    broker::{Broker, StartError},
    front::{
        authentication::SCRAM_ITERATIONS,
        listener::set::{Entrance, ListenerChange, ListenerError},
        readiness, transport,
    },
    options::{DataOptions, Options},
    reload::LimitsError,
    sys::{
        counters::{Count, Histogram, Totals},
        snapshot::Snapshot,
    },
};
