//! Exchanges at QoS 2 whose PUBREC has reached another process than the client's present leader.

use primer_harness::wire::{self, Ack, Packet, Version};

use crate::{
    load::persistent,
    world::{Connection, SECOND, World},
};

/// Starts a cluster, with a subscriber at the first node.
fn start(nodes: usize) -> (World, Connection) {
    let mut world = World::start(0, nodes);
    let meter = world.connect(0, persistent("meter"), &[("tariff", 2)]);
    world.run(SECOND / 2);
    (world, meter)
}

/// Publishes a message, and returns its packet identifier at the subscriber.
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

/// Completes an exchange, and checks that no node has anything more to say about it.
#[track_caller]
fn complete(world: &mut World, mut meter: Connection, pid: u16) {
    meter.send(&wire::pubcomp(pid));
    for at in world.all().rev().chain(world.all()) {
        world.run(SECOND / 2);
        assert_eq!(meter.next(), None);
        meter = world.connect(at, persistent("meter"), &[]);
    }
}

/// Regression: the leader lost the PUBREC with its power, and heard from the follower that the message was done. The
/// leader dropped the exchange, so the client never got the PUBREL, at which its library delivers the message.
#[test]
fn a_leader_that_has_lost_a_pubrec_with_its_power_sends_the_pubrel() {
    let (mut world, mut meter) = start(2);
    let pid = deliver(&mut world, 0, &mut meter);
    world.machines[0].set_disk_hangs(true);
    meter.send(&wire::pubrec(pid));
    world.run(SECOND / 2);
    world.cut_power_losing_unsynced(0);
    world.boot(0);
    world.until("the leader has merged", |world| world.objections(0).is_empty().then_some(()));
    world.run(SECOND);
    let mut meter = world.connect(0, persistent("meter"), &[]);
    expect_release(&mut world, &mut meter, pid);
    complete(&mut world, meter, pid);
}

/// Regression: the exchanges of the later connection replaced those of the other side, and the PUBREL never came. Two
/// moves also led back to the same packet identifiers, so the client took a new message for the old one.
#[test]
fn a_client_that_changes_sides_gets_its_pubrel_after_the_split() {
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

/// Regression: a node that has slept holds back the end of a connection, and it had sent its last report by then. The
/// new leader never heard of the PUBREC that the node had read on waking.
#[test]
fn a_pubrec_that_waits_at_a_sleeping_node_gets_its_pubrel() {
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

/// Regression: two nodes that had not heard of each other's connection began with the same packet identifier. The
/// client took the second message for a repetition of the first.
#[test]
fn two_sides_do_not_begin_with_the_same_packet_identifier() {
    let (mut world, _at_the_first_node) = start(3);
    world.cut_off(1);
    world.cut_off(2);
    world.run(4 * SECOND);
    let [first, second] = [1, 2].map(|at| {
        let mut meter = world.connect(at, persistent("meter"), &[]);
        deliver(&mut world, at, &mut meter)
    });
    assert_ne!(first, second);
}

/// Restarts a node with all that its store has.
fn restart(world: &mut World, at: usize) {
    world.run(SECOND);
    world.kill(at);
    world.boot(at);
    world.run(SECOND);
}

/// Regression: the client held an identifier of the other side, and its present leader restarted. That leader began
/// with the same identifier, so the client took the new message for a repetition, and dropped it
/// (docs/design/replication.md#packet-identifiers).
#[test]
#[ignore = "slow"]
fn a_leader_never_uses_a_packet_identifier_of_a_former_leader_that_is_out_of_reach() {
    for (nodes, former, present) in [(2, 0, 1), (2, 1, 0), (3, 2, 1)] {
        let (mut world, _at_the_first_node) = start(nodes);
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

/// Regression: the follower on the far side repeated a message that the leader had completed in the cut. The client
/// held the identifier again, and the leader took the identifier for free.
#[test]
fn a_leader_does_not_reuse_a_packet_identifier_that_a_lost_follower_may_resume() {
    let (mut world, _before_the_restart) = start(2);
    restart(&mut world, 0);
    world.await_whole();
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

/// Regression: a leader that had gone back to an older image took its exchanges from the first node that told any. That
/// was a former follower, whose exchanges then replaced the later ones of the present follower.
#[test]
#[ignore = "slow"]
fn a_leader_on_an_old_image_takes_the_latest_exchanges_that_any_node_has() {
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

/// Lets a client exchange messages with itself, so that the replicas of its node have to wait for their next turn.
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

/// Regression: the leader had stored that the message was gone, and not yet that it was done. The follower had stored
/// the exchange, and not yet the message. As the next leader, it waited for ever for a message that nobody had.
#[test]
#[ignore = "slow"]
fn a_follower_that_knows_an_exchange_without_its_message_sends_the_pubrel_after_a_power_cut_of_all() {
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
fn an_exchange_that_has_moved_is_no_orphan() {
    let (mut world, mut meter) = start(3);
    let pid = deliver(&mut world, 0, &mut meter);
    meter.send(&wire::pubrec(pid));
    expect_release(&mut world, &mut meter, pid);
    let mut meter = world.connect(1, persistent("meter"), &[]);
    expect_release(&mut world, &mut meter, pid);
    complete(&mut world, meter, pid);
}
