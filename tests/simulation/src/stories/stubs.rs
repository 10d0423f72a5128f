//! Tests which nodes hold a persistent session's messages and which keep only a stub.

use std::ops::Range;

use primer_harness::wire::{self, Packet, Version, prop};

use crate::{
    load::persistent,
    world::{Observers, SECOND, World},
};

const PUMP: &str = "pump";

/// Time after a node returns by which former holders have retired.
const RETIRED: u64 = 80 * SECOND;

/// Returns five nodes with a session whose client has disconnected from node 0.
fn five_nodes() -> World {
    let mut world = World::start_with(0, 5, [].into(), Observers::default());
    world.run(5 * SECOND);
    world.connect(0, persistent(PUMP), &[("orders", 1)]).send(&wire::disconnect());
    world.run(SECOND);
    world
}

/// Returns the running nodes that have only a stub of the session.
fn stubs(world: &World) -> Vec<usize> {
    let console = |at: usize| world.process(at).broker.as_ref().unwrap().console();
    let has_stub = |at: &usize| world.with(*at, |_| console(*at).session(PUMP).unwrap().is_stub);
    world.running().into_iter().filter(has_stub).collect()
}

#[track_caller]
fn publish(world: &mut World, at: usize, numbers: Range<u16>) {
    let mut publisher = world.connect(at, wire::connect(Version::V5, ""), &[]);
    for number in numbers {
        publisher.send(&wire::publish(Version::V5, "orders", number.to_string().as_bytes()).qos(1, 1).build());
        assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0), "for {number}");
    }
}

/// Connects the client and acknowledges messages until none arrives for 5 seconds.
fn receive(world: &mut World, at: usize) -> Vec<u16> {
    let mut pump = world.connect(at, persistent(PUMP), &[]);
    let mut numbers = Vec::new();
    while let Some(Packet::Publish(message)) = world.within(5 * SECOND, |_| pump.next()) {
        numbers.push(message.text().parse().unwrap());
        pump.send(&wire::puback(message.pid.unwrap()));
    }
    numbers
}

#[test]
fn three_of_five_nodes_keep_stubs_and_forward_in_order() {
    let world = &mut five_nodes();
    let before = stubs(world);
    assert_eq!(before.len(), 3);
    publish(world, before[0], 0..10);
    publish(world, before[1], 10..20);
    publish(world, before[0], 20..30);
    assert_eq!(stubs(world), before);

    assert_eq!(receive(world, before[0]), Vec::from_iter(0..30));
    assert!(!stubs(world).is_empty(), "some nodes that the move only queried must still have a stub");
}

#[test]
#[ignore = "slow"]
fn stub_node_knows_session_when_starting_alone() {
    let world = &mut five_nodes();
    let alone = stubs(world)[0];
    world.all().for_each(|at| world.cut_power_losing_unsynced(at));
    world.boot(alone);
    world.run(10 * SECOND);
    publish(world, alone, 0..10);
    world.cut_power_losing_unsynced(alone);

    world.all().for_each(|at| world.boot(at));
    world.await_fully_connected();
    assert_eq!(receive(world, 0), Vec::from_iter(0..10));
}

/// Regression: a restarted node forgot that its copies were only spares, and sent them ahead of older messages.
#[test]
#[ignore = "slow"]
fn moved_publisher_keeps_order_across_restart() {
    let world = &mut five_nodes();
    let [keeper, absent, _] = stubs(world)[..] else { panic!("three stubs") };
    world.cut_power(absent); // the client may be there, so the nodes of publishers keep spare copies
    world.run(5 * SECOND);
    publish(world, 0, 0..10);
    publish(world, keeper, 10..20);
    world.run(SECOND / 5);
    assert!(!stubs(world).contains(&keeper));
    world.kill(keeper);
    world.boot(keeper);
    world.boot(absent);
    assert_eq!(receive(world, keeper), Vec::from_iter(0..20));
}

#[test]
#[ignore = "slow"]
fn restart_does_not_promote_stub_to_holder() {
    let world = &mut five_nodes();
    let before = stubs(world);
    world.kill(before[0]);
    world.boot(before[0]);
    world.run(10 * SECOND);
    assert_eq!(stubs(world), before);
}

#[test]
#[ignore = "slow"]
fn former_holders_become_stubs_and_preserve_publish_order() {
    let world = &mut five_nodes();
    let before = stubs(world);
    let follower = (1..5).find(|at| !before.contains(at)).unwrap();
    world.cut_power(follower);
    world.run(5 * SECOND);
    publish(world, before[0], 0..10);
    assert!(stubs(world).len() < 3);
    world.boot(follower);
    assert_eq!(receive(world, 0), Vec::from_iter(0..10));
    world.run(RETIRED);
    assert_eq!(stubs(world), before);

    publish(world, before[0], 10..20);
    world.kill(before[1]);
    world.boot(before[1]);
    world.cut_power(0);
    world.run(10 * SECOND);
    assert_eq!(receive(world, before[0]), Vec::from_iter(10..20));
}

/// A burst is sent in bundles, which are split where the properties differ or a size limit is reached.
#[test]
fn follower_receives_every_message_in_burst() {
    let world = &mut World::start_with(0, 2, [].into(), Observers::default());
    world.connect(0, persistent(PUMP), &[("orders", 1)]).send(&wire::disconnect());
    let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
    let packet = |number: u16| {
        let width = if number > 60 { 3_000 } else { 0 };
        let props = [prop::content_type(if number % 20 < 3 { "rare" } else { "usual" })];
        wire::publish(Version::V5, "orders", format!("{number:0width$}").as_bytes())
            .props(&props)
            .qos(1, number)
            .build()
    };
    publisher.send(&(1..=80).flat_map(packet).collect::<Vec<u8>>());
    (1..=80).for_each(|_| assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0)));
    world.cut_power(0);
    world.run(5 * SECOND);

    let mut pump = world.connect(1, persistent(PUMP), &[]);
    for number in 1..=80_u16 {
        let Packet::Publish(message) = world.until("a message", |_| pump.next()) else { panic!("no message") };
        let is_rare = message.props.contains(&prop::content_type("rare"));
        assert_eq!((message.text().parse(), is_rare), (Ok(number), number % 20 < 3));
        pump.send(&wire::puback(message.pid.unwrap()));
    }
}
