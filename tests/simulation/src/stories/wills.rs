//! A QoS 1 will is delivered as reliably as an acknowledged message, even though no client would retry it.

use primer_harness::wire::{self, Connect, Packet, Version, Will};
use serde_json::json;

use super::clients::{connect, device, expect_no_publish, message, publish, receive, start, subscribe_and_leave};
use crate::{
    load::persistent,
    schedule::Workload,
    survey::read_log,
    world::{Connection, Observers, SECOND, World},
};

/// Session expiry intervals for a session that ends with its connection, and for a persistent one.
const EXPIRIES_S: [u32; 2] = [0, 3600];

fn pump(expiry_s: u32) -> Connect {
    wire::connect(Version::V5, "pump").session_expiry(expiry_s).will(Will::new("n/1", b"1").qos(1))
}

/// Returns true if a persistent session that connects now receives the will.
fn has_will(world: &mut World, at: usize, client_id: &str) -> bool {
    let mut subscriber = world.connect(at, persistent(client_id), &[]);
    matches!(world.within(10 * SECOND, |_| subscriber.next()), Some(Packet::Publish(will)) if will.topic == "n/1")
}

/// Makes node 0 publish a will to a share group whose only member was on node 1, which has just died.
fn send_will_to_dead_member(world: &mut World, expiry_s: u32) {
    let device = world.connect(0, pump(expiry_s), &[]);
    let _member = world.connect(1, persistent("member"), &[("$share/g/n/#", 1)]);
    world.run(SECOND);
    world.cut_power(1);
    drop(device);
    world.run(SECOND / 2);
}

/// Regression: the will had been removed from the store and its row while it was still in transit to the member's node.
#[test]
fn will_for_share_group_survives_loss_of_both_nodes() {
    for expiry_s in EXPIRIES_S {
        let world = &mut World::start(0, 3);
        send_will_to_dead_member(world, expiry_s);
        world.cut_power(0);
        assert!(has_will(world, 2, "member"), "with an expiry of {expiry_s} s");
    }
}

/// Regression: the same bug during a site-wide power cut.
#[test]
fn will_in_transit_survives_blackout() {
    for expiry_s in EXPIRIES_S {
        let world = &mut World::start(0, 2);
        send_will_to_dead_member(world, expiry_s);
        world.cut_power_losing_unsynced(0);
        world.boot(0);
        world.boot(1);
        assert!(has_will(world, 1, "member"), "with an expiry of {expiry_s} s");
    }
}

/// Regression: the other node was told that the will had been published before the log's outbox reached the disk.
#[test]
fn will_not_stored_by_hung_disk_reaches_log() {
    for expiry_s in EXPIRIES_S {
        let world = &mut World::start_with(0, 2, [Workload::Log].into(), Observers::default());
        let device = world.connect(1, pump(expiry_s), &[]);
        world.run(5 * SECOND);
        world.machines[1].set_disk_hangs(true);
        drop(device);
        world.run(SECOND / 5);
        world.cut_power_losing_unsynced(1);
        world.run(10 * SECOND);
        let mut read = world.spawn(0, read_log);
        let (records, _) = world.until("the records", |_| read.try_recv().ok());
        assert_eq!(records.len(), 1, "with an expiry of {expiry_s} s");
    }
}

/// Regression: the CONNACK was sent before the will was on disk.
#[test]
fn will_survives_power_cut_right_after_connack() {
    let world = &mut World::start(0, 1);
    drop(world.connect(0, persistent("watcher"), &[("n/#", 1)]));
    world.run(10 * SECOND);
    let _device = world.connect(0, pump(0), &[]);
    world.cut_power_losing_unsynced(0);
    world.boot(0);
    assert!(has_will(world, 0, "watcher"));
}

/// Returns the number of messages that a subscriber receives until the cluster settles.
fn count_wills(world: &mut World, mut watcher: Connection) -> usize {
    world.run(15 * SECOND);
    std::iter::from_fn(|| watcher.next()).count()
}

/// Regression: two survivors lost contact for a second, and each considered itself the successor.
#[test]
#[ignore = "slow"]
fn brief_partition_between_survivors_does_not_duplicate_will() {
    for expiry_s in EXPIRIES_S {
        let world = &mut World::start(0, 3);
        let watcher = world.connect(1, wire::connect(Version::V5, ""), &[("n/#", 1)]);
        let _device = world.connect(0, pump(expiry_s), &[]);
        world.run(5 * SECOND);
        world.cut_power(0);
        world.run(2 * SECOND);
        world.cut_off(2);
        world.run(3 * SECOND / 2);
        world.heal();
        assert_eq!(count_wills(world, watcher), 1, "with an expiry of {expiry_s} s");
    }
}

/// Regression: a node gave the others 1.5 s to report what they had done while it was frozen. Their updates took
/// longer, so the node republished the will, even for a client that had reconnected in time.
#[test]
#[ignore = "slow"]
fn waking_node_waits_for_late_will_updates() {
    for (expiry_s, is_back) in [(0, false), (0, true), (3600, false), (3600, true)] {
        let world = &mut World::start(0, 2);
        let watcher = world.connect(1, wire::connect(Version::V5, ""), &[("n/#", 1)]);
        let device = world.connect(0, pump(expiry_s), &[]);
        world.run(5 * SECOND);
        world.machines[0].process.as_mut().unwrap().fall_asleep();
        drop(device);
        let _device = is_back.then(|| world.connect(1, pump(expiry_s), &[]));
        world.run(5 * SECOND);
        world.cut_off(0);
        world.machines[0].process.as_mut().unwrap().wake_up();
        world.run(2 * SECOND);
        world.heal();
        assert_eq!(count_wills(world, watcher), usize::from(!is_back), "with an expiry of {expiry_s} s");
    }
}

/// Checks that a survivor publishes the wills of node 0's clients once, except for a client that reconnects in time.
fn assert_wills_published_once(fail: fn(&mut World), come_back: fn(&mut World)) {
    for nodes in [2, 3] {
        let world = &mut start(nodes, &[]);
        let devices =
            [("clean", 0), ("kept", 3600), ("quick", 3600)].map(|(id, expiry_s)| device(world, 0, id, expiry_s));
        let _bystander = device(world, nodes - 1, "bystander", 3600);
        let mut watcher = connect(world, 1, &["state/+"]);
        for _ in 0..4 {
            assert_eq!(receive(world, &mut watcher).text(), "online");
        }
        fail(world);
        let _quick = device(world, nodes - 1, "quick", 3600);
        drop(devices);
        let mut received = [(); 3].map(|()| {
            let state = receive(world, &mut watcher);
            format!("{} {}", state.topic, state.text())
        });
        received.sort();
        assert_eq!(received, ["state/clean offline", "state/kept offline", "state/quick online"], "{nodes} nodes");
        come_back(world);
        expect_no_publish(world, &mut watcher, 15 * SECOND);
    }
}

fn freeze_first_node(world: &mut World) {
    world.machines[0].process.as_mut().unwrap().fall_asleep();
}

fn restart_first_node(world: &mut World) {
    world.kill(0);
    world.boot(0);
}

#[test]
#[ignore = "slow"]
fn restarted_node_does_not_republish_wills() {
    assert_wills_published_once(freeze_first_node, restart_first_node);
}

#[test]
#[ignore = "slow"]
fn resumed_node_publishes_no_wills() {
    assert_wills_published_once(freeze_first_node, |world| world.machines[0].process.as_mut().unwrap().wake_up());
}

/// Regression: a node that systemd restarted immediately published the wills before its clients could reconnect, and
/// before it had connected to the nodes of their subscribers.
#[test]
#[ignore = "slow"]
fn quick_restart_gives_clients_time_to_reconnect() {
    assert_wills_published_once(restart_first_node, |_| ());
}

/// Regression: membership and the wills of sessionless clients were known only from the rows of running nodes.
#[test]
#[ignore = "slow"]
fn dead_node_and_its_wills_are_remembered_after_power_cut() {
    let world = &mut start(2, &[]);
    let state_of_second = |world: &mut World| {
        let status = world.command(0, "cluster", &json!({"command": "status"}));
        let nodes = status["data"]["nodes"].as_array().unwrap();
        nodes.iter().find(|node| node["name"] == "node1").map(|node| node["state"].clone())
    };
    let _sensor = device(world, 1, "sensor", 0);
    // Committing this publish also commits the earlier changes.
    publish(world, 0, message("anything", "x").retain());
    world.all().for_each(|at| world.cut_power_losing_unsynced(at));
    world.boot(0);
    assert_eq!(state_of_second(world), Some(json!("lost")));
    let mut watcher = connect(world, 0, &["state/sensor"]);
    world.until("the will", |world| (receive(world, &mut watcher).text() == "offline").then_some(()));

    world.command(0, "cluster", &json!({"command": "forget", "node": "node1"}));
    world.run(SECOND / 10);
    restart_first_node(world);
    assert_eq!(state_of_second(world), None);
}

/// Regression: the far side's will arrived after the partition healed, and left a connected client marked offline.
#[test]
#[ignore = "slow"]
fn late_will_is_withdrawn_after_restart_during_partition() {
    let world = &mut start(2, &[]);
    subscribe_and_leave(world, 0, "watcher", "state/+");
    let _before = device(world, 0, "van", 0);
    let mut far = connect(world, 1, &["state/+"]);
    assert_eq!(receive(world, &mut far).text(), "online");
    world.cut_off(0);
    restart_first_node(world);
    assert_eq!(receive(world, &mut far).text(), "offline");
    let _after = device(world, 0, "van", 0);
    let mut watcher = world.connect(0, persistent("watcher"), &[]);
    publish(world, 0, message("state/cut", "ends"));
    world.until("the backlog is drained", |world| (receive(world, &mut watcher).text() == "ends").then_some(()));
    world.heal();
    assert_eq!([(); 2].map(|()| receive(world, &mut watcher).text()), ["offline", "online"]);
}
