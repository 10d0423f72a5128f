//! The broker's conformance to MQTT 5.0 from PUBLISH onward (chapters 3.3 to 3.15, 4), and further behavior that users
//! expect.
//!
//! `tests/conformance/mqtt-5.0.toml` maps the specification's statements to their tests. Each test here is named after
//! the behavior it verifies, and its comment cites the statements. The tests for CONNECT, CONNACK and the data types
//! are in `v5_connect`.

mod acks;
mod aliases;
mod auth;
mod bursts;
mod delayed;
mod delivery;
mod disconnect;
mod errors;
mod exactly_once;
mod expiry;
mod fixture;
mod flow;
mod order;
mod overflow;
mod overlap;
mod publish;
mod redelivery;
mod regressions;
mod retained;
mod session;
mod shared;
mod size;
mod subscribe;
mod sys;
mod topics;
mod unsubscribe;
mod wills;
