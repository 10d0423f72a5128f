//! Calls of a program at one node to MQTT workers at other nodes, over a take-over and a split.

use std::time::Duration;

use primer::{Message, Node};
use primer_harness::wire::{self, Packet, Publish, Version, prop};
use tokio::sync::oneshot;

use crate::world::{Connection, SECOND, World};

/// Identifier of the property Response Topic (MQTT 5.0, 3.3.2.3.5).
const RESPONSE_TOPIC: u8 = 0x08;

/// Result of a call: the answer, or the error.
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

    /// Answers with the request and the worker's name, and acknowledges the request.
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

/// Returns three nodes, beginning with the leader of the queue.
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
fn a_call_is_answered_although_the_leader_dies_with_the_worker() {
    let (mut world, [leader, caller, other]) = start();
    let mut doomed = Worker::connect(&mut world, leader);
    let call = Call::begin(&world, caller, "paint");
    doomed.take(&mut world);
    world.cut_power(leader);
    Worker::connect(&mut world, other).serve(&mut world, "the second worker");
    assert_eq!(call.result(&mut world), "paint by the second worker");
}

#[test]
fn both_sides_of_a_split_answer_their_own_calls() {
    let (mut world, [leader, apart, _]) = start();
    let mut workers = [leader, apart].map(|at| Worker::connect(&mut world, at));
    world.cut_off(apart);
    let calls = [Call::begin(&world, leader, "paint"), Call::begin(&world, apart, "weld")];
    workers[0].serve(&mut world, "the home");
    workers[1].serve(&mut world, "the other side");
    assert_eq!(calls.map(|call| call.result(&mut world)), ["paint by the home", "weld by the other side"]);
}

#[test]
fn a_call_on_a_side_without_workers_is_answered_after_the_split() {
    let (mut world, [leader, caller, _]) = start();
    let mut worker = Worker::connect(&mut world, leader);
    world.cut_off(caller);
    let call = Call::begin(&world, caller, "paint");
    world.run(5 * SECOND);
    world.heal();
    worker.serve(&mut world, "the far side");
    assert_eq!(call.result(&mut world), "paint by the far side");
}

/// Regression: a node dropped the answer if the caller's node had been silent for 0.8 s. The request was acknowledged,
/// so no worker got it again, and the call ran into its timeout long after the split.
#[test]
fn an_answer_that_is_given_in_a_split_arrives_after_it() {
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
