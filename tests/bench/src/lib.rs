//! Load generator for MQTT brokers, and comparison of brokers: the implementation of `primer-bench`.
//!
//! Loads are closed loops (a window limits the messages in flight) or open loops (messages are due at a fixed rate
//! regardless of the broker, and latency counts from the due time). Every message has a sequence number. A run reports
//! lost, doubled and reordered messages, so a broker gains nothing by losing messages.
//!
//! The crate uses the codec of `primer-mqtt` and works with any MQTT broker that listens on TCP.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

pub mod bridge;
mod client;
mod clock;
pub mod cluster;
pub mod compare;
pub mod crash;
mod error;
mod flow;
mod frame;
mod limits;
mod number;
mod pace;
mod process;
mod progress;
mod report;
mod scenario;
mod shared;
mod stage;
mod stamp;
mod stop;
mod tally;
mod track;
pub mod wear;
mod worker;

pub use self::{
    error::BenchError,
    report::{Broker, Latency, Report},
    scenario::{Load, Loop, Scenario, run},
    stop::Stop,
};
