//! Prometheus metrics, using Primer's, EMQX's or mosquitto-exporter's names.

mod bridges;
pub(crate) mod emqx;
pub(crate) mod mosquitto;
pub(crate) mod primer;
pub(crate) mod scrape;
