//! Tests `primer-bench` against Primer, against faulty brokers, and with two brokers side by side.
//!
//! The workloads are small and short. Timings are only checked against lower bounds, because everything takes longer on
//! a busy machine.

mod bridge;
mod cluster;
mod command_line;
mod compare;
mod crash;
mod faulty;
mod faulty_broker;
mod fixture;
mod loads;
mod performance;
