//! Tests of a node through its public interface.
//!
//! They are one test program, because cargo builds and runs each program by itself.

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
