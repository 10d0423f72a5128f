//! Deterministic simulator for clusters of complete brokers (docs/design/cluster.md#simulation). The production code
//! runs on one thread with simulated disks, links and clocks. A seed determines everything.
//!
//! A seed yields a `schedule`. A `run` starts the `world` and drives the `load` while the `nemesis` injects the faults.
//! A `survey` then collects every node's state, and the `checks` evaluate it. `sweep` holds the tests that run many
//! seeds, and `story` explains a failure. `stories` are scripted scenarios in the same world.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod checks;
mod exemptions;
mod load;
mod nemesis;
mod rng;
mod run;
mod schedule;
#[path = "../../../storage/tests/sim/mod.rs"]
mod sim;
mod stories;
mod story;
mod survey;
mod sweep;
mod world;
