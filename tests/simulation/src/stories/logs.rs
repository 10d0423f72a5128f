//! Logs at nodes whose disks are small or gone.

use primer::cluster::FEATURE_LEVEL;
use primer_harness::wire::{self, Version};

use crate::{
    load::numbers::Number,
    schedule::Workload,
    survey::read_log,
    world::{Observers, SECOND, World},
};

fn two_nodes_with_a_log() -> World {
    let mut world = World::start_with(0, &[FEATURE_LEVEL; 2], [Workload::Log].into(), Observers::default());
    world.run(5 * SECOND);
    world
}

fn append(world: &mut World, at: usize, numbers: impl Iterator<Item = Number>) {
    let mut publisher = world.connect(at, wire::connect(Version::V5, ""), &[]);
    for number in numbers {
        publisher.send(&wire::publish(Version::V5, "n/x", number.to_string().as_bytes()).qos(1, number).build());
        assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
    }
}

fn numbers(world: &mut World, at: usize) -> Vec<Number> {
    let mut read = world.spawn(at, read_log);
    let (records, error) = world.until("the records", |_| read.try_recv().ok());
    assert_eq!(error, None);
    records.into_iter().map(|(_, number)| number).collect()
}

/// Regression: the replacement of the only voter needed `promote --accept-loss`, although nothing was lost.
#[test]
fn either_of_two_boxes_is_replaced_without_a_command() {
    for dead in [0, 1] {
        let world = &mut two_nodes_with_a_log();
        append(world, dead, 1..=10);
        world.cut_power(dead);
        append(world, 1 - dead, 11..=20);
        world.machines[dead].replace_box();
        world.boot(dead);
        world.run(15 * SECOND);
        append(world, dead, 21..=30);
        for at in world.all() {
            assert_eq!(numbers(world, at), Vec::from_iter(1..=30), "node{at}, after the death of node{dead}");
        }
    }
}
