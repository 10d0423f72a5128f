//! The library behind `primer-bench`: an MQTT load generator and broker comparison tool.
//!
//! Workloads are either closed loop (a window limits the messages in flight) or open loop (messages are due at a fixed
//! rate regardless of the broker, and latency is measured from the due time). Every message carries a sequence number.
//! Runs report lost, duplicated and reordered messages, so a broker gains nothing by dropping them.
//!
//! The crate uses the `primer-mqtt` codec and works with any MQTT broker that listens on TCP or TLS.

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
mod transport;
pub mod wear;
mod worker;

pub use self::{
    error::BenchError,
    report::{Broker, Latency, Report},
    scenario::{Load, LoopMode, Scenario, run},
    stamp::PayloadFormat,
    stop::Stop,
};
