//! Conformance of the broker to MQTT 5.0 up to CONNACK: the data types, the packet format, CONNECT and CONNACK
//! (chapters 1, 2, 3.1 and 3.2).
//!
//! `tests/conformance/mqtt-5.0.toml` lists the statements of the specification with their tests. Each test here is
//! named after the behaviour that it verifies, and its comment names the statements. The tests of later packets are in
//! `v5`.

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
