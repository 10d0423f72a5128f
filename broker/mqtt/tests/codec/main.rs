//! Tests of the codec's public interface: named cases, round trips, comparison with mqttbytes, and mutations.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod cases;
mod cases_v4;
mod cases_v5;
mod differential;
mod frame;
#[path = "../../../../tests/fuzz/src/generate.rs"]
pub mod generate;
mod roundtrip;
mod smoke;
mod tables;
#[path = "../../../../tests/fuzz/src/targets.rs"]
pub mod targets;
