//! Deterministic simulator of whole brokers in a cluster (docs/design/cluster.md#simulation). The shipped code runs on
//! one thread, with simulated disks, cables and clocks. A seed decides everything.
//!
//! A seed gives a `schedule`. A `run` starts the `world`, and lets the `load` work while the `nemesis` puts the faults
//! into effect. Then a `survey` asks all nodes for their state, and the `checks` judge. `sweep` has the tests that run
//! many seeds, and `story` explains a failure. `stories` are scripts in the same world.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod checks;
mod dice;
mod exemptions;
mod load;
mod nemesis;
mod run;
mod schedule;
#[path = "../../../storage/tests/sim/mod.rs"]
mod sim;
mod stories;
mod story;
mod survey;
mod sweep;
mod world;
