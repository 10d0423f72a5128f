//! The broker's conformance to MQTT 5.0 up to CONNACK: data types, packet format, CONNECT and CONNACK (chapters 1, 2,
//! 3.1 and 3.2).
//!
//! `tests/conformance/mqtt-5.0.toml` maps the specification's statements to their tests. Each test here is named after
//! the behavior it verifies, and its comment cites the statements. The tests for later packets are in `v5`.

mod client_id;
mod client_limits;
mod connack;
mod connect;
mod credentials;
mod fixture;
mod flags;
mod identifiers;
mod information;
mod keep_alive;
mod properties;
mod server_limits;
mod session;
mod text;
mod varints;
mod will;
