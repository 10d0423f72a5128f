//! An operator replaces or reboots one node after another, while sensors publish to offline sessions.

use std::collections::BTreeSet;

use primer_harness::wire::{self, Packet, Version};

use crate::{
    load::persistent,
    rng::Rng,
    schedule::ROUTINE_FROM,
    sweep::number_from_env,
    world::{Connection, SECOND, World},
};

const NODES: usize = 3;
const VANS: usize = 6;

/// A publisher with one message in flight, which moves to the next node when its connection closes.
struct Sensor {
    topic: String,
    node: usize,
    connection: Option<Connection>,
    /// Number of acknowledged messages.
    count: u16,
}

impl Sensor {
    fn step(&mut self, world: &World) {
        let Some(connection) = self.connection.as_mut().filter(|connection| !connection.is_closed) else {
            self.node = (self.node + 1) % NODES;
            self.connection = world.dial(self.node, wire::connect(Version::V5, ""));
            return;
        };
        let Some(answer) = connection.next().filter(|answer| answer.reason() == Some(0)) else { return };
        self.count += u16::from(matches!(answer, Packet::Ack { .. }));
        connection.send(&wire::publish(Version::V5, &self.topic, self.count.to_string().as_bytes()).qos(1, 1).build());
    }
}

fn run(world: &mut World, sensors: &mut [Sensor], steps: u64) {
    for _ in 0..steps {
        sensors.iter_mut().for_each(|sensor| sensor.step(world));
        world.step();
    }
}

/// Receives all acknowledged messages. Returns the first one that overtakes an earlier message from the same sensor.
fn first_out_of_order(world: &mut World, mut van: Connection, sensors: &[Sensor]) -> Option<String> {
    let mut received = vec![BTreeSet::new(); sensors.len()];
    while sensors.iter().zip(&received).any(|(sensor, numbers)| numbers.len() < sensor.count.into()) {
        let Packet::Publish(message) = world.until("a message", |_| van.next()) else { continue };
        van.send(&wire::puback(message.pid.unwrap()));
        let numbers = &mut received[sensors.iter().position(|sensor| sensor.topic == message.topic).unwrap()];
        let number: usize = message.text().parse().unwrap();
        if number > numbers.len() {
            return Some(format!("{number} of {} in place of {}", message.topic, numbers.len()));
        }
        numbers.insert(number);
    }
    None
}

/// Returns the ordering violations.
fn replace_nodes(seed: u64) -> Vec<String> {
    let mut rng = Rng::new(seed, "replacements");
    let world = &mut World::start(seed, NODES);
    let vans: Vec<String> = (0..VANS).map(|number| format!("van{number}")).collect();
    for (id, at) in vans.iter().zip(world.all().cycle()) {
        drop(world.connect(at, persistent(id), &[("d/+", 1)]));
    }
    let sensor = |node| Sensor { topic: format!("d/{node}"), node, connection: None, count: 0 };
    let sensors = &mut Vec::from_iter(world.all().map(sensor));
    run(world, sensors, 4 * SECOND);
    for _ in 0..3 {
        let at = rng.index(NODES);
        world.kill(at);
        if !rng.one_in(3) {
            world.machines[at].replace_hardware();
        }
        run(world, sensors, rng.pick(&[SECOND / 5, SECOND, 4 * SECOND]));
        world.boot(at);
        run(world, sensors, 2 * SECOND);
        let is_ready = (0..200).any(|_| {
            run(world, sensors, SECOND / 2);
            world.all().all(|at| world.stop_blockers(at).is_empty())
        });
        assert!(is_ready, "the cluster must become ready");
    }
    let check = |id: &String| {
        let van = world.connect(rng.index(NODES), persistent(id), &[]);
        Some(format!("seed {seed}: {id} gets {}", first_out_of_order(world, van, sensors)?))
    };
    vans.iter().filter_map(check).collect()
}

#[test]
#[ignore = "slow"]
fn offline_sessions_keep_order_of_moving_publishers() {
    let seeds = 0..number_from_env("PRIMER_SEEDS").unwrap_or(6);
    let violations: Vec<String> = seeds.flat_map(|seed| replace_nodes(seed + seed % 2 * ROUTINE_FROM)).collect();
    assert!(violations.is_empty(), "{violations:#?}");
}
