//! Tests a node through its public API.
//!
//! The tests share one binary, because cargo builds and runs each test binary separately.

mod cluster;
mod cold;
mod crash;
mod faults;
mod handles;
mod logs;
mod queues;
mod redefine;
mod restart;
#[path = "../../../storage/tests/sim/mod.rs"]
mod sim;
mod transactions;
mod turmoil;
mod workers;
