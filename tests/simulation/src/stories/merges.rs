//! After a cut, clients end up with the truth, however long the merge takes.

use std::{collections::BTreeSet, time::Duration};

use primer_harness::wire::{self, Connect, Packet, Version, Will};
use serde_json::json;

use crate::{
    load::persistent,
    schedule::Workload,
    sim::{Error, Fault, What},
    world::{Connection, Observers, SECOND, World},
};

/// Reason code of a publish without subscribers.
const NO_SUBSCRIBERS: u8 = 0x10;

/// Seed whose nodes are dealt over two zones.
const TWO_ZONES: u64 = 3;

const FULL: Fault = Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::NoSpace };

fn clean(id: &str) -> Connect {
    wire::connect(Version::V5, id)
}

/// Publishes at QoS 1, and returns the reason code.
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

/// Takes and acknowledges messages until none has come for five seconds. Returns their payloads.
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

/// Ends a cut with a link that needs about seven seconds for the rows of node 0.
fn merge_slowly(world: &mut World) {
    retain(world, 0, "bulk", &"x".repeat(100_000), 1);
    world.heal();
    world.slow_down();
    world.run(45 * SECOND);
}

/// Regression: in another zone, a message came before its row. The first value of each topic was then sent twice. If
/// the row was late, subscribers got the old value again after the new one.
#[test]
#[ignore = "slow"]
fn a_retained_message_does_not_overtake_its_row() {
    // One of the two nodes of the far zone gets its rows through the other.
    for at in [1, 3] {
        let world = &mut World::start(TWO_ZONES, 4);
        let mut subscriber = world.connect(at, clean(""), &[("valve/+", 1)]);
        for valve in 0..10 {
            retain(world, 0, &format!("valve/{valve}"), "open", 1);
        }
        assert_eq!(payloads(world, &mut subscriber), ["open"; 10]);

        let mut operator = world.connect(0, clean(""), &[]);
        // A picture keeps the row of the valve waiting on the link between the zones.
        world.slow_down();
        retain(world, 0, "picture", &"x".repeat(50_000), 1);
        let closed = wire::publish(Version::V5, "valve/0", b"closed").retain();
        operator.send(&closed.qos(1, 1).build());
        world.run(10 * SECOND);
        assert_eq!(payloads(world, &mut subscriber), ["closed"]);
    }
}

/// Regression: the subscriber's node did not know the command yet, and took its deletion for a needless one.
#[test]
#[ignore = "slow"]
fn a_subscriber_in_another_zone_clears_the_retained_command_that_it_gets() {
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

/// Regression: the store said `closed`, and subscribers got the losing `open` last. At QoS 0 they never got `closed`.
#[test]
#[ignore = "slow"]
fn each_kind_of_subscriber_ends_with_the_retained_value() {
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
            assert_eq!(got.last().unwrap(), winner, "{name} has {got:?} from publishers at QoS {publisher_qos}");
        }
    }
}

/// Regression: a full disk refused the first value of a topic in a cut. The message crossed after the cut, and stayed
/// the last one of the subscribers at the other side.
#[test]
fn a_refused_value_from_a_cut_is_followed_by_the_retained_one() {
    let world = &mut World::start(0, 2);
    let mut subscriber = world.connect(1, never_sent_away(), &[("valve", 1)]);
    fill_disk(world, 0);
    world.cut_off(0);
    world.run(4 * SECOND);
    retain(world, 0, "valve", "open", 1);
    retain(world, 1, "valve", "closed", 1);
    world.heal();
    world.run(10 * SECOND);
    assert_eq!(payloads(world, &mut subscriber), ["closed", "open", "closed"]);
}

/// Regression: the row of a retained message arrived, and its node died before the message itself had crossed the link.
#[test]
#[ignore = "slow"]
fn a_subscriber_ends_with_the_retained_value_whenever_the_publishers_node_dies() {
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
        assert!(last == payloads(world, &mut reader).pop(), "the node has died after {steps} steps");
        last_values.insert(last.unwrap());
    }
    assert_eq!(last_values.len(), 2, "the node dies before and after the row");
}

/// Regression: a deletion whose row came in time passed for an operator's, although its message had died with its node.
#[test]
fn a_subscriber_hears_of_a_deletion_whose_node_has_restarted_before_the_message_left() {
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

/// Lets the disk of a node fill up, and lets the node notice.
fn fill_disk(world: &mut World, at: usize) {
    world.run(SECOND);
    world.machines[at].disk.set_fault(Some(FULL));
    retain(world, at, "other", "x", 1);
    world.until("the store has failed", |world| (!world.process(at).is_store_well()).then_some(()));
}

/// Returns the CONNECT of a client that stays at a node with a full disk, as all do if no other node is ready.
fn never_sent_away() -> Connect {
    clean(primer_broker::access::COMMAND_LINE_PREFIX)
}

/// Regression: the store had refused the value, so its deletion changed nothing there, and nobody told the subscriber.
#[test]
fn a_subscriber_at_a_full_disk_hears_of_a_deletion_from_a_cut() {
    let world = &mut World::start(0, 2);
    let mut subscriber = world.connect(1, never_sent_away(), &[("valve", 1)]);
    fill_disk(world, 1);
    retain(world, 0, "valve", "open", 1);
    world.cut_off(0);
    world.run(4 * SECOND);
    retain(world, 0, "valve", "", 0);
    world.heal();
    world.run(10 * SECOND);
    assert_eq!(payloads(world, &mut subscriber), ["open", ""]);
}

/// Regression: a new topic got no row at a full disk, so nothing told that its subscriber had a value.
#[test]
fn a_topic_that_begins_at_a_full_disk_is_retained_and_deleted_like_any_other() {
    let world = &mut World::start(0, 2);
    let mut subscriber = world.connect(1, never_sent_away(), &[("valve", 1)]);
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

/// Regression: the box went on from the time of its power cut, so its later value lost against one from its absence.
#[test]
#[ignore = "slow"]
fn a_box_without_a_battery_clock_that_starts_in_a_cut_wins_with_the_later_value() {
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

/// Regression: the clock of a box had local time. It ended its sessions and their messages for the whole cluster.
#[test]
fn a_box_that_boots_hours_ahead_ends_no_session() {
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

/// Regression: the box ended idle groups with their messages, and removed the bans of the others.
#[test]
#[ignore = "slow"]
fn a_box_that_boots_days_ahead_ends_no_group_and_no_ban() {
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

/// Regression: the box dated the will by its start, and the will beat what the device had said elsewhere since.
#[test]
#[ignore = "slow"]
fn the_will_from_before_a_power_cut_loses_against_a_later_value() {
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
        assert_eq!(payloads(world, &mut local), ["sleeping"], "with a battery: {has_battery}");
    }
}

/// Regression: a node without a message for the topic acknowledged from memory, and its restart brought the value back.
#[test]
fn a_deletion_that_the_disk_has_not_taken_is_not_acknowledged() {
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
fn a_new_subscriber_gets_a_fresh_retained_value_once() {
    let world = &mut World::start(0, 2);
    world.connect(1, persistent("archive"), &[("valve", 1)]).send(&wire::disconnect());
    retain(world, 0, "valve", "open", 1);
    let mut subscriber = world.connect(1, clean(""), &[("valve", 1)]);
    assert_eq!(payloads(world, &mut subscriber), ["open"]);
}

#[test]
#[ignore = "slow"]
fn a_session_that_was_away_during_the_merge_ends_with_the_retained_value() {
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
fn a_merge_without_a_conflict_repeats_nothing() {
    let world = &mut World::start(0, 2);
    let subscribers = [clean("clean"), persistent("persistent")].map(|one| world.connect(1, one, &[("valve", 1)]));
    let _viewer = world.connect(1, clean(""), &[("picture", 1)]);
    world.cut_off(0);
    world.run(4 * SECOND);
    // The messages wait behind the picture, long after their row has arrived.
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
fn the_stored_value_does_not_follow_a_newer_one_that_a_full_disk_has_refused() {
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

/// Regression: a will was withdrawn only if it arrived within 2 s of the reunion, at a node with a sound disk.
#[test]
#[ignore = "slow"]
fn a_connected_device_is_online_after_a_slow_merge() {
    for fault in [None, Some(FULL)] {
        let world = &mut World::start(0, 2);
        let _device = world.connect(1, never_sent_away().will(Will::new("state", b"offline").qos(1).retain()), &[]);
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

/// Regression: the full disk still had the will of the first cut, so that the second one seemed to replace nothing.
#[test]
#[ignore = "slow"]
fn a_connected_device_at_a_full_disk_is_online_after_two_cuts() {
    let world = &mut World::start(0, 2);
    let mut device = world.connect(0, never_sent_away().will(Will::new("status", b"offline").retain()), &[]);
    device.send(&wire::publish(Version::V5, "status", b"online").retain().build());
    for is_first in [true, false] {
        world.run(SECOND);
        world.cut_off(0);
        world.run(5 * SECOND);
        world.heal();
        world.await_whole();
        if is_first {
            // The store has taken the will, and refuses its withdrawal.
            fill_disk(world, 0);
        }
        world.run(10 * SECOND);
    }
    let mut reader = world.connect(1, clean(""), &[("status", 1)]);
    assert_eq!(payloads(world, &mut reader), ["online"]);
}

/// Regression: the far side ended the session after its 5 s, and dropped the messages that it had acknowledged.
#[test]
#[ignore = "slow"]
fn a_short_session_outlives_a_cut_while_its_client_is_on_the_other_side() {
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
        assert_eq!(payloads(world, &mut client), orders, "first at node{first_node}");
    }
}

/// Regression: the client's node took the session back, but not its subscriptions, which stayed deleted.
#[test]
fn a_connected_client_keeps_its_subscriptions_if_another_node_has_ended_its_session() {
    let world = &mut World::start(0, 2);
    // The member of a share group gets no grace after its expiry.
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
fn the_expired_session_of_a_dead_node_ends_all_the_same() {
    let an_hour_passes = |world: &mut World| {
        world.spawn(0, |_| tokio::time::advance(Duration::from_secs(3600)));
    };
    let the_node_is_forgotten = |world: &mut World| {
        world.command(0, "cluster", &json!({"command": "forget", "node": "node1"}));
    };
    let the_client_returns = |world: &mut World| {
        let mut client = world.dial(0, persistent("brief")).unwrap();
        assert!(matches!(world.until("a CONNACK", |_| client.next()), Packet::Connack { session_present: false, .. }));
    };
    for event in [an_hour_passes, the_node_is_forgotten, the_client_returns] {
        let world = &mut World::start(0, 2);
        let _client = world.connect(1, clean("brief").session_expiry(1), &[("orders", 1)]);
        world.cut_power(1);
        world.run(10 * SECOND);
        event(world);
        world.run(5 * SECOND);
        assert_eq!(publish(world, 0, "orders", "late"), Some(NO_SUBSCRIBERS));
    }
}

/// Publishes messages of 1 KB at node 0 that begin with their numbers, and waits for their acknowledgements.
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

/// Returns two nodes whose merge a second cut has interrupted, and a subscriber at node 1 with the messages so far.
/// Node 1 has the first of the messages 0 to 199, and the messages 200 to 202 that were published after the first cut.
fn interrupted_merge() -> (World, Connection, Vec<String>) {
    let mut world = World::start(0, 2);
    let mut subscriber = world.connect(1, persistent("historian"), &[("meter", 1)]);
    world.cut_off(0);
    world.run(4 * SECOND);
    (0..200).step_by(10).for_each(|first| publish_numbers(&mut world, first..first + 10));
    world.heal();
    world.slow_down();
    world.await_whole();
    publish_numbers(&mut world, 200..203);
    world.run(SECOND);
    world.cut_off(0);
    let got = payloads(&mut world, &mut subscriber);
    assert!((1..200).contains(&got.len()), "the second cut comes within the merge, after {} messages", got.len());
    (world, subscriber, got)
}

fn numbers_of(payloads: &[String]) -> Vec<u16> {
    payloads.iter().map(|text| text.trim().parse().unwrap()).collect()
}

/// Regression: a second cut during the fetch gave the order 0-119, 500-509, 120-499.
#[test]
#[ignore = "slow"]
fn a_publisher_stays_in_order_over_an_interrupted_merge() {
    for does_restart in [false, true] {
        let (mut world, mut subscriber, mut got) = interrupted_merge();
        let world = &mut world;
        publish(world, 1, "meter", "local");
        assert_eq!(payloads(world, &mut subscriber), ["local"], "this side of the cut goes on");
        if does_restart {
            world.kill(0);
            world.boot(0);
        }
        world.heal();
        world.await_whole();
        publish_numbers(world, 203..210);
        got.extend(payloads(world, &mut subscriber));
        assert_eq!(numbers_of(&got), Vec::from_iter(0..210), "with a restart: {does_restart}");
    }
}

/// Regression: the restarted node restored the waiting messages as part of its queue, and sent them at once.
#[test]
#[ignore = "slow"]
fn a_publisher_stays_in_order_when_the_subscribers_node_restarts_during_a_merge() {
    let (mut world, _, mut got) = interrupted_merge();
    let world = &mut world;
    world.cut_power(1);
    world.boot(1);
    let mut subscriber = world.connect(1, persistent("historian"), &[]);
    got.extend(payloads(world, &mut subscriber));
    world.heal();
    world.await_whole();
    got.extend(payloads(world, &mut subscriber));
    let mut seen = BTreeSet::new();
    let first_arrivals: Vec<u16> = numbers_of(&got).into_iter().filter(|number| seen.insert(*number)).collect();
    assert_eq!(first_arrivals, Vec::from_iter(0..203));
}

/// Regression: the leader had taken later messages first, and could sort them only with two more copies elsewhere.
#[test]
#[ignore = "slow"]
fn a_client_that_was_away_during_two_cuts_gets_its_messages_in_order() {
    let world = &mut World::start(0, 2);
    drop(world.connect(1, persistent("historian"), &[("meter", 1)]));
    world.cut_off(0);
    world.run(4 * SECOND);
    (0..200).step_by(10).for_each(|first| publish_numbers(world, first..first + 10));
    world.heal();
    world.slow_down();
    world.await_whole();
    publish_numbers(world, 200..203);
    world.cut_off(0);
    world.run(11 * 60 * SECOND);
    world.heal();
    world.run(20 * SECOND);
    let mut subscriber = world.connect(1, persistent("historian"), &[]);
    assert_eq!(numbers_of(&payloads(world, &mut subscriber)), Vec::from_iter(0..203));
}

#[test]
#[ignore = "slow"]
fn messages_do_not_wait_for_ever_for_those_of_a_dead_node() {
    let (mut world, mut subscriber, _) = interrupted_merge();
    world.cut_power(0);
    world.run(600 * SECOND);
    assert_eq!(numbers_of(&payloads(&mut world, &mut subscriber)), [200, 201, 202]);
}

/// Regression: a node woke up, got one new message, and was cut off before the offer of the older ones. The new message
/// overtook them. After the cut the node asked for them, before the other node counted it as steady. The answer was
/// dropped, and the client got nothing for 30 s.
#[test]
#[ignore = "slow"]
fn after_a_sleep_and_a_cut_messages_arrive_promptly_and_in_order() {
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
        assert!(got.iter().copied().eq(1..=sent), "awake for {awake} steps, cut for {cut}: {got:?}");
    }
}

/// Regression: a box without a battery clock started during the cut, and dated the SUBSCRIBE before the UNSUBSCRIBE.
#[test]
fn a_subscription_at_a_box_that_has_started_in_1970_replaces_an_earlier_unsubscription() {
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
    world.await_whole();
    world.run(2 * SECOND);
    run(world, 1, &json!({"command": "getBridge", "name": "spare"}));
}
