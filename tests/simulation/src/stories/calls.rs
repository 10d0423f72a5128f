//! Tests calls from an application on one node to MQTT workers on other nodes, across failovers and partitions.

use std::time::Duration;

use primer::{Message, Node};
use primer_harness::wire::{self, Packet, Publish, Version, prop};
use tokio::sync::oneshot;

use crate::world::{Connection, SECOND, World};

/// Identifier of the Response Topic property (MQTT 5.0, 3.3.2.3.5).
const RESPONSE_TOPIC: u8 = 0x08;

/// A pending call, which yields the response or an error.
struct Call(oneshot::Receiver<String>);

impl Call {
    fn begin(world: &World, at: usize, request: &'static str) -> Self {
        let (sender, result) = oneshot::channel();
        let queue = world.with(at, |node| node.queue("jobs").unwrap());
        world.process(at).runtime.spawn(async move {
            let answer = queue.call(Message::new(request), Duration::from_mins(1)).await;
            sender.send(answer.map_or_else(|error| error.to_string(), |answer| answer.text().unwrap().to_owned()))
        });
        Self(result)
    }

    fn result(mut self, world: &mut World) -> String {
        world.until("the call ends", |_| self.0.try_recv().ok())
    }
}

struct Worker(Connection);

impl Worker {
    fn connect(world: &mut World, at: usize) -> Self {
        Self(world.connect(at, wire::connect(Version::V5, ""), &[("$queue/jobs", 1)]))
    }

    fn take(&mut self, world: &mut World) -> Publish {
        world.until("a request", |_| if let Packet::Publish(request) = self.0.next()? { Some(request) } else { None })
    }

    /// Responds with the request text and the worker's name, and acknowledges the request.
    fn answer(&mut self, request: &Publish, name: &str) {
        let topic = prop::text(&request.props, RESPONSE_TOPIC).unwrap();
        let text = request.text();
        self.0.send(&wire::publish(Version::V5, topic, format!("{text} by {name}").as_bytes()).qos(1, 1).build());
        self.0.send(&wire::puback(request.pid.unwrap()));
    }

    fn serve(&mut self, world: &mut World, name: &str) {
        let request = self.take(world);
        self.answer(&request, name);
    }
}

/// Returns three nodes, with the queue's leader first.
fn start() -> (World, [usize; 3]) {
    let mut world = World::start(0, 3);
    // This worker gives the queue a leader.
    let _worker = Worker::connect(&mut world, 0);
    let leader = |node: &Node| node.queue("jobs").unwrap().info().leader;
    world.run(SECOND);
    let leader = world.with(0, leader).unwrap();
    let at = world.machines.iter().position(|machine| machine.id == leader).unwrap();
    (world, [at, (at + 1) % 3, (at + 2) % 3])
}

#[test]
fn call_succeeds_when_leader_and_worker_die() {
    let (mut world, [leader, caller, other]) = start();
    let mut doomed = Worker::connect(&mut world, leader);
    let call = Call::begin(&world, caller, "paint");
    doomed.take(&mut world);
    world.cut_power(leader);
    Worker::connect(&mut world, other).serve(&mut world, "the second worker");
    assert_eq!(call.result(&mut world), "paint by the second worker");
}

#[test]
fn both_sides_of_partition_serve_local_calls() {
    let (mut world, [leader, apart, _]) = start();
    let mut workers = [leader, apart].map(|at| Worker::connect(&mut world, at));
    world.cut_off(apart);
    let calls = [Call::begin(&world, leader, "paint"), Call::begin(&world, apart, "weld")];
    workers[0].serve(&mut world, "the home");
    workers[1].serve(&mut world, "the other side");
    assert_eq!(calls.map(|call| call.result(&mut world)), ["paint by the home", "weld by the other side"]);
}

#[test]
fn call_without_reachable_worker_completes_after_heal() {
    let (mut world, [leader, caller, _]) = start();
    let mut worker = Worker::connect(&mut world, leader);
    world.cut_off(caller);
    let call = Call::begin(&world, caller, "paint");
    world.run(5 * SECOND);
    world.heal();
    worker.serve(&mut world, "the far side");
    assert_eq!(call.result(&mut world), "paint by the far side");
}

/// Regression: a node dropped the response if the caller's node had been silent for 0.8 s. The request was already
/// acknowledged, so it was never redelivered, and the call timed out long after the partition.
#[test]
fn response_sent_during_partition_arrives_after_heal() {
    for seconds in [1, 5] {
        let (mut world, [leader, caller, _]) = start();
        let mut worker = Worker::connect(&mut world, leader);
        let call = Call::begin(&world, caller, "paint");
        let request = worker.take(&mut world);
        world.cut_off(caller);
        world.run(seconds * SECOND);
        worker.answer(&request, "the far side");
        world.run(SECOND / 2);
        world.heal();
        assert_eq!(call.result(&mut world), "paint by the far side");
    }
}
