//! Tests QoS 2 exchanges whose PUBREC reached a process other than the client's current leader.

use primer::drops::Reason;
use primer_harness::wire::{self, Ack, Packet, Version, prop};

use crate::{
    load::persistent,
    world::{Connection, SECOND, World},
};

/// Starts a cluster with a subscriber on the first node.
fn start(nodes: usize) -> (World, Connection) {
    let mut world = World::start(0, nodes);
    let meter = world.connect(0, persistent("meter"), &[("tariff", 2)]);
    world.run(SECOND / 2);
    (world, meter)
}

/// Publishes a message and returns the packet identifier that the subscriber sees.
fn deliver(world: &mut World, at: usize, meter: &mut Connection) -> u16 {
    let mut publisher = world.connect(at, wire::connect(Version::V5, ""), &[]);
    publisher.send(&wire::publish(Version::V5, "tariff", b"night").qos(2, 1).build());
    assert_eq!(world.until("a PUBREC", |_| publisher.next()).reason(), Some(0));
    let Packet::Publish(message) = world.until("the message", |_| meter.next()) else { panic!("no PUBLISH") };
    message.pid.unwrap()
}

#[track_caller]
fn expect_release(world: &mut World, meter: &mut Connection, expected: u16) {
    let packet = world.until("a PUBREL", |_| meter.next());
    assert!(matches!(packet, Packet::Ack { kind: Ack::Pubrel, pid, .. } if pid == expected), "{packet:?}");
}

/// Completes an exchange and checks that no node sends anything more for it.
#[track_caller]
fn complete(world: &mut World, mut meter: Connection, pid: u16) {
    meter.send(&wire::pubcomp(pid));
    for at in world.all().rev().chain(world.all()) {
        world.run(SECOND / 2);
        assert_eq!(meter.next(), None);
        meter = world.connect(at, persistent("meter"), &[]);
    }
}

/// Regression: the leader lost the PUBREC in a power cut, then learned from the follower that the message was done. It
/// dropped the exchange, so the client never received the PUBREL on which its library delivers the message.
#[test]
fn leader_sends_pubrel_after_losing_pubrec_in_power_cut() {
    let (mut world, mut meter) = start(2);
    let pid = deliver(&mut world, 0, &mut meter);
    world.machines[0].set_disk_hangs(true);
    meter.send(&wire::pubrec(pid));
    world.run(SECOND / 2);
    world.cut_power_losing_unsynced(0);
    world.boot(0);
    world.until("the leader has merged", |world| world.stop_blockers(0).is_empty().then_some(()));
    world.run(SECOND);
    let mut meter = world.connect(0, persistent("meter"), &[]);
    expect_release(&mut world, &mut meter, pid);
    complete(&mut world, meter, pid);
}

/// Regression: the later connection's exchanges replaced those from the other side, so the PUBREL never arrived. Two
/// moves could also reuse the same packet identifiers, so the client mistook a new message for the old one.
#[test]
fn client_switching_sides_gets_pubrel_after_heal() {
    for nodes in [2, 3] {
        let (mut world, mut meter) = start(nodes);
        world.cut_off(0);
        world.run(4 * SECOND);
        let orphan = deliver(&mut world, 0, &mut meter);
        meter.send(&wire::pubrec(orphan));
        expect_release(&mut world, &mut meter, orphan); // lost with the connection
        for at in 1..nodes {
            meter = world.connect(at, persistent("meter"), &[]);
        }
        for _ in 0..3 {
            let pid = deliver(&mut world, nodes - 1, &mut meter);
            assert_ne!(pid, orphan);
            meter.send(&wire::pubrec(pid));
            expect_release(&mut world, &mut meter, pid);
            meter.send(&wire::pubcomp(pid));
        }
        world.heal();
        expect_release(&mut world, &mut meter, orphan);
        complete(&mut world, meter, orphan);
    }
}

/// Regression: a node that has just woken up delays the end of a connection, and had already sent its last report by
/// then. The new leader never learned of the PUBREC that the node read on waking.
#[test]
fn pubrec_buffered_at_frozen_node_gets_pubrel() {
    let (mut world, mut meter) = start(2);
    world.cut_off(0);
    world.run(4 * SECOND);
    let pid = deliver(&mut world, 0, &mut meter);
    world.machines[0].process.as_mut().unwrap().fall_asleep();
    meter.send(&wire::pubrec(pid));
    drop(meter);
    world.heal();
    let mut meter = world.connect(1, persistent("meter"), &[]);
    world.run(2 * SECOND);
    world.machines[0].process.as_mut().unwrap().wake_up();
    expect_release(&mut world, &mut meter, pid);
    complete(&mut world, meter, pid);
}

/// Regression: two nodes unaware of each other's connection started with the same packet identifier. The client mistook
/// the second message for a duplicate of the first.
#[test]
fn partitioned_nodes_start_with_different_packet_ids() {
    let (mut world, _first_connection) = start(3);
    world.cut_off(1);
    world.cut_off(2);
    world.run(4 * SECOND);
    let [first, second] = [1, 2].map(|at| {
        let mut meter = world.connect(at, persistent("meter"), &[]);
        deliver(&mut world, at, &mut meter)
    });
    assert_ne!(first, second);
}

/// Restarts a node with its store intact.
fn restart(world: &mut World, at: usize) {
    world.run(SECOND);
    world.kill(at);
    world.boot(at);
    world.run(SECOND);
}

/// Regression: the client held an identifier from the other side when its current leader restarted. That leader started
/// with the same identifier, so the client mistook the new message for a duplicate and dropped it
/// (docs/design/replication.md#packet-identifiers).
#[test]
#[ignore = "slow"]
fn leader_avoids_packet_ids_of_unreachable_former_leader() {
    for (nodes, former, present) in [(2, 0, 1), (2, 1, 0), (3, 2, 1)] {
        let (mut world, _first_connection) = start(nodes);
        world.all().for_each(|at| world.cut_off(at));
        let [orphan, new] = [former, present].map(|at| {
            world.connect(at, persistent("meter"), &[]);
            restart(&mut world, at);
            let mut meter = world.connect(at, persistent("meter"), &[]);
            deliver(&mut world, at, &mut meter)
        });
        assert_ne!(new, orphan, "{nodes} nodes");
    }
}

/// Regression: the follower on the far side resent a message that the leader had completed during the partition. The
/// client held the identifier again, while the leader considered it free.
#[test]
fn leader_avoids_packet_ids_that_lost_follower_may_resume() {
    let (mut world, _old_connection) = start(2);
    restart(&mut world, 0);
    world.await_fully_connected();
    let mut meter = world.connect(0, persistent("meter"), &[]);
    let old = deliver(&mut world, 0, &mut meter);
    world.cut_off(0);
    meter.send(&wire::pubrec(old));
    expect_release(&mut world, &mut meter, old);
    meter.send(&wire::pubcomp(old));
    restart(&mut world, 0);
    let mut meter = world.connect(1, persistent("meter"), &[]);
    let again = world.until("the repetition", |_| meter.next());
    assert!(matches!(&again, Packet::Publish(message) if message.pid == Some(old)), "{again:?}");
    let mut meter = world.connect(0, persistent("meter"), &[]);
    assert_ne!(deliver(&mut world, 0, &mut meter), old);
}

/// Regression: a leader rolled back to an older image adopted its exchanges from the first node that reported any. That
/// was a former follower, whose exchanges then replaced the current follower's newer ones.
#[test]
#[ignore = "slow"]
fn rolled_back_leader_adopts_newest_exchanges() {
    for (former_follower, present_follower) in [(1, 2), (2, 1)] {
        let (mut world, mut meter) = start(3);
        let image = world.machines[0].disk.snapshot();
        let finish = |world: &mut World, meter: &mut Connection, pid| {
            meter.send(&wire::pubrec(pid));
            expect_release(world, meter, pid);
        };
        let earlier = deliver(&mut world, 0, &mut meter);
        world.cut_off(former_follower);
        world.run(2 * SECOND);
        finish(&mut world, &mut meter, earlier);
        meter.send(&wire::pubcomp(earlier));
        let latest = deliver(&mut world, 0, &mut meter);
        finish(&mut world, &mut meter, latest); // the PUBREL is lost with the connection
        world.cut_power(0);
        world.machines[0].load_image(image);
        world.heal();
        world.cut_off(present_follower);
        world.boot(0);
        world.run(5 * SECOND);
        world.heal();
        world.run(5 * SECOND);
        let mut meter = world.connect(0, persistent("meter"), &[]);
        world.until("the PUBREL", |_| match meter.next()? {
            Packet::Ack { kind: Ack::Pubrel, pid, .. } => (pid == latest).then_some(()),
            _ => None,
        });
    }
}

/// Makes a client exchange messages with itself, so that its node's replicas must wait for their next turn.
fn keep_busy(world: &mut World, lamp: &mut Connection) {
    for pid in 1..=5 {
        lamp.send(&wire::publish(Version::V5, "light", b"on").qos(1, pid).build());
        world.run(1);
        while let Some(packet) = lamp.next() {
            if let Packet::Publish(message) = packet {
                lamp.send(&wire::puback(message.pid.unwrap()));
            }
        }
    }
}

/// Regression: the leader had persisted the message's removal but not its completion. The follower had persisted the
/// exchange but not the message. As the next leader, it waited forever for a message that no node had.
#[test]
#[ignore = "slow"]
fn exchange_without_message_resumes_after_blackout() {
    for (origin, follower, steps) in (1..=5).flat_map(|steps| [(1, 2, steps), (2, 1, steps)]) {
        let (mut world, mut meter) = start(3);
        let mut lamp = world.connect(0, persistent("lamp"), &[("light", 1)]);
        let mut publisher = world.connect(origin, wire::connect(Version::V5, ""), &[]);
        world.network.lock().links.cut.insert((origin, follower));
        publisher.send(&wire::publish(Version::V5, "tariff", b"night").qos(2, 1).build());
        let Packet::Publish(message) = world.until("the message", |_| meter.next()) else { panic!("no PUBLISH") };
        let pid = message.pid.unwrap();
        world.run(SECOND / 5);
        world.machines[follower].set_disk_hangs(true);
        keep_busy(&mut world, &mut lamp);
        meter.send(&wire::pubrec(pid));
        world.run(steps);
        world.all().for_each(|at| world.cut_power_losing_unsynced(at));
        world.heal();
        world.boot(follower);
        let mut meter = world.connect(follower, persistent("meter"), &[]);
        world.boot(origin);
        world.boot(0);
        world.until("the PUBREL or the message", |_| meter.next());
    }
}

#[test]
fn moved_exchange_is_not_treated_as_orphan() {
    let (mut world, mut meter) = start(3);
    let pid = deliver(&mut world, 0, &mut meter);
    meter.send(&wire::pubrec(pid));
    expect_release(&mut world, &mut meter, pid);
    let mut meter = world.connect(1, persistent("meter"), &[]);
    expect_release(&mut world, &mut meter, pid);
    complete(&mut world, meter, pid);
}

/// Regression: the follower expired its copy, which ended the exchange on the leader [MQTT-4.3.3-7].
#[test]
#[ignore = "slow"]
fn in_flight_message_survives_replica_expiry() {
    let (mut world, mut meter) = start(2);
    let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
    let message = wire::publish(Version::V5, "tariff", b"night").props(&[prop::message_expiry_interval(1)]);
    publisher.send(&message.qos(2, 1).build());
    let Packet::Publish(first) = world.until("the message", |_| meter.next()) else { panic!("no PUBLISH") };
    world.until("the copy has expired", |world| (world.process(1).drops(Reason::Expired) > 0).then_some(()));
    world.run(SECOND);
    let mut meter = world.connect(0, persistent("meter"), &[]);
    let again = world.until("the repetition", |_| meter.next());
    assert!(matches!(&again, Packet::Publish(message) if message.pid == first.pid), "{again:?}");
}
