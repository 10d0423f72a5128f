//! The real binary's HTTP server: health checks, metrics, REST, limits, and the dashboard in a browser.

mod access;
mod bridges;
mod browser;
mod clients;
mod devices;
mod fixture;
mod greedy;
pub(crate) mod history;
mod messages;
mod metrics;
mod starting;
mod workers;
