//! The broker's conformance to MQTT 3.1.1, plus some coverage of MQTT 3.1.
//!
//! `tests/conformance/mqtt-3.1.1.toml` maps the specification's statements to their tests. Each test here is named
//! after the behavior it verifies, and its comment cites the statements.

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
