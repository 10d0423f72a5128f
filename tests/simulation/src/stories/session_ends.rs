//! All nodes agree on whether a session has ended, including a node that was down at the time.

use std::iter;

use primer_harness::wire::{self, Connect, Packet, Version, Will, prop};

use crate::{
    load::persistent,
    world::{Connection, SECOND, World},
};

const ID: &str = "valve";
const TOPIC: &str = "orders";

/// Reason code for a publish with no matching subscribers.
const NO_SUBSCRIBERS: u8 = 0x10;

/// Long enough for a node to be declared lost, and for a [`brief`] session to expire after that.
const OUTAGE: u64 = 15 * SECOND;

fn brief() -> Connect {
    expiring(5)
}

fn expiring(seconds: u32) -> Connect {
    wire::connect(Version::V5, ID).clean(false).session_expiry(seconds)
}

/// Publishes at QoS 1 and returns the reason code.
fn publish(world: &mut World, at: usize, text: &str) -> Option<u8> {
    let mut publisher = world.connect(at, wire::connect(Version::V5, ""), &[]);
    publisher.send(&wire::publish(Version::V5, TOPIC, text.as_bytes()).qos(1, 1).build());
    world.until("a PUBACK", |_| publisher.next()).reason()
}

/// Connects without a clean start. Returns Session Present and the messages that follow the CONNACK.
fn resume(world: &mut World, at: usize) -> (bool, Vec<String>) {
    let mut client = world.dial(at, persistent(ID)).unwrap();
    let connack = world.until("a CONNACK", |_| client.next());
    let Packet::Connack { code: 0, session_present, .. } = connack else { panic!("{connack:?}") };
    (session_present, payloads(world, &mut client))
}

fn payloads(world: &mut World, client: &mut Connection) -> Vec<String> {
    let next = || match world.within(3 * SECOND, |_| client.next())? {
        Packet::Publish(message) => Some(message.text()),
        other => panic!("{other:?}"),
    };
    iter::from_fn(next).collect()
}

/// Connects a client to node 0, and cuts that node's power once the session is on all disks.
fn lose_power_while_connected(nodes: usize, connect: Connect) -> World {
    let mut world = World::start(0, nodes);
    let _client = world.connect(0, connect, &[(TOPIC, 1)]);
    world.run(3 * SECOND);
    world.cut_power(0);
    world
}

/// Starts node 0 before its network is up, as happens when the router lost power too.
fn boot_before_network(world: &mut World) {
    world.cut_off(0);
    world.boot(0);
    world.run(4 * SECOND);
    world.heal();
    world.await_fully_connected();
    world.run(SECOND / 2);
}

/// Regression: the returning node restarted the expiry interval, and reported the session as present.
#[test]
fn expired_session_is_absent_at_returning_node() {
    let world = &mut lose_power_while_connected(2, brief());
    world.run(OUTAGE);
    publish(world, 1, "stale");
    world.boot(0);
    assert_eq!(resume(world, 0), (false, vec![]));
}

#[test]
#[ignore = "slow"]
fn expired_session_is_absent_at_every_node_and_time() {
    for (nodes, at) in [(2, 0), (2, 1), (3, 0), (3, 1), (3, 2)] {
        for delay in [0, SECOND, 4 * SECOND, 10 * SECOND] {
            let world = &mut lose_power_while_connected(nodes, brief());
            world.run(OUTAGE);
            publish(world, 1, "stale");
            world.boot(0);
            world.run(delay);
            assert_eq!(resume(world, at), (false, vec![]), "node{at} of {nodes}, after {delay} steps");
        }
    }
}

/// Regression: a node that started alone reported the end of the connection, which overrode the expiry at all nodes.
#[test]
#[ignore = "slow"]
fn expired_session_stays_expired_when_network_comes_up_late() {
    for connect in [brief(), brief().will(Will::new("state", b"offline").qos(1))] {
        for at in [0, 1] {
            let world = &mut lose_power_while_connected(2, connect.clone());
            world.run(OUTAGE);
            boot_before_network(world);
            assert_eq!(resume(world, at), (false, vec![]), "node{at}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn expired_session_stays_expired_when_survivor_restarts() {
    let world = &mut lose_power_while_connected(2, brief());
    world.run(OUTAGE);
    world.cut_power(1);
    world.boot(1);
    world.run(5 * SECOND);
    world.boot(0);
    assert_eq!(resume(world, 0), (false, vec![]));
}

/// An unreachable third node keeps the expired session in its grace period.
#[test]
#[ignore = "slow"]
fn expired_session_is_absent_while_third_node_is_down() {
    let world = &mut World::start(0, 3);
    let _client = world.connect(0, brief(), &[(TOPIC, 1)]);
    world.cut_power(2);
    world.run(5 * SECOND);
    world.cut_power(0);
    world.run(OUTAGE);
    world.boot(0);
    world.run(10 * SECOND);
    assert_eq!(resume(world, 0), (false, vec![]));
}

#[test]
#[ignore = "slow"]
fn unexpired_session_is_present_at_returning_node() {
    let world = &mut lose_power_while_connected(2, expiring(30));
    world.run(OUTAGE);
    publish(world, 1, "open");
    world.boot(0);
    assert_eq!(resume(world, 0), (true, vec!["open".to_owned()]));
}

/// Ends the session on node 1 while node 0 is down, and checks that node 0 does not resurrect it.
fn assert_stays_ended(end: fn(&mut World)) {
    for is_network_late in [false, true] {
        let world = &mut lose_power_while_connected(2, persistent(ID));
        world.run(5 * SECOND);
        publish(world, 1, "stale");
        end(world);
        world.run(SECOND);
        if is_network_late {
            boot_before_network(world);
        } else {
            world.boot(0);
        }
        assert_eq!(resume(world, 0), (false, vec![]), "late network: {is_network_late}");
        for at in world.all() {
            assert_eq!(publish(world, at, "late"), Some(NO_SUBSCRIBERS), "node{at}, late network: {is_network_late}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn clean_start_ends_session_of_offline_node() {
    assert_stays_ended(|world| drop(world.connect(1, wire::connect(Version::V5, ID), &[])));
}

#[test]
#[ignore = "slow"]
fn disconnect_with_zero_expiry_ends_session_of_offline_node() {
    assert_stays_ended(|world| {
        let mut client = world.connect(1, persistent(ID), &[]);
        client.send(&wire::disconnect_with(0, Some(&[prop::session_expiry_interval(0)])));
        world.run(SECOND);
    });
}

/// Regression: a node that started before its network was up brought the deleted session back.
#[test]
#[ignore = "slow"]
fn operator_ends_session_of_offline_node() {
    assert_stays_ended(|world| {
        let console = world.process(1).broker.as_ref().unwrap().console();
        let mut deleted = world.spawn(1, |_| async move { console.disconnect(ID, true).await });
        world.until("the session is deleted", |_| deleted.try_recv().ok()).unwrap();
    });
}

#[test]
#[ignore = "slow"]
fn session_from_clean_start_inherits_nothing_from_returning_node() {
    let world = &mut lose_power_while_connected(2, persistent(ID));
    world.run(5 * SECOND);
    publish(world, 1, "stale");
    drop(world.connect(1, persistent(ID).clean(true), &[]));
    world.run(SECOND);
    world.boot(0);
    assert_eq!(resume(world, 0), (true, vec![]));
    assert_eq!(publish(world, 0, "late"), Some(NO_SUBSCRIBERS));
}

/// Keeps a client connected to node 0 through a partition, until node 1 considers its session expired.
fn stay_connected_through_partition(connect: Connect) -> (World, Connection) {
    let mut world = World::start(0, 2);
    let client = world.connect(0, connect, &[(TOPIC, 1)]);
    world.cut_off(0);
    world.run(2 * OUTAGE);
    publish(&mut world, 1, "open");
    (world, client)
}

#[test]
#[ignore = "slow"]
fn client_that_disconnects_as_partition_heals_loses_nothing() {
    for at in [0, 1] {
        let (mut world, client) = stay_connected_through_partition(brief());
        world.heal();
        drop(client);
        world.await_fully_connected();
        world.run(SECOND / 2);
        assert_eq!(resume(&mut world, at), (true, vec!["open".to_owned()]), "node{at}");
    }
}

/// To the other side, this looks exactly like a power failure at the start of the partition.
#[test]
#[ignore = "slow"]
fn client_loses_nothing_when_its_node_restarts_during_partition() {
    // The second delay is longer than the other side waits for updates after a partition.
    for (at, delay) in [(0, SECOND), (1, SECOND), (0, 10 * SECOND), (1, 10 * SECOND)] {
        let (mut world, _client) = stay_connected_through_partition(expiring(20));
        world.cut_power(0);
        world.heal();
        world.boot(0);
        world.await_fully_connected();
        world.run(delay);
        assert_eq!(resume(&mut world, at), (true, vec!["open".to_owned()]), "node{at}, after {delay} steps");
    }
}

/// A partition that has healed must not make the node distrust the other side after a later power failure.
#[test]
#[ignore = "slow"]
fn session_expires_during_power_failure_after_healed_partition() {
    let (mut world, mut client) = stay_connected_through_partition(brief());
    world.heal();
    world.await_fully_connected();
    assert_eq!(payloads(&mut world, &mut client), ["open"]);
    world.run(10 * SECOND);
    world.cut_power(0);
    world.run(OUTAGE);
    world.boot(0);
    assert_eq!(resume(&mut world, 0), (false, vec![]));
}

/// Regression (seed 620009): the session expired while the CONNECT was waiting for a slow node to respond.
#[test]
#[ignore = "slow"]
fn session_does_not_expire_while_connect_waits_for_slow_node() {
    let world = &mut World::start(0, 2);
    drop(world.connect(0, brief(), &[(TOPIC, 1)]));
    world.run(3 * SECOND);
    world.slow_down();
    let mut bulk = world.connect(1, wire::connect(Version::V5, ""), &[]);
    bulk.send(&wire::publish(Version::V5, "bulk", &vec![0; 100_000]).retain().build());
    world.run(SECOND);
    assert!(resume(world, 1).0);
}

/// Regression: a node measured the expiry from the last connection that it had seen itself.
#[test]
#[ignore = "slow"]
fn connection_missed_by_node_still_renews_session_expiry() {
    let world = &mut World::start(0, 2);
    world.connect(0, expiring(6), &[]).send(&wire::disconnect());
    world.run(SECOND / 10);
    // The SUBACK waits for a commit, which also stores the end of the first connection.
    drop(world.connect(0, persistent("other"), &[("other", 1)]));
    world.kill(0);
    let mut client = world.connect(1, expiring(6), &[]);
    world.run(6 * SECOND);
    client.send(&wire::disconnect());
    world.run(SECOND / 10);
    world.boot(0);
    assert!(resume(world, 0).0);
}
