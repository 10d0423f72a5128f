//! A sick node hurts only itself: the clients of the other nodes wait once, and not with each message.

use primer::cluster::FEATURE_LEVEL;
use primer_harness::wire::{self, Packet, Version};

use crate::{
    load::persistent,
    sim::{Error, Fault, What},
    world::{SECOND, World},
};

/// Function that makes the node with a number sick.
type Illness = fn(&mut World, usize);

/// Makes a node sick, and returns the steps for each PUBACK of a publisher and a subscriber at the two other nodes.
fn waits(sick: usize, fall_ill: Illness) -> Vec<u64> {
    let mut world = World::start(0, &[FEATURE_LEVEL; 3]);
    world.connect(0, persistent("meter"), &[("tariff", 1)]).send(&wire::disconnect());
    let mut publisher = world.connect(3 - sick, wire::connect(Version::V5, ""), &[]);
    world.run(SECOND);
    fall_ill(&mut world, sick);
    let publish = |pid| {
        let begun = world.steps;
        publisher.send(&wire::publish(Version::V5, "tariff", b"night").qos(1, pid).build());
        let answer = world.until("a PUBACK", |_| publisher.next());
        assert!(matches!(answer, Packet::Ack { .. }) && answer.reason() == Some(0), "{answer:?}");
        let steps = world.steps - begun;
        world.run(SECOND / 4);
        steps
    };
    (1..=20).map(publish).collect()
}

#[test]
fn a_sick_node_delays_the_clients_of_the_others_only_at_first() {
    const FULL: Fault = Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::NoSpace };
    let ills: [(&str, Illness); 3] = [
        ("cut off", World::cut_off),
        ("full disk", |world, at| world.machines[at].disk.set_fault(Some(FULL))),
        ("stuck disk", |world, at| world.machines[at].set_disk_hangs(true)),
    ];
    let mut has_hit_the_follower = false;
    for (name, fall_ill) in ills {
        // One of the two nodes is the follower.
        for sick in [1, 2] {
            let waits = waits(sick, fall_ill);
            let long: Vec<u64> = waits.iter().copied().filter(|steps| *steps > SECOND / 2).collect();
            assert!(long.len() <= 1 && long.iter().all(|steps| *steps < 2 * SECOND), "{name}, node {sick}: {waits:?}");
            has_hit_the_follower |= !long.is_empty();
        }
    }
    assert!(has_hit_the_follower);
}

/// A sleeping node takes nothing, and a subscriber there is owed 24 MiB.
#[test]
fn messages_for_a_sleeping_node_stop_at_16_mib() {
    let mut world = World::start(0, &[FEATURE_LEVEL; 2]);
    let _subscriber = world.connect(1, wire::connect(Version::V5, ""), &[("pictures", 1)]);
    let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
    world.machines[1].process.as_mut().unwrap().fall_asleep();
    let mut most = 0;
    for pid in 1..=96 {
        publisher.send(&wire::publish(Version::V5, "pictures", &[7; 256 << 10]).qos(1, pid).build());
        world.until("a PUBACK", |_| publisher.next());
        let peers = world.with(0, |node| node.cluster().unwrap().peers());
        most = most.max(peers[1].link.as_ref().unwrap().waiting_bytes);
    }
    // The last message that is accepted crosses the limit.
    assert!((16 << 20..(16 << 20) + (257 << 10)).contains(&most), "{most} bytes have waited");
}

/// Regression: the CONNECT had waited in the socket of the frozen node. It took the session from the node to which the
/// client had gone meanwhile, and messages at QoS 2 came twice.
#[test]
fn a_node_that_wakes_up_ignores_a_client_that_has_given_up() {
    let mut world = World::start(0, &[FEATURE_LEVEL; 2]);
    world.connect(0, persistent("van"), &[("orders", 2)]).send(&wire::disconnect());
    world.run(SECOND);
    world.machines[0].process.as_mut().unwrap().fall_asleep();
    let first_attempt = world.dial(0, persistent("van"));
    let mut patient = world.dial(0, persistent("patient")).unwrap();
    world.run(4 * SECOND);
    world.machines[0].process.as_mut().unwrap().wake_up();
    world.run(SECOND / 4); // the node still listens to the others
    drop(first_attempt);
    let mut van = world.connect(1, persistent("van"), &[]);
    assert_eq!(world.until("a CONNACK", |_| patient.next()).reason(), Some(0));
    world.run(3 * SECOND);
    assert_eq!(van.next(), None);
}
