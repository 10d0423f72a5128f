//! Conformance of the broker to MQTT 5.0 from PUBLISH on (chapters 3.3 to 3.15, 4), and behaviour that users expect
//! beyond it.
//!
//! `tests/conformance/mqtt-5.0.toml` lists the statements of the specification with their tests. Each test here is
//! named after the behaviour that it verifies, and its comment names the statements. The tests of CONNECT, CONNACK and
//! the data types are in `v5_connect`.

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
