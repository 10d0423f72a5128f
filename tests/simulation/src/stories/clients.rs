//! Client and operator steps that scripts share. Each step waits for its response.

use std::ops::Range;

use primer_harness::wire::{self, Packet, Publish, Version, Will};
use serde_json::json;

use crate::{
    load::{
        numbers::{Number, parse_message_number},
        persistent,
    },
    schedule::Workload,
    world::{Connection, Observers, SECOND, World},
};

/// Starts a cluster and lets it settle.
pub(super) fn start(nodes: usize, workloads: &[Workload]) -> World {
    let mut world = World::start_with(0, nodes, workloads.iter().copied().collect(), Observers::default());
    world.run(5 * SECOND);
    world
}

/// Connects a client with a clean session, and subscribes to each filter at QoS 1.
#[track_caller]
pub(super) fn connect(world: &mut World, at: usize, filters: &[&str]) -> Connection {
    let filters: Vec<(&str, u8)> = filters.iter().map(|filter| (*filter, 1)).collect();
    world.connect(at, wire::connect(Version::V5, ""), &filters)
}

/// Connects a queue worker. Does not wait for the SUBACK, because jobs may arrive before it.
#[track_caller]
pub(super) fn worker(world: &mut World, at: usize, filter: &str) -> Connection {
    let mut worker = connect(world, at, &[]);
    worker.send(&wire::subscribe(Version::V5, 1, &[(filter, 1)]));
    worker
}

/// Connects a client that reports its presence at `state/ID`.
#[track_caller]
pub(super) fn device(world: &mut World, at: usize, id: &str, expiry_s: u32) -> Connection {
    let topic = format!("state/{id}");
    let will = Will::new(&topic, b"offline").qos(1).retain();
    let mut device =
        world.connect(at, wire::connect(Version::V5, id).clean(false).session_expiry(expiry_s).will(will), &[]);
    device.send(&wire::publish(Version::V5, &topic, b"online").retain().qos(1, 1).build());
    world.until("a PUBACK", |_| device.next());
    device
}

/// Creates a persistent session with a subscription, then disconnects.
#[track_caller]
pub(super) fn subscribe_and_leave(world: &mut World, at: usize, id: &str, filter: &str) {
    world.connect(at, persistent(id), &[(filter, 1)]).send(&wire::disconnect());
    world.run(SECOND / 10);
}

pub(super) fn message(topic: &str, text: &str) -> Publish {
    wire::publish(Version::V5, topic, text.as_bytes())
}

/// Publishes at QoS 1 from a new client, and returns the reason code.
#[track_caller]
pub(super) fn publish(world: &mut World, at: usize, message: Publish) -> u8 {
    let mut publisher = connect(world, at, &[]);
    publisher.send(&message.qos(1, 1).build());
    world.until("a PUBACK", |_| publisher.next()).reason().unwrap()
}

/// Publishes numbers at QoS 1, and checks that all are accepted.
#[track_caller]
pub(super) fn publish_numbers(world: &mut World, at: usize, topic: &str, numbers: Range<Number>) {
    let mut publisher = connect(world, at, &[]);
    for window in Vec::from_iter(numbers).chunks(20) {
        for number in window {
            publisher.send(&message(topic, &number.to_string()).qos(1, number + 1).build());
        }
        for _ in window {
            assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
        }
    }
}

/// Acknowledges and returns the next message, if one has arrived.
#[track_caller]
pub(super) fn try_receive(client: &mut Connection) -> Option<Publish> {
    loop {
        match client.next()? {
            Packet::Publish(message) => {
                if let Some(pid) = message.pid {
                    client.send(&wire::puback(pid));
                }
                return Some(message);
            }
            Packet::Suback { .. } => {}
            other => panic!("expected a message, got {other:?}"),
        }
    }
}

/// Waits for the next message and acknowledges it.
#[track_caller]
pub(super) fn receive(world: &mut World, client: &mut Connection) -> Publish {
    world.until("a message", |_| try_receive(client))
}

/// Receives `count` numbers, and gives their acknowledgments time to be replicated.
#[track_caller]
pub(super) fn receive_numbers(world: &mut World, client: &mut Connection, count: usize) -> Vec<Number> {
    let mut numbers = Vec::new();
    for _ in 0..count {
        numbers.push(parse_message_number(&receive(world, client).payload));
    }
    world.run(SECOND / 2);
    numbers
}

/// Checks that the next messages are these numbers, in order.
#[track_caller]
pub(super) fn expect_numbers(world: &mut World, client: &mut Connection, numbers: Range<Number>) {
    assert_eq!(receive_numbers(world, client, numbers.len()), Vec::from_iter(numbers));
}

/// Checks that no message arrives for `steps` steps.
#[track_caller]
pub(super) fn expect_no_publish(world: &mut World, client: &mut Connection, steps: u64) {
    assert_eq!(world.within(steps, |_| try_receive(client)), None);
}

/// Waits until a node is safe to stop.
#[track_caller]
pub(super) fn await_ready(world: &mut World, at: usize) {
    world.until("the node is safe to stop", |world| world.stop_blockers(at).is_empty().then_some(()));
}

/// Waits until a node reports `count` in a field of a queue's statistics.
#[track_caller]
pub(super) fn await_queue(world: &mut World, at: usize, name: &str, field: &str, count: usize) {
    let command = json!({"command": "getQueue", "name": name});
    world.until(&format!("{count} {field} in {name}"), |world| {
        (world.command(at, "queue", &command)["data"][field] == count).then_some(())
    });
}

/// Lets only nodes with the same number in `sides` reach each other, and waits until all of them have noticed.
#[track_caller]
pub(super) fn split(world: &mut World, sides: &[u8]) {
    world.heal();
    world.note(format!("the nodes are split into {sides:?}"));
    let pairs = (0..sides.len()).flat_map(|from| (0..sides.len()).map(move |to| (from, to)));
    world.network.lock().links.cut.extend(pairs.filter(|(from, to)| sides[*from] != sides[*to]));
    world.run(4 * SECOND);
    let sees_own_side = |world: &World, at: usize| {
        let steady =
            world.with(at, |node| node.cluster().unwrap().peers().iter().filter(|peer| peer.is_steady()).count());
        steady == sides.iter().filter(|side| **side == sides[at]).count()
    };
    world.until("each side is connected", |world| world.all().all(|at| sees_own_side(world, at)).then_some(()));
}
