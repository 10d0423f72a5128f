//! Tests queue workers that come and go, or are on opposite sides of a partition.

use primer::Definition;
use primer_harness::wire::{self, Packet, Publish, Version};

use super::header;
use crate::world::{Connection, SECOND, World};

const QUEUE: &str = "$queue/strict";

fn next_job(world: &mut World, worker: &mut Connection) -> Publish {
    world.until("a job", |_| if let Packet::Publish(job) = worker.next()? { Some(job) } else { None })
}

/// Behaves like `mosquitto_sub -C 1` on a busy machine: finishes one job, then drops the connection without a
/// DISCONNECT.
fn take_one_job(world: &mut World) -> String {
    let mut worker = world.connect(0, wire::connect(Version::V5, ""), &[]);
    worker.send(&wire::subscribe(Version::V5, 1, &[(QUEUE, 1)])); // the job may come before the SUBACK
    let job = next_job(world, &mut worker);
    worker.send(&wire::puback(job.pid.unwrap()));
    world.run(SECOND / 10);
    drop(worker);
    world.run(SECOND);
    job.text()
}

/// Regression: the first run prefetched jobs 2 and 3, which marked them as suspect. The second run finished job 2 and
/// disconnected with job 3 in flight. Job 3 became a dead letter, even though no application had seen it.
#[test]
fn job_prefetched_by_departing_workers_is_not_dead_lettered() {
    let mut world = World::start(0, 1);
    let strict = Definition { max_deliveries: 1, ..Definition::default() };
    world.with(0, |node| node.create_queue("strict", strict).unwrap());
    let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
    for pid in 1..=4 {
        publisher.send(&wire::publish(Version::V5, QUEUE, pid.to_string().as_bytes()).qos(1, pid).build());
        assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
    }
    let jobs = [(); 3].map(|()| take_one_job(&mut world));
    assert_eq!(jobs, ["1", "2", "3"]);
}

fn push(world: &mut World, at: usize, text: &str) {
    let mut publisher = world.connect(at, wire::connect(Version::V5, ""), &[]);
    publisher.send(&wire::publish(Version::V5, QUEUE, text.as_bytes()).qos(1, 1).build());
    assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
}

/// Consumes jobs on a node and checks their payloads and `primer-attempt` values.
fn work(world: &mut World, at: usize, expected: &[(&str, Option<&str>)]) {
    let mut worker = world.connect(at, wire::connect(Version::V5, ""), &[]);
    worker.send(&wire::subscribe(Version::V5, 1, &[(QUEUE, 1)]));
    for (text, attempt) in expected {
        let job = next_job(world, &mut worker);
        assert_eq!((&*job.text(), header(&job, "primer-attempt")), (*text, *attempt), "at node{at}");
        worker.send(&wire::puback(job.pid.unwrap()));
    }
    world.run(SECOND);
}

/// Regression: while one node was dead, a partition between the others did not mark any job published after it died.
#[test]
fn jobs_carry_attempt_in_partition_after_third_node_dies() {
    let world = &mut World::start(0, 3);
    push(world, 0, "first");
    work(world, 0, &[("first", None)]);
    world.cut_power(2);
    world.run(10 * SECOND);
    push(world, 0, "before");
    world.cut_off(0);
    world.run(5 * SECOND);
    for at in [0, 1] {
        work(world, at, &[("before", Some("2"))]);
    }
}

/// Regression: a job that a worker on the other side of a partition had also received looked like a first delivery.
#[test]
fn jobs_deliverable_on_both_sides_carry_attempt() {
    let world = &mut World::start(0, 2);
    push(world, 0, "first");
    work(world, 0, &[("first", None)]);
    push(world, 0, "before");
    world.cut_off(0);
    world.run(5 * SECOND);
    for at in world.all() {
        push(world, at, "during");
        work(world, at, &[("before", Some("2")), ("during", None)]);
    }
    world.heal();
    world.run(5 * SECOND);
    push(world, 0, "after");
    work(world, 1, &[("after", None)]);
}

/// Regression: a leader lost one record to disk damage, refetched it, and dispatched it after all later jobs.
#[test]
fn job_refetched_after_disk_damage_keeps_its_order() {
    for damaged in [0, 1] {
        let world = &mut World::start(0, 2);
        world.with(0, |node| node.create_queue("strict", Definition::default()).unwrap());
        let jobs = ["first job", "second job", "third job"];
        for job in jobs {
            push(world, 0, job);
        }
        world.run(SECOND);
        world.all().for_each(|at| world.kill(at));
        let mut image = world.machines[damaged].disk.snapshot();
        let mut flips = 0;
        for file in &mut image.files {
            let bytes = file.bytes();
            for (at, _) in bytes.windows(jobs[1].len()).enumerate().filter(|(_, text)| *text == jobs[1].as_bytes()) {
                file.flip(8 * at as u64);
                flips += 1;
            }
        }
        assert!(flips > 0, "the image must contain the second job");
        world.machines[damaged].load_image(image);
        world.all().for_each(|at| world.boot(at));
        world.run(2 * SECOND);
        let mut worker = world.connect(0, wire::connect(Version::V5, ""), &[]);
        worker.send(&wire::subscribe(Version::V5, 1, &[(QUEUE, 1)]));
        for expected in jobs {
            let job = next_job(world, &mut worker);
            assert_eq!(job.text(), expected, "node{damaged} damaged");
            worker.send(&wire::puback(job.pid.unwrap()));
        }
    }
}
