//! Transactions that turn the messages of a queue into new ones, as a rule does, while copies are short.

use primer::{Definition, Message, cluster::FEATURE_LEVEL};

use super::placement::{JOBS, cluster_with, drain, holders_and_others, push};
use crate::{
    load::subscribers::persistent,
    world::{SECOND, SLOW_BYTES, World},
};

const RESULTS: &str = "results";
const JOB_COUNT: u32 = 20;

/// Ways to keep the messages of the topic [`RESULTS`].
const KEEPERS: [fn(&mut World); 2] = [bind_queue, subscribe_absent_client];

fn bind_queue(world: &mut World) {
    let definition = Definition { bind: vec![RESULTS.to_owned()], ..Definition::default() };
    world.with(0, |node| node.create_queue(RESULTS, definition).unwrap());
}

fn subscribe_absent_client(world: &mut World) {
    world.connect(0, persistent("sleeper"), &[(RESULTS, 1)]);
}

fn result_of(bytes: usize) -> Message {
    Message::new(vec![0; bytes]).topic(RESULTS).qos(1)
}

/// Lets the home of two nodes finish all jobs while the other one is off. Their results then wait behind a backlog on a
/// slow link, and the home dies after so many steps. Returns the jobs that the other node then delivers.
fn jobs_after_the_death_of_the_home(keep_results: fn(&mut World), bandwidth: usize, steps: u64) -> Vec<u32> {
    let world = &mut cluster_with(0, &[FEATURE_LEVEL; 2], Definition::default());
    keep_results(world);
    push(world, 0, 0..JOB_COUNT);
    world.run(SECOND);
    let [home, other] = holders_and_others(world).0.try_into().unwrap();
    world.cut_power(other);
    world.run(5 * SECOND);
    let mut finished = world.spawn(home, async |node| {
        for _ in 0..40 {
            node.publish(result_of(50_000)).await.unwrap();
        }
        let mut consumer = node.queue(JOBS).unwrap().consume(JOB_COUNT).unwrap();
        let mut transaction = node.transaction();
        for _ in 0..JOB_COUNT {
            transaction.publish(result_of(10)).unwrap();
            transaction.ack(consumer.next().await.unwrap());
        }
        transaction.commit().await.unwrap();
    });
    world.until("the jobs are finished", |_| finished.try_recv().ok());
    world.network.lock().links.bandwidth = Some(bandwidth);
    world.boot(other);
    world.run(steps);
    world.cut_power(home);
    drain(world, other)
}

/// Regression: the other node deleted the jobs before it had their results, and the home's death lost both.
#[test]
fn a_node_keeps_finished_jobs_while_it_lacks_their_results() {
    for keeper in KEEPERS {
        assert_eq!(jobs_after_the_death_of_the_home(keeper, 5 * SLOW_BYTES, 3 * SECOND), Vec::from_iter(0..JOB_COUNT));
    }
}

#[test]
fn a_node_lets_finished_jobs_go_once_it_has_their_results() {
    for keeper in KEEPERS {
        assert_eq!(jobs_after_the_death_of_the_home(keeper, 5 * SLOW_BYTES, 45 * SECOND), [0; 0]);
    }
}

/// The backlog takes longer than 100 seconds.
#[test]
fn a_node_keeps_finished_jobs_for_a_minute_at_most() {
    assert_eq!(jobs_after_the_death_of_the_home(bind_queue, SLOW_BYTES, 50 * SECOND).len(), JOB_COUNT as usize);
    assert_eq!(jobs_after_the_death_of_the_home(bind_queue, SLOW_BYTES, 75 * SECOND), [0; 0]);
}
