//! Logs at nodes that are gone, or whose disks are.

use primer::{
    Start,
    cluster::{FEATURE_LEVEL, Short},
};
use primer_harness::wire::{self, Version};

use crate::{
    load::numbers::Number,
    schedule::Workload,
    survey::read_log,
    world::{Observers, SECOND, World, software::LOG},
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

/// Regression: all records of an outage had the time of the first node's return.
#[test]
fn records_keep_the_time_of_their_publish_while_the_log_is_out_of_reach() {
    for dead in [0, 1] {
        let world = &mut two_nodes_with_a_log();
        world.cut_power(dead);
        for number in 1..=3 {
            let next_step = world.steps + 10 * SECOND;
            append(world, 1 - dead, number..=number);
            world.run(next_step - world.steps);
        }
        world.boot(dead);
        world.run(10 * SECOND);
        let mut read = world.spawn(dead, |node| async move {
            let mut reader = node.log(LOG).unwrap().read(Start::Earliest).await.unwrap();
            let mut times = Vec::new();
            while let Some(record) = reader.next().await {
                times.push(record.unwrap().time);
            }
            times
        });
        let times = world.until("the records", |_| read.try_recv().ok());
        let pauses = times.windows(2).map(|pair| pair[1].duration_since(pair[0]).unwrap().as_secs_f64());
        let pauses: Vec<f64> = pauses.collect();
        // A head that goes on alone takes the first record only after its roll.
        assert!(pauses.len() == 2 && pauses.iter().all(|pause| (8.0..11.0).contains(pause)), "{pauses:?}");
    }
}

/// Regression: a log acknowledged records with one copy, whatever `cluster.short` said.
#[test]
fn a_log_with_too_few_copies_obeys_short() {
    const QUOTA_EXCEEDED: u8 = 0x97;
    // The voter goes on with a chain of one, and the other node with its outbox.
    for (short, dead) in [(Short::Reject, 0), (Short::Reject, 1), (Short::Wait, 0), (Short::Wait, 1)] {
        let world = &mut two_nodes_with_a_log();
        let alive = 1 - dead;
        world.kill(alive);
        world.machines[alive].short = short;
        world.boot(alive);
        world.run(10 * SECOND);
        append(world, alive, 1..=1);

        world.cut_power(dead);
        let mut publisher = world.connect(alive, wire::connect(Version::V5, ""), &[]);
        publisher.send(&wire::publish(Version::V5, "n/x", b"2").qos(1, 2).build());
        let answer = world.within(20 * SECOND, |_| publisher.next()).and_then(|answer| answer.reason());
        assert_eq!(answer, (short == Short::Reject).then_some(QUOTA_EXCEEDED), "{short:?} without node{dead}");

        world.boot(dead);
        if short == Short::Wait {
            // Newer records reach the returning node through the chain, before it has fetched the waiting one.
            let mut sensor = world.connect(alive, wire::connect(Version::V5, ""), &[]);
            let answer = world.until("a PUBACK", |_| {
                sensor.send(&wire::publish(Version::V5, "n/x", b"9").build());
                publisher.next()
            });
            assert_eq!(answer.reason(), Some(0));
            world.cut_power(alive);
            assert_eq!(numbers(world, dead)[..2], [1, 2], "the other node has the record at the PUBACK");
        } else {
            world.run(10 * SECOND);
            append(world, alive, 3..=3);
        }
    }
}
