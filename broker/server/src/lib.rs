//! An MQTT server built on tokio, with listeners, connections, routing, retained messages, wills and `$SYS`.
//!
#![doc = include_str!("../README.md")]
//!
//! # Layers
//!
//! Each module imports only those listed before it. The only global state is a few buffers per worker thread and the
//! thread count in `blocking`.
//!
//! 1. `limits`, `blocking`, `token_bucket`, `stats`: constants, small utilities and counters.
//! 2. `restore_hold`, `certificate_renewal`, `options`: operator configuration.
//! 3. `access`, `bans`, `quotas`: who may connect, and what a client may do.
//! 4. `schema`, `commands`: store records, and the requests and responses under `$CONTROL`.
//! 5. `device_service`, `bridge_routes`, `loops`, `inbound_order`, `http_leases`: broker state for devices, bridges and
//!    HTTP.
//! 6. `publication`: an in-flight publish and its provenance.
//! 7. `diagnostics`, `settings`, `timers`, `shutdown`, `access_control`: the parts of the hub that don't depend on
//!    sessions.
//! 8. `session`: session state, and the hub that holds all shared state.
//! 9. `accounts`, `replication`: runtime users and rules, and session replicas.
//! 10. `publish`: routing a publish to its destinations, and acknowledging it.
//! 11. `will`, `failed_commits`: messages that the broker publishes later or retries.
//! 12. `subscription`, `lifecycle`: SUBSCRIBE, and opening and ending sessions.
//! 13. `cluster`: joining and leaving, messages from other nodes, and session migration.
//! 14. `transport`, `auth`, `connection`, `listener`: from accepting a socket through CONNECT to the packet loop.
//! 15. `sys`, `bridging`, `devices`: the `$SYS` tree, and the interfaces for bridges and the device registry.
//! 16. `restore`, `housekeeper`, `reload`: state recovery at startup, scheduled work, and limit changes.
//! 17. `admin`: the console, the view for `primer-inspect`, and command handlers. Only `broker` imports it.
//! 18. `broker`: startup and shutdown.
//!
//! `docs/ARCHITECTURE.md` walks through a single publish.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod access;
mod access_control;
pub mod accounts;
pub mod admin;
mod auth;
pub mod bans;
mod blocking;
mod bridge_routes;
pub mod bridging;
mod broker;
mod certificate_renewal;
pub mod cluster;
pub mod commands;
mod connection;
mod device_service;
pub mod devices;
pub mod diagnostics;
mod failed_commits;
mod housekeeper;
mod http_leases;
mod inbound_order;
mod lifecycle;
mod limits;
mod listener;
mod loops;
pub mod options;
mod publication;
mod publish;
mod quotas;
mod reload;
mod replication;
mod restore;
pub mod restore_hold;
pub mod schema;
mod session;
mod settings;
mod shutdown;
mod stats;
mod subscription;
mod sys;
mod timers;
mod token_bucket;
pub mod transport;
mod will;

pub use primer;

pub use self::{
    auth::scram::SCRAM_ITERATIONS,
    broker::{Broker, BrokerStartError},
    certificate_renewal::{CertificateRenewer, RenewalResult},
    listener::{
        readiness,
        set::{ListenerChange, ListenerEndpoint, ListenerError},
    },
    options::{DataOptions, Options},
    reload::LimitsError,
    stats::counters::{BrokerTotals, Counter, Histogram},
    sys::snapshot::SysSnapshot,
};
