//! Fuzz targets and their packet generator. The libFuzzer entry points are in `fuzz_targets/`.
//!
//! The `primer-mqtt` and `primer-mesh` tests include these files, so `cargo test` runs a bounded number of cases.

pub mod generate;
pub mod peer;
pub mod targets;
