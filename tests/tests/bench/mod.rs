//! Tests of `primer-bench` against Primer, against faulty brokers, and with two brokers side by side.
//!
//! The loads are small and short. The tests check only lower bounds of times, because everything takes
//! longer on a busy machine.

mod bridge;
mod cluster;
mod command_line;
mod compare;
mod crash;
mod faulty;
mod fixture;
mod loads;
mod odd_broker;
mod performance;
