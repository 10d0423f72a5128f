//! After a partition, clients converge on the correct state, however long the merge takes.

use std::{collections::BTreeSet, time::Duration};

use primer_harness::wire::{self, Connect, Packet, Version, Will};
use serde_json::json;

use crate::{
    load::persistent,
    schedule::Workload,
    sim::{Error, Fault, What},
    world::{Connection, Observers, SECOND, World},
};

/// Reason code for a publish with no matching subscribers.
const NO_SUBSCRIBERS: u8 = 0x10;

/// A seed whose nodes are spread across two zones.
const TWO_ZONES: u64 = 3;

const FULL: Fault = Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::NoSpace };

fn clean(id: &str) -> Connect {
    wire::connect(Version::V5, id)
}

/// Publishes at QoS 1 and returns the reason code.
fn publish(world: &mut World, at: usize, topic: &str, text: &str) -> Option<u8> {
    let mut publisher = world.connect(at, clean(""), &[]);
    publisher.send(&wire::publish(Version::V5, topic, text.as_bytes()).qos(1, 1).build());
    world.until("a PUBACK", |_| publisher.next()).reason()
}

fn retain(world: &mut World, at: usize, topic: &str, text: &str, qos: u8) {
    let mut publisher = world.connect(at, clean(""), &[]);
    let message = wire::publish(Version::V5, topic, text.as_bytes()).retain();
    publisher.send(&if qos == 0 { message } else { message.qos(qos, 1) }.build());
    world.run(SECOND / 5);
}

/// Receives and acknowledges messages until none arrives for five seconds. Returns their payloads.
fn payloads(world: &mut World, subscriber: &mut Connection) -> Vec<String> {
    let mut payloads = Vec::new();
    while let Some(Packet::Publish(message)) = world.within(5 * SECOND, |_| subscriber.next()) {
        if let Some(pid) = message.pid {
            subscriber.send(&wire::puback(pid));
        }
        payloads.push(message.text());
    }
    payloads
}

/// Heals a partition over a link that takes about seven seconds to transfer node 0's rows.
fn merge_slowly(world: &mut World) {
    retain(world, 0, "bulk", &"x".repeat(100_000), 1);
    world.heal();
    world.slow_down();
    world.run(45 * SECOND);
}

/// Regression: in another zone, a message arrived before its row, so each topic's first value was sent twice. If the
/// row was late, subscribers received the old value again after the new one.
#[test]
#[ignore = "slow"]
fn retained_message_does_not_overtake_its_row() {
    // One of the far zone's two nodes receives its rows through the other.
    for at in [1, 3] {
        let world = &mut World::start(TWO_ZONES, 4);
        let mut subscriber = world.connect(at, clean(""), &[("valve/+", 1)]);
        for valve in 0..10 {
            retain(world, 0, &format!("valve/{valve}"), "open", 1);
        }
        assert_eq!(payloads(world, &mut subscriber), ["open"; 10]);

        let mut operator = world.connect(0, clean(""), &[]);
        // A large picture delays the valve's row on the link between the zones.
        world.slow_down();
        retain(world, 0, "picture", &"x".repeat(50_000), 1);
        let closed = wire::publish(Version::V5, "valve/0", b"closed").retain();
        operator.send(&closed.qos(1, 1).build());
        world.run(10 * SECOND);
        assert_eq!(payloads(world, &mut subscriber), ["closed"]);
    }
}

/// Regression: the subscriber's node did not know about the command yet, and treated its deletion as a no-op.
#[test]
#[ignore = "slow"]
fn remote_zone_subscriber_can_clear_retained_command() {
    for (at, qos) in [(1, 0), (1, 1), (3, 0), (3, 1)] {
        let world = &mut World::start(TWO_ZONES, 4);
        let mut device = world.connect(at, persistent("device"), &[("command", qos)]);
        let mut operator = world.connect(0, clean(""), &[]);
        world.run(65 * SECOND); // in its first minute, a node records each deletion
        world.slow_down();
        retain(world, 0, "picture", &"x".repeat(50_000), 1);
        let command = wire::publish(Version::V5, "command", b"open").retain();
        operator.send(&if qos == 0 { command } else { command.qos(qos, 1) }.build());
        world.until("the command", |_| device.next());
        device.send(&wire::publish(Version::V5, "command", b"").retain().build());
        world.run(10 * SECOND);
        let mut next_device = world.connect(0, clean(""), &[("command", 1)]);
        assert_eq!(payloads(world, &mut next_device), [""; 0], "node{at}, QoS {qos}");
    }
}

/// Regression: the store held `closed`, but subscribers received the losing `open` last. At QoS 0 they never received
/// `closed`.
#[test]
#[ignore = "slow"]
fn all_subscriber_kinds_converge_on_retained_value() {
    for (winner, publisher_qos) in [("closed", 1), ("closed", 0), ("", 1)] {
        let world = &mut World::start(0, 2);
        let mut subscribers = Vec::new();
        for (at, qos) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            for (kind, connect) in [("clean", clean as fn(&str) -> Connect), ("persistent", persistent)] {
                let name = format!("{kind} at node{at} with QoS {qos}");
                subscribers.push((world.connect(at, connect(&name), &[("valve", qos)]), name));
            }
        }
        world.cut_off(0);
        world.run(4 * SECOND);
        retain(world, 0, "valve", "open", publisher_qos);
        retain(world, 1, "valve", winner, publisher_qos);
        merge_slowly(world);
        for (subscriber, name) in &mut subscribers {
            let got = payloads(world, subscriber);
            assert_eq!(got.last().unwrap(), winner, "{name} received {got:?} from publishers at QoS {publisher_qos}");
        }
    }
}

/// Regression: a full disk rejected a topic's first value during a partition. The message crossed after the heal and
/// remained the last value seen by subscribers on the other side.
#[test]
fn rejected_value_from_partition_is_followed_by_retained_value() {
    let world = &mut World::start(0, 2);
    let mut subscriber = world.connect(1, non_redirected_connect(), &[("valve", 1)]);
    fill_disk(world, 0);
    world.cut_off(0);
    world.run(4 * SECOND);
    retain(world, 0, "valve", "open", 1);
    retain(world, 1, "valve", "closed", 1);
    world.heal();
    world.run(10 * SECOND);
    assert_eq!(payloads(world, &mut subscriber), ["closed", "open", "closed"]);
}

/// Regression: a retained message's row arrived, but its node died before the message itself crossed the link.
#[test]
#[ignore = "slow"]
fn subscriber_converges_whenever_publisher_node_dies() {
    let mut last_values = BTreeSet::new();
    for steps in (0..SECOND).step_by(10) {
        let world = &mut World::start(0, 2);
        let mut subscriber = world.connect(1, clean(""), &[("valve", 1)]);
        retain(world, 0, "valve", "open", 1);
        world.slow_down();
        retain(world, 0, "valve", &"closed".repeat(900), 1);
        world.run(steps);
        world.cut_power(0);
        let last = payloads(world, &mut subscriber).pop();
        let mut reader = world.connect(1, clean(""), &[("valve", 1)]);
        assert!(last == payloads(world, &mut reader).pop(), "node killed after {steps} steps");
        last_values.insert(last.unwrap());
    }
    assert_eq!(last_values.len(), 2, "the node must die both before and after the row is replicated");
}

/// Regression: a deletion whose row arrived in time was mistaken for an operator's, even though its message was lost
/// with its node.
#[test]
fn subscriber_sees_deletion_after_origin_node_restarts() {
    let world = &mut World::start(0, 2);
    let mut subscriber = world.connect(1, clean(""), &[("valve", 1)]);
    retain(world, 0, "valve", "open", 1);
    let mut publisher = world.connect(0, clean(""), &[]);
    world.run(5 * SECOND);
    world.cut_off(0);
    publisher.send(&wire::publish(Version::V5, "valve", b"").retain().qos(1, 1).build());
    world.run(SECOND / 5);
    world.cut_power(0);
    world.heal();
    world.boot(0);
    assert_eq!(payloads(world, &mut subscriber), ["open", ""]);
}

/// Fills a node's disk and waits for the node to notice.
fn fill_disk(world: &mut World, at: usize) {
    world.run(SECOND);
    world.machines[at].disk.set_fault(Some(FULL));
    retain(world, at, "other", "x", 1);
    world.until("the store has failed", |world| (!world.process(at).is_store_healthy()).then_some(()));
}

/// Returns the CONNECT of a client that may stay on a node with a full disk, as all clients do when no other node is
/// ready.
fn non_redirected_connect() -> Connect {
    clean(primer_broker::access::COMMAND_LINE_PREFIX)
}

/// Regression: the store had rejected the value, so deleting it changed nothing there, and the subscriber was never
/// notified.
#[test]
fn subscriber_on_full_disk_sees_deletion_from_partition() {
    let world = &mut World::start(0, 2);
    let mut subscriber = world.connect(1, non_redirected_connect(), &[("valve", 1)]);
    fill_disk(world, 1);
    retain(world, 0, "valve", "open", 1);
    world.cut_off(0);
    world.run(4 * SECOND);
    retain(world, 0, "valve", "", 0);
    world.heal();
    world.run(10 * SECOND);
    assert_eq!(payloads(world, &mut subscriber), ["open", ""]);
}

/// Regression: a new topic got no row on a full disk, so nothing recorded that its subscriber had seen a value.
#[test]
fn topic_created_on_full_disk_is_retained_and_deleted() {
    let world = &mut World::start(0, 2);
    let mut subscriber = world.connect(1, non_redirected_connect(), &[("valve", 1)]);
    fill_disk(world, 1);
    world.cut_off(0);
    world.run(4 * SECOND);
    retain(world, 1, "valve", "open", 1);
    world.run(2 * SECOND);
    retain(world, 0, "valve", "", 0);
    world.heal();
    world.run(10 * SECOND);
    assert_eq!(payloads(world, &mut subscriber), ["open", ""]);
}

/// Regression: the node's time resumed from its power cut, so its later value lost to one set while it was down.
#[test]
#[ignore = "slow"]
fn later_value_wins_after_1970_boot_during_partition() {
    for is_clock_set_in_cut in [false, true] {
        let world = &mut World::start(0, 2);
        world.run(2 * SECOND);
        world.cut_power(1);
        world.run(20 * SECOND);
        retain(world, 0, "valve", "open", 1);
        retain(world, 0, "alarm", "on", 1);
        world.cut_off(0);
        world.machines[1].clock.set_to_1970();
        world.boot(1);
        world.run(5 * SECOND);
        retain(world, 1, "valve", "closed", 1);
        retain(world, 1, "alarm", "", 1);
        retain(world, 1, "lamp", "off", 1);
        world.run(2 * SECOND);
        retain(world, 0, "lamp", "on", 1);
        if is_clock_set_in_cut {
            world.machines[1].clock.set_ahead(0);
        }
        world.run(2 * SECOND);
        world.heal();
        world.run(5 * SECOND);
        for at in world.all() {
            let mut newcomer = world.connect(at, clean(""), &[("+", 1)]);
            let mut retained = payloads(world, &mut newcomer);
            retained.sort();
            assert_eq!(retained, ["closed", "on"], "node{at}, {is_clock_set_in_cut}");
        }
    }
}

/// Regression: a node's clock was set to local time, so it expired its sessions and their messages for the whole
/// cluster.
#[test]
fn node_booting_hours_ahead_expires_no_sessions() {
    const HOUR_MS: i64 = 3600 * 1000;
    let world = &mut World::start(0, 2);
    let connect = || clean("away").clean(false).session_expiry(3600);
    drop(world.connect(1, connect(), &[("valve", 1)]));
    world.run(2 * SECOND);
    let mut publisher = world.connect(0, clean(""), &[]);
    let command = wire::publish(Version::V5, "valve", b"open").qos(1, 1);
    publisher.send(&command.props(&[wire::prop::message_expiry_interval(600)]).build());
    assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
    for _ in 0..2 {
        world.run(2 * SECOND);
        world.cut_power(1);
        world.machines[1].clock.set_ahead(2 * HOUR_MS);
        world.boot(1);
        world.run(15 * SECOND);
    }
    let mut client = world.connect(0, connect(), &[]);
    assert_eq!(payloads(world, &mut client), ["open"]);
}

/// Regression: the node expired idle groups along with their messages, and removed other nodes' bans.
#[test]
#[ignore = "slow"]
fn node_booting_days_ahead_expires_no_groups_or_bans() {
    const DAY_S: u64 = 24 * 3600;
    let world = &mut World::start_with(0, 2, [Workload::Devices].into(), Observers::default());
    let definition = json!({"group_expiry": DAY_S});
    world.command(0, "queue", &json!({"command": "createQueue", "name": "jobs", "definition": definition}));
    drop(world.connect(1, clean(""), &[("$share/idle/$queue/jobs", 1)]));
    let mut publisher = world.connect(0, clean(""), &[]);
    world.run(SECOND);
    publisher.send(&wire::publish(Version::V5, "$queue/jobs", b"job").qos(1, 1).build());
    world.run(11 * 60 * SECOND); // until the stores have noted that the group is idle
    world.command(0, "device", &json!({"command": "ban", "who": "thief", "seconds": 3600}));
    world.run(10 * SECOND);
    world.cut_power(1);
    world.machines[1].clock.set_ahead(3 * DAY_S.cast_signed() * 1000);
    world.boot(1);
    world.run(15 * SECOND);
    world.command(1, "device", &json!({"command": "ban", "who": "other"}));
    world.run(2 * SECOND);
    let groups = world.with(0, |node| node.queue("jobs").unwrap().info().groups);
    assert!(groups.iter().any(|group| group.name == "idle"), "{groups:?}");
    let mut thief = world.dial(0, clean("thief")).unwrap();
    assert_ne!(world.until("a CONNACK", |_| thief.next()).reason(), Some(0));
}

/// Regression: the node timestamped the will with its own startup time, so the will overrode what the device had since
/// published elsewhere.
#[test]
#[ignore = "slow"]
fn will_from_before_power_cut_loses_to_later_value() {
    for has_battery in [true, false] {
        let world = &mut World::start(0, 2);
        let _device = world.connect(1, clean("pump").will(Will::new("state", b"offline").qos(1).retain()), &[]);
        retain(world, 1, "state", "online", 1);
        world.run(2 * SECOND);
        world.cut_power(1);
        world.run(10 * SECOND);
        retain(world, 0, "state", "sleeping", 1);
        world.cut_off(0);
        if !has_battery {
            world.machines[1].clock.set_to_1970();
        }
        world.boot(1);
        world.run(10 * SECOND);
        let mut local = world.connect(1, clean(""), &[("state", 1)]);
        assert_eq!(payloads(world, &mut local), ["offline"]);
        world.heal();
        assert_eq!(payloads(world, &mut local), ["sleeping"], "battery: {has_battery}");
    }
}

/// Regression: a node with no message for the topic acknowledged from memory, and the value came back after its
/// restart.
#[test]
fn unpersisted_deletion_is_not_acknowledged() {
    let world = &mut World::start(0, 2);
    fill_disk(world, 1);
    retain(world, 0, "valve", "open", 1);
    world.cut_off(0);
    world.run(4 * SECOND);
    let mut publisher = world.connect(1, clean(""), &[]);
    publisher.send(&wire::publish(Version::V5, "valve", b"").retain().qos(1, 1).build());
    let reason = world.until("a PUBACK", |_| publisher.next()).reason();
    assert!(reason >= Some(0x80), "{reason:?}");
}

#[test]
fn new_subscriber_gets_recent_retained_value_once() {
    let world = &mut World::start(0, 2);
    world.connect(1, persistent("archive"), &[("valve", 1)]).send(&wire::disconnect());
    retain(world, 0, "valve", "open", 1);
    let mut subscriber = world.connect(1, clean(""), &[("valve", 1)]);
    assert_eq!(payloads(world, &mut subscriber), ["open"]);
}

#[test]
#[ignore = "slow"]
fn session_offline_during_merge_converges_on_retained_value() {
    let world = &mut World::start(0, 2);
    world.connect(1, persistent("panel"), &[("valve", 1)]).send(&wire::disconnect());
    world.cut_off(0);
    world.run(4 * SECOND);
    retain(world, 0, "valve", "open", 1);
    retain(world, 1, "valve", "closed", 1);
    merge_slowly(world);
    world.kill(1);
    world.boot(1);
    let mut panel = world.connect(1, persistent("panel"), &[]);
    assert_eq!(payloads(world, &mut panel), ["closed", "open", "closed"]);
}

#[test]
#[ignore = "slow"]
fn conflict_free_merge_sends_no_duplicates() {
    let world = &mut World::start(0, 2);
    let subscribers =
        [clean("clean"), persistent("persistent")].map(|connect| world.connect(1, connect, &[("valve", 1)]));
    let _viewer = world.connect(1, clean(""), &[("picture", 1)]);
    world.cut_off(0);
    world.run(4 * SECOND);
    // The messages are stuck behind the picture long after their row has arrived.
    publish(world, 0, "picture", &"x".repeat(80_000));
    retain(world, 0, "valve", "open", 1);
    retain(world, 0, "valve", "closed", 1);
    publish(world, 0, "valve", "not retained");
    merge_slowly(world);
    for mut subscriber in subscribers {
        assert_eq!(payloads(world, &mut subscriber), ["open", "closed", "not retained"]);
    }
}

#[test]
fn stored_value_is_not_resent_after_newer_rejected_value() {
    let world = &mut World::start(0, 2);
    let subscribers = [0, 1].map(|at| world.connect(at, clean(""), &[("level", 1)]));
    world.machines[0].disk.set_fault(Some(FULL));
    for text in ["1", "2", "3"] {
        retain(world, 0, "level", text, 1);
    }
    for mut subscriber in subscribers {
        assert_eq!(payloads(world, &mut subscriber), ["1", "2", "3"]);
    }
}

/// Regression: a will was withdrawn only if it arrived within 2 s of the heal, on a node with a healthy disk.
#[test]
#[ignore = "slow"]
fn connected_device_is_online_after_slow_merge() {
    for fault in [None, Some(FULL)] {
        let world = &mut World::start(0, 2);
        let _device =
            world.connect(1, non_redirected_connect().will(Will::new("state", b"offline").qos(1).retain()), &[]);
        retain(world, 1, "state", "online", 1);
        let mut watcher = world.connect(0, clean(""), &[("state", 1)]);
        world.machines[1].disk.set_fault(fault);
        world.cut_off(0);
        world.run(6 * SECOND);
        merge_slowly(world);
        assert_eq!(payloads(world, &mut watcher), ["online", "offline", "online"], "{fault:?}");
        let mut newcomer = world.connect(0, clean(""), &[("state", 1)]);
        assert_eq!(payloads(world, &mut newcomer), ["online"], "{fault:?}");
    }
}

/// Regression: the full disk still held the will from the first partition, so the second one appeared to replace
/// nothing.
#[test]
#[ignore = "slow"]
fn device_on_full_disk_is_online_after_two_partitions() {
    let world = &mut World::start(0, 2);
    let mut device = world.connect(0, non_redirected_connect().will(Will::new("status", b"offline").retain()), &[]);
    device.send(&wire::publish(Version::V5, "status", b"online").retain().build());
    for is_first in [true, false] {
        world.run(SECOND);
        world.cut_off(0);
        world.run(5 * SECOND);
        world.heal();
        world.await_fully_connected();
        if is_first {
            // The store has accepted the will and rejects its withdrawal.
            fill_disk(world, 0);
        }
        world.run(10 * SECOND);
    }
    let mut reader = world.connect(1, clean(""), &[("status", 1)]);
    assert_eq!(payloads(world, &mut reader), ["online"]);
}

/// Regression: the far side expired the session after 5 s and dropped messages that it had acknowledged.
#[test]
#[ignore = "slow"]
fn short_session_survives_partition_with_client_on_far_side() {
    for first_node in [0, 1] {
        let world = &mut World::start(0, 2);
        let connect = clean("brief").clean(false).session_expiry(5);
        let mut client = world.connect(first_node, connect.clone(), &[("orders", 1)]);
        world.cut_off(0);
        if first_node == 0 {
            client = world.connect(1, connect, &[]);
        }
        let orders: Vec<String> = (0..15).map(|number| number.to_string()).collect();
        for order in &orders {
            publish(world, 0, "orders", order);
            world.run(SECOND);
        }
        merge_slowly(world);
        assert_eq!(payloads(world, &mut client), orders, "first connected to node{first_node}");
    }
}

/// Regression: the client's node reclaimed the session but not its subscriptions, which stayed deleted.
#[test]
fn connected_client_keeps_subscriptions_after_remote_expiry() {
    let world = &mut World::start(0, 2);
    // A share group member gets no grace period after it expires.
    let mut client = world.connect(1, clean("brief").session_expiry(1), &[("orders", 1), ("$share/g/jobs", 1)]);
    world.machines[1].process.as_mut().unwrap().fall_asleep();
    world.run(15 * SECOND);
    assert_eq!(publish(world, 0, "orders", "early"), Some(NO_SUBSCRIBERS));
    world.machines[1].process.as_mut().unwrap().wake_up();
    world.run(10 * SECOND);
    publish(world, 0, "orders", "late");
    assert_eq!(payloads(world, &mut client), ["late"]);
}

#[test]
fn expired_session_on_dead_node_is_eventually_removed() {
    let wait_an_hour = |world: &mut World| {
        world.spawn(0, |_| tokio::time::advance(Duration::from_secs(3600)));
    };
    let forget_node = |world: &mut World| {
        world.command(0, "cluster", &json!({"command": "forget", "node": "node1"}));
    };
    let reconnect_client = |world: &mut World| {
        let mut client = world.dial(0, persistent("brief")).unwrap();
        assert!(matches!(world.until("a CONNACK", |_| client.next()), Packet::Connack { session_present: false, .. }));
    };
    for event in [wait_an_hour, forget_node, reconnect_client] {
        let world = &mut World::start(0, 2);
        let _client = world.connect(1, clean("brief").session_expiry(1), &[("orders", 1)]);
        world.cut_power(1);
        world.run(10 * SECOND);
        event(world);
        world.run(5 * SECOND);
        assert_eq!(publish(world, 0, "orders", "late"), Some(NO_SUBSCRIBERS));
    }
}

/// Publishes 1 KB messages to node 0, each starting with its number, and waits for their acknowledgments.
fn publish_numbers(world: &mut World, numbers: std::ops::Range<u16>) {
    let mut publisher = world.connect(0, clean(""), &[]);
    for number in numbers.clone() {
        let text = format!("{number:<1000}");
        publisher.send(&wire::publish(Version::V5, "meter", text.as_bytes()).qos(1, 1 + number).build());
    }
    for _ in numbers {
        assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
    }
}

/// Returns two nodes whose merge was interrupted by a second partition, plus a subscriber on node 1 and its messages so
/// far. Node 1 has a prefix of messages 0 to 199, and messages 200 to 202, which were published after the first
/// partition.
fn interrupted_merge() -> (World, Connection, Vec<String>) {
    let mut world = World::start(0, 2);
    let mut subscriber = world.connect(1, persistent("historian"), &[("meter", 1)]);
    world.cut_off(0);
    world.run(4 * SECOND);
    (0..200).step_by(10).for_each(|first| publish_numbers(&mut world, first..first + 10));
    world.heal();
    world.slow_down();
    world.await_fully_connected();
    publish_numbers(&mut world, 200..203);
    world.run(SECOND);
    world.cut_off(0);
    let got = payloads(&mut world, &mut subscriber);
    assert!((1..200).contains(&got.len()), "the second partition must interrupt the merge; got {} messages", got.len());
    (world, subscriber, got)
}

fn message_numbers(payloads: &[String]) -> Vec<u16> {
    payloads.iter().map(|text| text.trim().parse().unwrap()).collect()
}

/// Regression: a second partition during the fetch produced the order 0-119, 500-509, 120-499.
#[test]
#[ignore = "slow"]
fn publish_order_survives_interrupted_merge() {
    for does_restart in [false, true] {
        let (mut world, mut subscriber, mut got) = interrupted_merge();
        let world = &mut world;
        publish(world, 1, "meter", "local");
        assert_eq!(payloads(world, &mut subscriber), ["local"], "this side of the partition must keep working");
        if does_restart {
            world.kill(0);
            world.boot(0);
        }
        world.heal();
        world.await_fully_connected();
        publish_numbers(world, 203..210);
        got.extend(payloads(world, &mut subscriber));
        assert_eq!(message_numbers(&got), Vec::from_iter(0..210), "restart: {does_restart}");
    }
}

/// Regression: the restarted node restored the held-back messages as part of its queue and sent them immediately.
#[test]
#[ignore = "slow"]
fn publish_order_survives_subscriber_node_restart_mid_merge() {
    let (mut world, _, mut got) = interrupted_merge();
    let world = &mut world;
    world.cut_power(1);
    world.boot(1);
    let mut subscriber = world.connect(1, persistent("historian"), &[]);
    got.extend(payloads(world, &mut subscriber));
    world.heal();
    world.await_fully_connected();
    got.extend(payloads(world, &mut subscriber));
    let mut seen = BTreeSet::new();
    let first_arrivals: Vec<u16> = message_numbers(&got).into_iter().filter(|number| seen.insert(*number)).collect();
    assert_eq!(first_arrivals, Vec::from_iter(0..203));
}

/// Regression: the leader had accepted later messages first, and could sort them only with two more copies elsewhere.
#[test]
#[ignore = "slow"]
fn client_offline_across_two_partitions_receives_in_order() {
    let world = &mut World::start(0, 2);
    drop(world.connect(1, persistent("historian"), &[("meter", 1)]));
    world.cut_off(0);
    world.run(4 * SECOND);
    (0..200).step_by(10).for_each(|first| publish_numbers(world, first..first + 10));
    world.heal();
    world.slow_down();
    world.await_fully_connected();
    publish_numbers(world, 200..203);
    world.cut_off(0);
    world.run(11 * 60 * SECOND);
    world.heal();
    world.run(20 * SECOND);
    let mut subscriber = world.connect(1, persistent("historian"), &[]);
    assert_eq!(message_numbers(&payloads(world, &mut subscriber)), Vec::from_iter(0..203));
}

#[test]
#[ignore = "slow"]
fn held_messages_stop_waiting_for_dead_node() {
    let (mut world, mut subscriber, _) = interrupted_merge();
    world.cut_power(0);
    world.run(600 * SECOND);
    assert_eq!(message_numbers(&payloads(&mut world, &mut subscriber)), [200, 201, 202]);
}

/// Regression: a node woke up, received one new message, and was cut off before the older ones were offered, so the new
/// message overtook them. After the heal, the node requested them before the other node considered it steady. The
/// response was dropped, and the client received nothing for 30 s.
#[test]
#[ignore = "slow"]
fn messages_arrive_promptly_in_order_after_freeze_and_cut() {
    for (awake, cut) in (1..=4).flat_map(|awake| [150, 157, 164].map(|cut| (awake, cut))) {
        let world = &mut World::start(0, 2);
        let mut display = world.connect(0, persistent("display"), &[("count", 1)]);
        let mut counter = world.connect(1, wire::connect(Version::V5, ""), &[]);
        let mut sent = 0;
        let mut count = |world: &mut World, steps: u64| {
            for _ in 0..steps {
                sent += 1;
                counter.send(&wire::publish(Version::V5, "count", sent.to_string().as_bytes()).qos(1, sent).build());
                world.step();
            }
        };
        world.run(4 * SECOND);
        world.machines[0].process.as_mut().unwrap().fall_asleep();
        count(world, 4 * SECOND + 20);
        world.machines[0].process.as_mut().unwrap().wake_up();
        count(world, awake);
        world.cut_off(0);
        world.run(cut);
        world.heal();
        let mut got: Vec<u16> = Vec::new();
        for _ in 0..10 * SECOND {
            world.step();
            while let Some(Packet::Publish(message)) = display.next() {
                display.send(&wire::puback(message.pid.unwrap()));
                got.push(message.text().parse().unwrap());
            }
        }
        assert!(got.iter().copied().eq(1..=sent), "awake for {awake} steps, partitioned for {cut}: {got:?}");
    }
}

/// Regression: a node without a battery-backed clock started during the partition, and timestamped the SUBSCRIBE
/// earlier than the UNSUBSCRIBE.
#[test]
fn subscribe_after_1970_boot_overrides_earlier_unsubscribe() {
    let world = &mut World::start(0, 2);
    let mut van = world.connect(0, persistent("van"), &[("orders", 1)]);
    world.run(5 * SECOND);
    world.cut_off(1);
    world.cut_power(1);
    world.run(30 * SECOND);
    van.send(&wire::unsubscribe(Version::V5, 9, &["orders"]));
    world.until("the UNSUBACK", |_| van.next());
    van.send(&wire::disconnect());

    world.machines[1].clock.set_to_1970();
    world.boot(1);
    world.run(5 * SECOND);
    let mut van = world.connect(1, persistent("van"), &[("orders", 1)]);
    world.heal();
    world.run(10 * SECOND);
    publish(world, 0, "orders", "go");
    assert_eq!(payloads(world, &mut van), ["go"]);
}

/// Regression: creating a bridge that still existed on this side wrote nothing, so the earlier deletion won.
#[test]
fn repeated_bridge_creation_wins_over_earlier_deletion() {
    let world = &mut World::start_with(0, 2, [Workload::Bridge].into(), Observers::default());
    let definition = json!({"address": "mqtt://remote", "out": [{"topic": "unused"}]});
    let create = json!({"command": "createBridge", "name": "spare", "definition": definition});
    let run = |world: &mut World, at, command: &serde_json::Value| {
        let response = world.command(at, "bridge", command);
        assert!(response.get("error").is_none(), "{response}");
        world.run(2 * SECOND);
    };
    run(world, 0, &create);
    world.cut_off(0);
    run(world, 1, &json!({"command": "deleteBridge", "name": "spare"}));
    run(world, 0, &create);
    world.heal();
    world.await_fully_connected();
    world.run(2 * SECOND);
    run(world, 1, &json!({"command": "getBridge", "name": "spare"}));
}

/// Regression: a node based all its timestamps on its boot time, so it lost every merge for the next hour.
#[test]
#[ignore = "slow"]
fn later_retained_message_wins_on_node_booted_hour_behind() {
    let world = &mut World::start(0, 2);
    // An empty disk has no record of the correct time.
    world.kill(1);
    world.machines[1].replace_hardware();
    world.machines[1].clock.set_ahead(-3600 * 1000);
    world.boot(1);
    world.run(10 * SECOND);
    world.machines[1].clock.set_ahead(0);
    world.cut_off(0);
    world.run(4 * SECOND);
    retain(world, 0, "valve", "open", 1);
    world.run(SECOND);
    retain(world, 1, "valve", "closed", 1);
    world.heal();
    world.run(10 * SECOND);
    for at in world.all() {
        let mut reader = world.connect(at, clean(""), &[("valve", 1)]);
        assert_eq!(payloads(world, &mut reader), ["closed"], "node{at}");
    }
}

/// Regression: the other nodes ignored an identical message and kept the first one's expiry time.
#[test]
#[ignore = "slow"]
fn identical_retained_message_renews_expiry_on_all_nodes() {
    let world = &mut World::start(0, 2);
    let mut publisher = world.connect(0, clean(""), &[]);
    let message = wire::publish(Version::V5, "lamp", b"on").retain().props(&[wire::prop::message_expiry_interval(10)]);
    for pid in 1..=2 {
        publisher.send(&message.clone().qos(1, pid).build());
        world.run(7 * SECOND);
    }
    for mut reader in [0, 1].map(|at| world.connect(at, clean(""), &[("lamp", 1)])) {
        assert_eq!(payloads(world, &mut reader), ["on"]);
    }
}
