//! The broker's device registry: presence, secrets, claims and twins.
//!
#![doc = include_str!("../README.md")]
//!
//! # Inside
//!
//! The logic is implemented as pure functions in `primer-devices`. This crate stores the rows in the node's keyed
//! tables:
//!
//! - `presences`: which devices are online, and the events waiting to be committed;
//! - `registry`: secrets, groups and tags; `claims` and `certificates`: self-registration;
//! - `twins`, `sparkplug`, `home_assistant`: third-party conventions;
//! - `service` handles calls from the broker, and `handler` handles operator commands;
//! - `task` is the only writer to the store. The other modules reach it through `write_requests`.

mod catalog;
mod certificates;
mod claims;
pub mod commands;
mod handler;
mod home_assistant;
mod limits;
mod options;
mod presences;
mod registry;
mod service;
mod sparkplug;
pub mod status;
mod task;
mod twins;
mod write_requests;

use std::sync::Arc;

use primer_broker::{bridging::BridgeHandle, devices::DeviceService};
use tokio::task::JoinHandle;

use self::service::RegistryService;
pub use self::{
    catalog::DeviceDefinition,
    certificates::{CaLoadError, CertificateAuthority},
    options::RegistryOptions,
};

/// Running registry. Dropping the handle ends the registry without a last save.
#[derive(Debug)]
pub struct DeviceRegistry {
    service: Arc<RegistryService>,
    task: JoinHandle<()>,
}

impl DeviceRegistry {
    /// Starts the registry of a broker, before the first client connects. `authority` signs the certificate requests of
    /// claims.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    #[must_use]
    pub fn start(bridging: &BridgeHandle, options: &RegistryOptions, authority: Option<CertificateAuthority>) -> Self {
        let service = Arc::new(RegistryService::new(bridging.into(), options, authority));
        let port: Arc<dyn DeviceService> = service.clone();
        service.host.set_service(Arc::downgrade(&port), service.prefixes());
        service.host.node().backend().set_commands("device", Arc::new(handler::router(Arc::downgrade(&service))));
        handler::activity::serve(&service);
        handler::devices::serve_removals(&service);
        Self { task: primer::frontend::system::spawn(task::run(Arc::clone(&service))), service }
    }

    /// Returns the catalog of registered devices.
    #[must_use]
    pub fn catalog(&self, bridging: &BridgeHandle) -> Arc<dyn primer::frontend::definitions::Catalog> {
        Arc::new(catalog::DeviceCatalog(Arc::clone(&self.service), bridging.clone()))
    }

    /// Changes [`RegistryOptions::remembered_max`] and [`RegistryOptions::grace`]. The other options are fixed at the
    /// start.
    pub fn set_options(&self, options: &RegistryOptions) {
        self.service.presences.options.store(Arc::new(options.clone()));
    }

    /// Saves all changes. Call this after the last client has gone.
    pub async fn stop(&self) {
        self.service.presences.record_heartbeat();
        if !self.service.saver.durable().await {
            tracing::warn!("failed to save device registry during shutdown; recent changes may be lost");
        }
    }
}

impl Drop for DeviceRegistry {
    fn drop(&mut self) {
        self.task.abort();
    }
}
