//! Conformance of the broker to MQTT 3.1.1, and a little to MQTT 3.1.
//!
//! `tests/conformance/mqtt-3.1.1.toml` lists the statements of the specification with their tests. Each test here is
//! named after the behaviour that it verifies, and its comment names the statements.

mod bridge;
mod client_id;
mod connack;
mod connect;
mod credentials;
mod delivery;
mod exactly_once;
mod fixture;
mod flags;
mod identifiers;
mod keep_alive;
mod order;
mod publish;
mod redelivery;
mod retained;
mod session;
mod subscribe;
mod takeover;
mod text;
mod topics;
mod transport;
mod unsubscribe;
mod v31;
mod violations;
mod will;
