//! An unhealthy node affects only itself: clients on other nodes are delayed once, not on every message.

use primer_harness::wire::{self, Packet, Version};

use crate::{
    load::persistent,
    sim::{Error, Fault, What},
    world::{
        Observers, SECOND, World,
        trace::{Source, Trace},
    },
};

/// Makes the given node unhealthy.
type NodeFault = fn(&mut World, usize);

/// Makes a node unhealthy, with a publisher and a subscriber on the two other nodes. Returns the latency of each PUBACK
/// in steps.
fn puback_latencies(faulty: usize, inject_fault: NodeFault) -> Vec<u64> {
    let mut world = World::start(0, 3);
    world.connect(0, persistent("meter"), &[("tariff", 1)]).send(&wire::disconnect());
    let mut publisher = world.connect(3 - faulty, wire::connect(Version::V5, ""), &[]);
    world.run(SECOND);
    inject_fault(&mut world, faulty);
    let publish = |pid| {
        let start_step = world.steps;
        publisher.send(&wire::publish(Version::V5, "tariff", b"night").qos(1, pid).build());
        let answer = world.until("a PUBACK", |_| publisher.next());
        assert!(matches!(answer, Packet::Ack { .. }) && answer.reason() == Some(0), "{answer:?}");
        let steps = world.steps - start_step;
        world.run(SECOND / 4);
        steps
    };
    (1..=20).map(publish).collect()
}

#[test]
#[ignore = "slow"]
fn unhealthy_node_delays_other_clients_only_once() {
    const FULL: Fault = Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::NoSpace };
    let faults: [(&str, NodeFault, u64); 3] = [
        ("cut off", World::cut_off, 2 * SECOND),
        ("full disk", |world, at| world.machines[at].disk.set_fault(Some(FULL)), 2 * SECOND),
        // Publishers wait for the follower's sync until its disk is considered hung, which takes 3 s.
        ("stuck disk", |world, at| world.machines[at].set_disk_hangs(true), 4 * SECOND),
    ];
    let mut has_hit_follower = false;
    for (name, inject_fault, pause_max) in faults {
        // One of the two nodes is the follower.
        for faulty in [1, 2] {
            let latencies = puback_latencies(faulty, inject_fault);
            let long: Vec<u64> = latencies.iter().copied().filter(|steps| *steps > SECOND / 2).collect();
            assert!(
                long.len() <= 1 && long.iter().all(|steps| *steps < pause_max),
                "{name}, node {faulty}: {latencies:?}"
            );
            has_hit_follower |= !long.is_empty();
        }
    }
    assert!(has_hit_follower);
}

/// Regression: publishers on healthy nodes waited for as long as the disk hung, and the status did not report it.
#[test]
fn hung_disk_on_session_leader_delays_other_nodes_once() {
    let mut world = World::start(0, 2);
    world.connect(0, persistent("meter"), &[("tariff", 1)]).send(&wire::disconnect());
    let mut publisher = world.connect(1, wire::connect(Version::V5, ""), &[]);
    world.run(SECOND);
    world.machines[0].set_disk_hangs(true);
    for (pid, timeout) in [(1, 5 * SECOND), (2, SECOND / 2), (3, SECOND / 2)] {
        publisher.send(&wire::publish(Version::V5, "tariff", pid.to_string().as_bytes()).qos(1, pid).build());
        assert_eq!(world.within(timeout, |_| publisher.next()).and_then(|answer| answer.reason()), Some(0));
    }
    let status = world.command(1, "cluster", &serde_json::json!({"command": "status"}));
    assert_eq!(status["data"]["nodes"][1]["is_unwritable"], true);
    assert!(!world.stop_blockers(1).is_empty(), "the node must report that it has the only durable copies");

    world.cut_power_losing_unsynced(0);
    world.cut_power_losing_unsynced(1);
    world.boot(1);
    let mut meter = world.connect(1, persistent("meter"), &[]);
    for text in ["1", "2", "3"] {
        assert!(matches!(world.until("a message", |_| meter.next()), Packet::Publish(one) if one.text() == text));
    }
}

#[test]
fn subscribers_on_hung_disk_node_get_each_message_once() {
    let mut world = World::start(0, 2);
    let mut subscribers =
        ["tariff", "$share/g/tariff"].map(|filter| world.connect(0, persistent(filter), &[(filter, 1)]));
    let mut publisher = world.connect(1, wire::connect(Version::V5, ""), &[]);
    world.machines[0].set_disk_hangs(true);
    publisher.send(&wire::publish(Version::V5, "any", b"write").retain().build());
    world.run(5 * SECOND);
    for pid in 1..=3 {
        let text = pid.to_string();
        publisher.send(&wire::publish(Version::V5, "tariff", text.as_bytes()).qos(1, pid).build());
        assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
        for subscriber in &mut subscribers {
            assert!(
                matches!(world.until("a message", |_| subscriber.next()), Packet::Publish(one) if one.text() == text)
            );
        }
    }
    world.stop_blockers(0); // it has to answer
}

/// A frozen node accepts nothing, while 24 MiB is published for a subscriber on it.
#[test]
fn buffer_for_frozen_node_is_capped_at_user_share() {
    let mut world = World::start(0, 2);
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
    // The last accepted message crosses the limit.
    let share = (16 << 20) / 5 * 4;
    assert!((share..share + (257 << 10)).contains(&most), "{most} bytes were buffered");
}

/// Regression: a stale CONNECT was waiting in the frozen node's socket. It took the session away from the node that the
/// client had since moved to, and QoS 2 messages were delivered twice.
#[test]
fn waking_node_ignores_abandoned_connect() {
    let mut world = World::start(0, 2);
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

/// Regression: the status reported `connected` while publishers waited for half a minute.
#[test]
fn both_ends_report_congested_link_as_slow() {
    let world = &mut World::start(0, 2);
    let _subscriber = world.connect(1, wire::connect(Version::V5, ""), &[("pictures", 1)]);
    let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
    let slow_ends = |world: &mut World| {
        [0, 1].map(|at| {
            let peers = world.with(at, |node| node.cluster().unwrap().peers());
            peers.iter().flat_map(|peer| &peer.link).any(|link| link.is_slow)
        })
    };
    assert_eq!(slow_ends(world), [false; 2]);
    world.slow_down();
    for pid in 1..=100 {
        publisher.send(&wire::publish(Version::V5, "pictures", &[7; 8 << 10]).qos(1, pid).build());
    }
    world.step();
    let _pending_connection = world.dial(1, wire::connect(Version::V5, ""));
    assert!(world.within(10 * SECOND, |world| (slow_ends(world) == [true; 2]).then_some(())).is_some());
    assert!(!world.stop_blockers(0).is_empty());
    world.heal();
    world.run(10 * SECOND);
    assert_eq!(slow_ends(world), [false; 2]);
}

/// Regression: a queue's copies were sent only as fast as a slow link accepted them, so each response was prompt. The
/// publisher's wait kept growing, while the status reported no problem.
#[test]
#[ignore = "slow"]
fn link_is_reported_slow_while_queue_publishers_wait() {
    let world = &mut World::start(0, 2);
    let mut publisher = world.connect(0, wire::connect(Version::V5, ""), &[]);
    world.run(3 * SECOND);
    world.slow_down();
    let is_slow = |node: &primer::Node| {
        node.cluster().unwrap().peers().iter().any(|peer| peer.link.as_ref().is_some_and(|link| link.is_slow))
    };
    for pid in 1..=1_500 {
        publisher.send(&wire::publish(Version::V5, "$queue/jobs", &[0; 400]).qos(1, pid).build());
        world.run(1);
        assert!(pid < 1_200 || world.with(0, is_slow), "after {pid} messages");
    }
}

/// Regression: each publish made the leader fetch a page of the backlog that it had nowhere to store.
#[test]
#[ignore = "slow"]
fn leader_with_hung_disk_does_not_fetch_backlog() {
    const MESSAGES: u16 = 100;
    const BYTES: usize = 1_000;
    let trace = Trace::recording();
    let observers = Observers { trace: trace.clone(), ..Observers::default() };
    let mut world = World::start_with(0, 2, [].into(), observers);
    world.connect(0, persistent("meter"), &[("tariff", 1)]).send(&wire::disconnect());
    let mut publisher = world.connect(1, wire::connect(Version::V5, ""), &[]);
    world.run(SECOND);
    world.machines[0].set_disk_hangs(true);
    for pid in 1..=MESSAGES {
        publisher.send(&wire::publish(Version::V5, "tariff", &[7; BYTES]).qos(1, pid).build());
        world.until("a PUBACK", |_| publisher.next());
        world.run(SECOND / 10);
    }
    let events = trace.events();
    let sent: usize =
        events.iter().filter(|event| event.source == Source::Cable { from: 1, to: 0 }).map(|event| event.len).sum();
    assert!(sent < 3 * BYTES * usize::from(MESSAGES), "{sent} bytes");

    world.machines[0].set_disk_hangs(false);
    world.run(15 * SECOND);
    world.kill(1);
    let mut meter = world.connect(0, persistent("meter"), &[]);
    for _ in 0..MESSAGES {
        let message = world.until("the backlog", |_| meter.next());
        let Packet::Publish(message) = message else { panic!("{message:?}") };
        meter.send(&wire::puback(message.pid.unwrap()));
    }
}
