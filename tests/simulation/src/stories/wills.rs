//! A QoS 1 will is delivered as reliably as an acknowledged message, even though no client would retry it.

use primer_harness::wire::{self, Connect, Packet, Version, Will};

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
