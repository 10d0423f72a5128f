//! Step simulator of whole brokers in a cluster: real sessions, queues and stores, on simulated disks and cables, in
//! simulated time (decision 0049).
//!
//! `PRIMER_SEEDS=N` runs N seeds of each schedule, and `PRIMER_SEED=N` one seed. A seed repeats the faults. It does not
//! repeat every event, because each store has its own threads.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod calls;
mod cards;
mod client;
mod exchanges;
mod exclusive;
mod expiry;
mod faults;
mod groups;
mod load;
mod machine;
mod network;
mod sickness;
#[path = "../../../../storage/tests/sim/mod.rs"]
mod sim;
mod upgrade;
mod world;

use std::collections::BTreeMap;

use self::world::World;

/// Runs a schedule for each seed, with two and three nodes in turn, and prints the sums of the figures.
fn simulate(name: &str, usual_seeds: u64, level: u32, schedule: fn(&mut World)) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = number("PRIMER_SEED").map_or(0..number("PRIMER_SEEDS").unwrap_or(usual_seeds), |seed| seed..seed + 1);
    let mut sums = BTreeMap::<_, usize>::new();
    for seed in seeds.clone() {
        let mut world = World::start(seed, &vec![level; 2 + seed as usize % 2]);
        schedule(&mut world);
        world.figures.iter().for_each(|(name, count)| *sums.entry(*name).or_default() += count);
    }
    println!("{name}: seeds {seeds:?}, {sums:?}");
}
