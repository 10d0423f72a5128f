//! Tests queues in clusters that have more nodes than copies.

use std::{ops::Range, time::Duration};

use primer::{
    Browse, Copies, Definition, GroupOptions, Message, Node, Queue, UnderReplicated,
    error::{PushError, QueueError, Refused},
    info::QueueInfo,
};
use serde_json::json;

use crate::world::{Observers, SECOND, World};

pub(super) const JOBS: &str = "jobs";

/// Time after which each node has exactly the copies it should have.
const SETTLED: u64 = 20 * SECOND;

pub(super) fn cluster_with(seed: u64, nodes: usize, definition: Definition) -> World {
    let mut world = World::start_with(seed, nodes, [].into(), Observers::default());
    world.with(0, |node| node.create_queue(JOBS, definition).unwrap());
    world.run(SECOND);
    world
}

fn five_nodes(definition: Definition) -> World {
    cluster_with(0, 5, definition)
}

/// Runs a task against the queue on a node and waits for its result.
#[track_caller]
fn at_node<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    world: &mut World,
    at: usize,
    task: impl FnOnce(Queue) -> F,
) -> T {
    let mut result = world.spawn(at, |node| task(node.queue(JOBS).unwrap()));
    world.until("the task has ended", |_| result.try_recv().ok())
}

/// Pushes numbers, using each number as its own message ID.
#[track_caller]
pub(super) fn push(world: &mut World, at: usize, numbers: Range<u32>) {
    let messages: Vec<Message> =
        numbers.map(|number| Message::new(number.to_string()).id(number.to_string())).collect();
    let receipts = at_node(world, at, async move |queue| queue.push_all(&messages).await);
    assert!(receipts.iter().all(Result::is_ok), "{receipts:?}");
}

/// Acknowledges messages until none arrives for 5 seconds. Returns their numbers, each with a flag that is true for
/// redeliveries.
fn work(world: &mut World, at: usize, group: &'static str) -> Vec<(u32, bool)> {
    at_node(world, at, async move |queue| {
        let mut consumer = queue.group(group).unwrap().consume(10).unwrap();
        let mut jobs = Vec::new();
        while let Ok(Some(job)) = tokio::time::timeout(Duration::from_secs(5), consumer.next()).await {
            jobs.push((job.text().unwrap().parse().unwrap(), job.is_redelivered()));
            job.ack().unwrap();
        }
        jobs
    })
}

pub(super) fn drain(world: &mut World, at: usize) -> Vec<u32> {
    work(world, at, "default").into_iter().map(|(number, _)| number).collect()
}

fn info(world: &World, at: usize) -> QueueInfo {
    world.with(at, |node| node.queue(JOBS).unwrap().info())
}

/// Returns the running holders, leader first, and the other running nodes.
pub(super) fn holders_and_others(world: &World) -> (Vec<usize>, Vec<usize>) {
    let (mut holders, others): (Vec<_>, _) = world.running().into_iter().partition(|at| info(world, *at).is_holder);
    holders.sort_by_key(|at| info(world, *at).leader != Some(world.machines[*at].id));
    (holders, others)
}

fn messages_at(world: &World, nodes: &[usize]) -> Vec<usize> {
    nodes.iter().map(|at| info(world, *at).messages_here).collect()
}

#[test]
#[ignore = "slow"]
fn two_holders_store_all_and_others_only_local_messages() {
    let world = &mut five_nodes(Definition::default());
    for at in world.all() {
        let first = 100 * at as u32;
        push(world, at, first..first + 100);
    }
    world.run(SECOND);
    let (holders, others) = holders_and_others(world);
    assert_eq!((messages_at(world, &holders), messages_at(world, &others)), (vec![500; 2], vec![100; 3]));
    assert_eq!(drain(world, others[0]), Vec::from_iter(0..500));
    assert_eq!(messages_at(world, &world.running()), [0; 5]);
}

#[test]
#[ignore = "slow"]
fn holders_span_two_zones() {
    for seed in [3, 7, 11, 15] {
        let (holders, _) = holders_and_others(&cluster_with(seed, 6, Definition::default()));
        assert_eq!((holders.len(), (holders[0] + holders[1]) % 2), (2, 1), "seed {seed}");
    }
}

#[test]
fn copies_all_replicates_to_every_node() {
    let everywhere = Definition { copies: Some(Copies::All), ..Definition::default() };
    let world = &mut cluster_with(0, 4, everywhere);
    push(world, 0, 0..10);
    world.run(SETTLED);
    assert_eq!(messages_at(world, &world.running()), [10; 4]);
}

#[test]
fn count_browse_move_and_purge_agree_on_every_node() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    world.with(0, |node| node.create_queue("later", Definition::default()).unwrap());
    push(world, others[0], 0..20);
    let mut worker = world.with(holders[1], |node| node.queue(JOBS).unwrap().consume(1).unwrap());
    let _leased = world.until("a job", |world| world.with(holders[1], |_| worker.try_next()));
    let mut ask = |at, command| world.command(at, "queue", &command)["data"].take();
    let browse = json!({"command": "browse", "name": JOBS, "max": 5});
    let page = ask(holders[0], browse.clone());
    assert_eq!([&page["messages"][0]["state"], &page["next"]], [&json!("leased"), &json!(5)]);
    for at in 0..5 {
        assert_eq!(ask(at, json!({"command": "getQueue", "name": JOBS}))["messages"], 20, "at node{at}");
        assert_eq!(ask(at, browse.clone()), page, "at node{at}");
    }

    assert_eq!(ask(others[1], json!({"command": "moveMessages", "from": JOBS, "to": "later", "max": 4}))["moved"], 4);
    assert_eq!(ask(others[2], json!({"command": "purgeQueue", "name": JOBS}))["messages"], 15);
    for (at, (name, left)) in (0..5).flat_map(|at| [(at, (JOBS, 1)), (at, ("later", 4))]) {
        assert_eq!(ask(at, json!({"command": "getQueue", "name": name}))["messages"], left, "{name} on node{at}");
    }
}

#[test]
fn browsing_large_messages_is_paginated() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    let large = vec![Message::new(vec![0; 400_000]); 4];
    at_node(world, holders[0], async move |queue| queue.push_all(&large).await);
    let first = at_node(world, others[0], async |queue| queue.browse(&Browse::default()).await);
    let rest = Browse { from: first.next.unwrap(), ..Browse::default() };
    let second = at_node(world, others[0], async move |queue| queue.browse(&rest).await);
    assert_eq!((first.messages.len(), second.messages.len(), second.next), (3, 1, None));
}

#[test]
#[ignore = "slow"]
fn non_holder_can_start_group_at_end_and_delete_queue() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    world.with(0, |node| drop(node.queue(JOBS).unwrap().group("first").unwrap()));
    push(world, holders[0], 0..10);
    world.run(SECOND);
    world.with(others[0], |node| drop(node.queue(JOBS).unwrap().group_with("late", GroupOptions::default(), true)));
    world.run(SECOND);
    push(world, holders[0], 10..12);
    assert_eq!(work(world, others[0], "late"), [(10, false), (11, false)]);

    push(world, holders[1], 12..20);
    assert_eq!(
        world.command(others[1], "queue", &json!({"command": "deleteQueue", "name": JOBS}))["data"]["messages"],
        20
    );
    world.run(SECOND);
    assert!(world.all().all(|at| world.with(at, |node| node.find_queue(JOBS).is_none())));
}

#[test]
fn full_queue_rejects_on_every_node() {
    let world = &mut five_nodes(Definition { max_messages: 10, ..Definition::default() });
    let (_, others) = holders_and_others(world);
    push(world, others[0], 0..10);
    world.run(SECOND / 20);
    for at in world.all() {
        let receipt = at_node(world, at, async |queue| queue.push("one too many").await);
        assert!(matches!(receipt, Err(PushError::Refused { why: Refused::QueueFull, .. })), "node{at}: {receipt:?}");
    }
    assert_eq!(drain(world, others[1]).len(), 10);
    push(world, others[2], 10..20);
}

#[test]
#[ignore = "slow"]
fn duplicate_publish_via_other_non_holder_is_deduplicated() {
    let world = &mut five_nodes(Definition { dedupe_window: Duration::from_secs(60), ..Definition::default() });
    let (_, others) = holders_and_others(world);
    push(world, others[0], 0..3);
    push(world, others[1], 2..5);
    assert_eq!(drain(world, others[2]), Vec::from_iter(0..5));
    push(world, others[2], 4..6);
    push(world, others[0], 5..6);
    world.run(70 * SECOND);
    world.kill(others[1]); // new rounds, after the window
    world.boot(others[1]);
    world.run(5 * SECOND);
    assert_eq!(drain(world, others[2]), [5]);
    assert_eq!(messages_at(world, &world.running()), [0; 5]);
}

/// The stand-in receives the messages twice. It must not mistake them for duplicates of the ones it handed back.
#[test]
#[ignore = "slow"]
fn stand_in_replaces_dead_holder_until_it_returns() {
    let world = &mut five_nodes(Definition { dedupe_window: Duration::from_secs(600), ..Definition::default() });
    let (holders, others) = holders_and_others(world);
    push(world, holders[0], 0..100);
    world.cut_power(holders[1]);
    world.run(SETTLED);
    let (stand_ins, _) = holders_and_others(world);
    assert_eq!(messages_at(world, &stand_ins), [100; 2]);

    world.boot(holders[1]);
    world.run(SETTLED);
    assert_eq!((messages_at(world, &holders), messages_at(world, &others)), (vec![100; 2], vec![0; 3]));
    world.kill(stand_ins[1]);
    world.boot(stand_ins[1]);
    for holder in holders.into_iter().rev() {
        world.cut_power(holder);
        world.run(SETTLED);
    }
    assert_eq!(drain(world, others[0]), Vec::from_iter(0..100));
}

/// The only other copy of these messages is in the returning holder's memory, until it is asked to store them.
#[test]
#[ignore = "slow"]
fn stand_in_keeps_copies_while_holder_disk_hangs() {
    let world = &mut five_nodes(Definition::default());
    let (holders, _) = holders_and_others(world);
    world.cut_off(holders[1]);
    world.run(5 * SECOND);
    push(world, holders[0], 0..100);
    let stand_in = *holders_and_others(world).0.iter().find(|at| !holders.contains(at)).unwrap();
    world.heal();
    world.run(9 * SECOND);
    world.machines[holders[1]].set_disk_hangs(true);
    push(world, holders[0], 100..101);
    world.run(SETTLED);
    assert_eq!(messages_at(world, &[stand_in]), [101]);
}

#[test]
#[ignore = "slow"]
fn isolated_node_serves_local_messages_then_hands_queue_back() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    push(world, holders[0], 1_000..1_100);
    push(world, others[0], 0..10);
    world.cut_off(others[0]);
    world.run(2 * SECOND);
    push(world, others[0], 10..20);
    world.run(5 * SECOND);
    let alone = work(world, others[0], "default");
    assert_eq!(alone, Vec::from_iter((0..20).map(|number| (number, number < 10))));

    world.heal();
    world.run(SETTLED);
    assert_eq!((messages_at(world, &holders), messages_at(world, &others)), (vec![100; 2], vec![0; 3]));
    assert_eq!(drain(world, others[0]), Vec::from_iter(1_000..1_100));
}

#[test]
#[ignore = "slow"]
fn new_node_takes_its_share_without_other_moves() {
    let world = &mut World::start_with(0, 3, [].into(), Observers::default());
    let names = || (0..40).map(|number| format!("q{number}"));
    let mut pushed = world.spawn(0, async move |node| {
        for name in names() {
            node.queue(&name).unwrap().push("job").await.unwrap();
        }
    });
    world.until("all is pushed", |_| pushed.try_recv().ok());
    world.run(SECOND);
    // Node 0 always keeps its own messages.
    let has_copy = |node: &Node, name: &str| node.find_queue(name).is_some_and(|queue| queue.info().messages_here > 0);
    let queues_at = |world: &World, at| -> Vec<String> {
        world.with(at, |node| names().filter(|name| has_copy(node, name)).collect())
    };
    let before = [1, 2].map(|at| queues_at(world, at));

    let new = world.add_machine();
    world.run(SETTLED);
    let share = queues_at(world, new).len();
    assert!((12..=28).contains(&share), "the fourth node has {share} of 40 queues with two copies each");
    for (at, before) in [1, 2].into_iter().zip(before) {
        let after = queues_at(world, at);
        assert!(after.len() < before.len() && after.iter().all(|name| before.contains(name)), "node{at}");
    }
}

#[test]
#[ignore = "slow"]
fn publishes_are_replicated_while_holder_catches_up() {
    let world =
        &mut five_nodes(Definition { under_replicated: Some(UnderReplicated::Reject), ..Definition::default() });
    let (holders, _) = holders_and_others(world);
    world.cut_power(holders[1]);
    world.run(5 * SECOND);
    push(world, holders[0], 0..3_000);
    world.slow_down();
    world.boot(holders[1]);
    world.await_fully_connected();
    world.run(2 * SECOND);
    push(world, holders[0], 3_000..3_001);
    assert!(messages_at(world, &holders)[1] < 3_000, "the holder must still be behind");
}

/// Regression: the purge removed only the messages on the node that received the request, and reported success.
#[test]
fn purge_waits_for_next_leader() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    push(world, holders[0], 0..20);
    world.run(SECOND);
    world.cut_power(holders[0]);
    let asked = *others.last().unwrap();
    assert_eq!(at_node(world, asked, async |queue| queue.purge().await), Ok(20));
    assert!(drain(world, asked).is_empty());
}

/// Regression: the response claimed that no messages had been moved.
#[test]
fn move_fails_when_leader_is_unreachable() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    push(world, holders[0], 0..20);
    world.cut_off(holders[0]);
    let moved = at_node(world, others[0], async |queue| queue.move_to(None, 20).await);
    assert_eq!(moved, Err(QueueError::OutOfReach(JOBS.to_owned())));
}

/// Regression: bridges and rules deleted an obsolete queue that looked empty, and its holders lost the group.
#[test]
#[ignore = "slow"]
fn queue_is_not_assumed_empty_after_restart_or_partition() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    let is_empty = |world: &World| world.with(others[0], |node| node.queue(JOBS).unwrap().is_known_empty());
    push(world, holders[0], 0..5);
    world.kill(others[0]);
    world.cut_off(others[0]);
    world.boot(others[0]);
    assert_eq!(world.within(SETTLED, |world| is_empty(world).then_some(())), None);
    world.heal();
    assert_eq!(world.within(SETTLED, |world| is_empty(world).then_some(())), None);

    assert_eq!(drain(world, others[0]).len(), 5);
    assert!(is_empty(world));
}

#[test]
#[ignore = "slow"]
fn purge_fails_without_reachable_holder() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    push(world, holders[0], 0..5);
    world.cut_off(others[0]);
    world.run(SETTLED);
    let purged = at_node(world, others[0], async |queue| queue.purge().await);
    assert_eq!(purged, Err(QueueError::OutOfReach(JOBS.to_owned())));
}

/// Regression: the purge was rejected, and a node without a copy showed an empty queue.
#[test]
#[ignore = "slow"]
fn browse_and_purge_work_after_both_holders_are_replaced() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    push(world, holders[0], 0..20);
    for holder in holders {
        world.cut_power(holder);
        world.run(SETTLED);
    }
    for at in &others {
        let page = at_node(world, *at, async |queue| queue.browse(&Browse::default()).await);
        assert_eq!(page.messages.len(), 20, "at node{at}");
    }
    assert_eq!(at_node(world, others[0], async |queue| queue.purge().await), Ok(20));
}

#[test]
#[ignore = "slow"]
fn nodes_without_backlog_reject_browse_and_purge() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    push(world, holders[0], 0..20);
    world.run(SETTLED);
    holders.into_iter().for_each(|holder| world.cut_power(holder));
    world.run(SETTLED);
    let browsed = world.command(others[0], "queue", &json!({"command": "browse", "name": JOBS}));
    assert!(browsed["code"] == "SERVICE_UNAVAILABLE", "{browsed}");
    push(world, others[0], 20..22);
    for at in others {
        let purged = at_node(world, at, async |queue| queue.purge().await);
        assert_eq!(purged, Err(QueueError::OutOfReach(JOBS.to_owned())), "at node{at}");
    }
}

/// Regression: the drain finished as soon as the other holder confirmed, leaving that holder with the only copy.
#[test]
#[ignore = "slow"]
fn draining_holder_waits_for_replacement() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    let backlog = vec![Message::new(vec![0; 1_000]); 200];
    at_node(world, holders[0], async move |queue| queue.push_all(&backlog).await);
    world.slow_down();
    let drained = world.command(holders[1], "cluster", &json!({"command": "drain"}));
    assert!(drained["error"].is_null(), "{drained}");
    assert_eq!(messages_at(world, &others).iter().sum::<usize>(), 200);
}

/// Regression: a worker with a large window held its entire backlog, so it appeared to be keeping up.
#[test]
#[ignore = "slow"]
fn lagging_worker_raises_alarm_on_every_node() {
    let world = &mut five_nodes(Definition::default());
    let (holders, others) = holders_and_others(world);
    let mut worker = world.with(holders[0], |node| node.queue(JOBS).unwrap().consume(1_000).unwrap());
    let mut overview = json!({});
    for round in 0..30 {
        push(world, others[0], 10 * round..10 * round + 10);
        world.run(3 * SECOND);
        world.with(holders[0], |_| worker.try_next().map(|job| job.ack()));
        overview = world.command(others[1], "broker", &json!({"command": "getOverview"}))["data"].take();
    }
    assert_eq!(overview["queues"][0]["is_behind"], true, "{overview}");
    assert_eq!(overview["alarms"][0]["queue"], JOBS, "{overview}");
    assert!(overview["queues"][0]["in_rate"].as_f64() > Some(1.0), "{overview}");
}
