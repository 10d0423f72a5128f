//! Metrics for Prometheus, under the names of Primer, of EMQX, or of mosquitto's exporter.

mod bridges;
pub(crate) mod emqx;
pub(crate) mod mosquitto;
pub(crate) mod primer;
pub(crate) mod scrape;
