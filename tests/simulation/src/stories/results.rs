//! Tests transactions that turn a queue's messages into new ones, as a rule does, while the cluster is
//! under-replicated.

use primer::{Definition, Message, Node};

use super::placement::{JOBS, cluster_with, drain, holders_and_others, push};
use crate::{
    load::subscribers::persistent,
    world::{SECOND, SLOW_BYTES, World},
};

const RESULTS: &str = "results";
const JOB_COUNT: u32 = 20;

/// Bytes per step at which the backlog takes about half a minute to transfer.
const THIN_BYTES: usize = 5 * SLOW_BYTES;

/// Ways to store the messages published to [`RESULTS`].
const STORAGE_SETUPS: [fn(&mut World); 2] = [bind_queue, subscribe_offline_client];

fn bind_queue(world: &mut World) {
    let definition = Definition { bind: vec![RESULTS.to_owned()], ..Definition::default() };
    world.with(0, |node| node.create_queue(RESULTS, definition).unwrap());
}

fn subscribe_offline_client(world: &mut World) {
    world.connect(0, persistent("sleeper"), &[(RESULTS, 1)]);
}

fn result_of(bytes: usize) -> Message {
    Message::new(vec![0; bytes]).topic(RESULTS).qos(1)
}

/// Two nodes, where the leader finished all jobs while the other node was down. That node is back, and the results are
/// queued behind a 2 MB backlog.
struct Outage {
    world: World,
    leader: usize,
    other: usize,
}

impl Outage {
    fn new(keep_results: fn(&mut World), bandwidth: usize) -> Self {
        let mut world = cluster_with(0, 2, Definition { max_messages: 100, ..Definition::default() });
        keep_results(&mut world);
        push(&mut world, 0, 0..JOB_COUNT);
        world.run(SECOND);
        let [leader, other] = holders_and_others(&world).0.try_into().unwrap();
        let mut outage = Self { world, leader, other };
        outage.world.cut_power(other);
        outage.world.run(5 * SECOND);
        outage.at_leader(async |node| {
            for _ in 0..40 {
                node.publish(result_of(50_000)).await.unwrap();
            }
        });
        outage.finish_jobs();
        outage.world.network.lock().links.bandwidth = Some(bandwidth);
        outage.world.boot(other);
        outage.world.run(3 * SECOND);
        outage
    }

    fn at_leader<F: Future<Output = ()> + Send + 'static>(&mut self, task: impl FnOnce(Node) -> F) {
        let mut ended = self.world.spawn(self.leader, task);
        self.world.until("the task has ended", |_| ended.try_recv().ok());
    }

    fn finish_jobs(&mut self) {
        self.at_leader(async |node| {
            let mut consumer = node.queue(JOBS).unwrap().consume(JOB_COUNT).unwrap();
            let mut transaction = node.transaction();
            for _ in 0..JOB_COUNT {
                transaction.publish(result_of(10)).unwrap();
                transaction.ack(consumer.next().await.unwrap());
            }
            transaction.commit().await.unwrap();
        });
    }

    /// Cuts the leader's power after `seconds`. Returns the number of jobs that the other node delivers.
    fn jobs_after_death(mut self, seconds: u64) -> u32 {
        self.world.run(seconds * SECOND);
        self.world.cut_power(self.leader);
        drain(&mut self.world, self.other).len().try_into().unwrap()
    }
}

/// Regression: the other node deleted the jobs before it had their results, so both were lost when the leader died.
#[test]
#[ignore = "slow"]
fn follower_keeps_finished_jobs_until_results_arrive() {
    for keeper in STORAGE_SETUPS {
        assert_eq!(Outage::new(keeper, THIN_BYTES).jobs_after_death(0), JOB_COUNT);
    }
}

#[test]
#[ignore = "slow"]
fn follower_drops_finished_jobs_once_results_arrive() {
    for keeper in STORAGE_SETUPS {
        assert_eq!(Outage::new(keeper, THIN_BYTES).jobs_after_death(40), 0);
    }
}

/// The backlog takes longer than 100 seconds.
#[test]
#[ignore = "slow"]
fn follower_keeps_finished_jobs_at_most_one_minute() {
    assert_eq!(Outage::new(bind_queue, SLOW_BYTES).jobs_after_death(50), JOB_COUNT);
    assert_eq!(Outage::new(bind_queue, SLOW_BYTES).jobs_after_death(70), 0);
}

#[test]
#[ignore = "slow"]
fn finished_jobs_do_not_fill_follower_queue() {
    let mut outage = Outage::new(bind_queue, THIN_BYTES);
    for round in 1..=5 {
        push(&mut outage.world, outage.other, round * JOB_COUNT..(round + 1) * JOB_COUNT);
        outage.finish_jobs();
    }
}

#[test]
fn purge_also_removes_hidden_jobs() {
    let mut outage = Outage::new(bind_queue, THIN_BYTES);
    outage.at_leader(async |node| {
        let jobs = node.queue(JOBS).unwrap();
        jobs.purge().await.unwrap();
        jobs.backend().known_everywhere().unwrap().wait().await.unwrap();
    });
    assert_eq!(outage.jobs_after_death(0), 0);
}
