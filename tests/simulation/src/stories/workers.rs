//! Workers of a queue that come and leave, or are on two sides of a cut.

use primer::Definition;
use primer_harness::wire::{self, Packet, Publish, Version};

use super::header;
use crate::world::{Connection, SECOND, World};

const QUEUE: &str = "$queue/strict";

fn next_job(world: &mut World, worker: &mut Connection) -> Publish {
    world.until("a job", |_| if let Packet::Publish(job) = worker.next()? { Some(job) } else { None })
}

/// Does what `mosquitto_sub -C 1` does on a busy machine: finishes one job, and soon hangs up without a goodbye.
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

/// Regression: the first run prefetched the jobs 2 and 3, which made them suspects. The second run finished job 2, and
/// hung up with job 3 on its way. Job 3 became a dead letter, although no program had seen it.
#[test]
fn a_job_that_two_leaving_workers_have_not_taken_is_no_dead_letter() {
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

/// Takes jobs at a node, and compares their texts and their `primer-attempt`.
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

/// Regression: while one node was dead, a cut between the others marked no job from after that death.
#[test]
fn jobs_carry_an_attempt_in_a_cut_after_the_death_of_a_third_node() {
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

/// Regression: a job that a worker on the other side of a cut had got as well looked like a first delivery.
#[test]
fn jobs_that_both_sides_of_a_cut_can_deliver_carry_an_attempt() {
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

/// Regression: a leader had lost one record to a damaged disk, fetched it again, and dispatched it after all later
/// jobs.
#[test]
fn a_job_that_a_damaged_disk_has_lost_keeps_its_place() {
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
        assert!(flips > 0, "the image has the second job");
        world.machines[damaged].load_image(image);
        world.all().for_each(|at| world.boot(at));
        world.run(2 * SECOND);
        let mut worker = world.connect(0, wire::connect(Version::V5, ""), &[]);
        worker.send(&wire::subscribe(Version::V5, 1, &[(QUEUE, 1)]));
        for expected in jobs {
            let job = next_job(world, &mut worker);
            assert_eq!(job.text(), expected, "with the damage at node{damaged}");
            worker.send(&wire::puback(job.pid.unwrap()));
        }
    }
}
