//! Ordered, chain-replicated logs that any number of readers can replay. See [`Log`] to get started.

pub(crate) mod appender;
pub(crate) mod bookmark;
pub(crate) mod commands;
mod copies;
mod definition;
pub(crate) mod definitions;
mod delivery;
mod dispatcher;
mod driver;
mod error;
mod group;
mod handle;
pub(crate) mod host;
mod incarnations;
mod info;
mod last_records;
mod limits;
mod logs;
mod maintenance;
pub(crate) mod offline;
mod outbox;
mod provisional;
mod queries;
mod reader;
mod reconcile;
mod record;
mod repair;
mod shared_log;
pub(crate) mod stored;

use std::sync::Arc;

pub use primer_core::address::Start;

pub use self::{
    definition::{LogDefinition, Replication, WhenBlocked},
    delivery::LogDelivery,
    error::LogError,
    group::{LogConsumer, LogGroup},
    handle::Log,
    info::{LogGroupInfo, LogInfo, ReplicaInfo},
    reader::Reader,
    record::Record,
};
pub(crate) use self::{delivery::LogLease, queries::serve};
use self::{
    driver::LogDriver,
    stored::{FoundBatches, RestoredLogs},
};
use crate::{log::host::LogHost, store::StoreState};

/// Restores the logs from the store.
pub(crate) fn restore(host: &Arc<LogHost>, found: FoundBatches, state: &StoreState) {
    *host.logs().restored.lock() = Some(LogDriver::new(host, found.restore(state)));
}

/// Spawns the log tasks.
pub(crate) fn run(host: &Arc<LogHost>) {
    let logs = host.logs();
    let restored = logs.restored.lock().take();
    logs.spawn(restored.unwrap_or_else(|| LogDriver::new(host, RestoredLogs::default())).run());
    logs.spawn(maintenance::run(Arc::clone(logs)));
}
