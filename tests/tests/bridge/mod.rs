//! Tests bridges between real processes. The simulated-time scenarios are in bridge/src/tests.

mod crashes;
pub(crate) mod database;
mod devices;
mod fixture;
mod http;
mod kafka;
mod operating;
mod outbox;
mod postgres;
mod remotes;
mod transports;
