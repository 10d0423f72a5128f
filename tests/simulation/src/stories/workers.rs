//! Workers of a queue that come for one job and leave.

use primer::{Definition, cluster::FEATURE_LEVEL};
use primer_harness::wire::{self, Packet, Publish, Version};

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
    let mut world = World::start(0, &[FEATURE_LEVEL]);
    let strict = Definition { deliveries_max: 1, ..Definition::default() };
    world.with(0, |node| node.create_queue("strict", strict).unwrap());
    let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
    for pid in 1..=4 {
        publisher.send(&wire::publish(Version::V5, QUEUE, pid.to_string().as_bytes()).qos(1, pid).build());
        assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
    }
    let jobs = [(); 3].map(|()| take_one_job(&mut world));
    assert_eq!(jobs, ["1", "2", "3"]);
}
