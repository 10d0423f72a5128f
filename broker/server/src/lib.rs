//! MQTT server on tokio: listeners, connections, routing, retained messages, wills, `$SYS`.
//!
#![doc = include_str!("../README.md")]
//!
//! # Layers
//!
//! Each module imports only those before it. The only global state is a few buffers per worker thread, and the count
//! of threads in `blocking`.
//!
//! 1. `limits`, `blocking`, `token_bucket`, `stats`: constants, small tools, and counters.
//! 2. `restore_hold`, `certificate_renewal`, `options`: what the operator has set.
//! 3. `access`, `bans`, `quotas`: who may connect, and what a client may do.
//! 4. `schema`, `commands`: records in the store, and the requests and answers below `$CONTROL`.
//! 5. `device_service`, `bridge_routes`, `loops`, `inbound_order`, `http_leases`: what the broker holds for devices,
//!    bridges and HTTP.
//! 6. `publication`: a publish on its way, with the way on which it has come.
//! 7. `diagnostics`, `settings`, `timers`, `shutdown`, `access_control`: parts of the hub, which know no session.
//! 8. `session`: the state of sessions, and the hub that holds all shared state.
//! 9. `accounts`, `replication`: users and rules at run time, and the replicas of sessions.
//! 10. `publish`: the path of a publish to its destinations, and of the acknowledgement back.
//! 11. `will`, `failed_commits`: messages that the broker publishes later, or again.
//! 12. `subscription`, `lifecycle`: SUBSCRIBE, and the opening and end of a session.
//! 13. `cluster`: joining and leaving, the messages of other nodes, and the moves of sessions.
//! 14. `transport`, `auth`, `connection`, `listener`: from a socket over CONNECT to the loop that reads packets.
//! 15. `sys`, `bridging`, `devices`: the `$SYS` tree, and the interfaces for bridges and the device registry.
//! 16. `restore`, `housekeeper`, `reload`: the state of the last process, work at set times, and new limits.
//! 17. `admin`: the console, inspection, and the handlers of commands. Only `broker` imports it.
//! 18. `broker`: start and stop.
//!
//! `docs/ARCHITECTURE.md` follows one publish.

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

pub use primer::{self, internal::storage};

pub use self::{
    auth::scram::SCRAM_ITERATIONS,
    broker::{Broker, StartError},
    certificate_renewal::{CertificateRenewer, Renewal},
    listener::{
        readiness,
        set::{Entrance, ListenerChange, ListenerError},
    },
    options::{DataOptions, Options},
    reload::LimitsError,
    stats::counters::{Count, Histogram, Totals},
    sys::snapshot::Snapshot,
};
