//! Routine restarts, stalls, moves and repairs, as seen at every site.

use std::{collections::BTreeMap, ops::Range};

use primer_broker::admin::console::{Actor, ConsoleMessage};
use primer_harness::wire::{self, Packet, Version};
use primer_mqtt::codec::{packet::QoS, properties::PropertiesBuf};
use serde_json::json;

use crate::{
    load::{numbers::parse_message_number, persistent},
    schedule::{ROUTINE_FROM, Workload},
    sim::{Error, Fault, What},
    survey::read_log,
    world::{Connection, Observers, SECOND, World, software::NUMBERED},
};

/// Payload size.
const BYTES: usize = 1000;

fn start(seed: u64, nodes: usize, workloads: &[Workload]) -> World {
    let mut world = World::start_with(seed, nodes, workloads.iter().copied().collect(), Observers::default());
    world.run(5 * SECOND);
    world
}

fn connect(world: &mut World, at: usize) -> Connection {
    world.connect(at, wire::connect(Version::V5, ""), &[])
}

/// Publishes numbers and waits until all are acknowledged.
#[track_caller]
fn publish(world: &mut World, publisher: &mut Connection, numbers: Range<u16>) {
    for window in Vec::from_iter(numbers).chunks(20) {
        for number in window {
            let payload = format!("{number:<BYTES$}");
            publisher.send(&wire::publish(Version::V5, "n/1", payload.as_bytes()).qos(1, number + 1).build());
        }
        for _ in window {
            assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
        }
    }
}

#[track_caller]
fn publish_at(world: &mut World, at: usize, numbers: Range<u16>) {
    let mut publisher = connect(world, at);
    publish(world, &mut publisher, numbers);
}

#[track_caller]
fn receive(world: &mut World, mut subscriber: Connection, count: usize) -> Vec<u16> {
    let mut next = || {
        let message = world.until("a message", |_| match subscriber.next()? {
            Packet::Publish(message) => Some(message),
            _ => None,
        });
        subscriber.send(&wire::puback(message.pid.unwrap()));
        parse_message_number(&message.payload)
    };
    (0..count).map(|_| next()).collect()
}

fn records(world: &mut World, at: usize) -> Vec<u16> {
    let mut read = world.spawn(at, read_log);
    let (records, error) = world.until("the log is read", |_| read.try_recv().ok());
    assert_eq!(error, None);
    records.into_iter().map(|(_, number)| number).collect()
}

/// Returns the bytes that the nodes send each other during an action.
fn measure_traffic(world: &mut World, action: impl FnOnce(&mut World)) -> BTreeMap<(usize, usize), usize> {
    world.network.lock().traffic.clear();
    action(world);
    world.network.lock().traffic.clone()
}

/// Returns three nodes with a 2 MB backlog in each of two queues, a log and a session.
fn with_backlog(seed: u64) -> World {
    let mut world = start(seed, 3, &[Workload::Queues, Workload::Log]);
    drop(world.connect(0, persistent("van"), &[(NUMBERED, 1)]));
    publish_at(&mut world, 0, 0..1000);
    publish_at(&mut world, 1, 1000..2000);
    world.run(2 * SECOND);
    world
}

fn expect_backlog(world: &mut World, at: usize, count: u16) {
    let all = Vec::from_iter(0..count);
    let van = world.connect(at, persistent("van"), &[]);
    assert_eq!(receive(world, van, all.len()), all);
    let mut worker = connect(world, at);
    worker.send(&wire::subscribe(Version::V5, 1, &[("$queue/jobs", 1)]));
    let mut jobs = receive(world, worker, all.len());
    jobs.sort_unstable(); // a queue keeps the order of each node
    assert_eq!(jobs, all);
    assert_eq!(records(world, at), all);
}

#[test]
#[ignore = "slow"]
fn short_outage_does_not_recopy_old_data() {
    let stall = |world: &mut World, at: usize| world.machines[at].process.as_mut().unwrap().fall_asleep();
    let stop = |world: &mut World, at| {
        let stopping = world.terminate(at).unwrap();
        world.until("the broker has stopped", |_| stopping.is_finished().then_some(()));
        world.kill(at);
    };
    let outages: [fn(&mut World, usize); 3] = [stall, stop, World::cut_power];
    for seed in [0, ROUTINE_FROM] {
        let world = &mut with_backlog(seed);
        let mut count = 2000;
        for (kind, start_outage) in outages.into_iter().enumerate() {
            for at in world.all() {
                let traffic = measure_traffic(world, |world| {
                    start_outage(world, at);
                    publish_at(world, (at + 1) % 3, count..count + 10);
                    world.run(5 * SECOND);
                    world.boot(at);
                    world.machines[at].process.as_mut().unwrap().wake_up();
                    world.run(10 * SECOND);
                });
                count += 10;
                let bytes: usize = traffic.values().sum();
                assert!(bytes < 800_000, "outage kind {kind} on node{at}: {traffic:?}");
            }
        }
        expect_backlog(world, 2, count);
    }
}

#[test]
#[ignore = "slow"]
fn old_data_is_re_replicated_after_grace_period() {
    for first in 0..3 {
        let world = &mut with_backlog(0);
        let [second, last] = [(first + 1) % 3, (first + 2) % 3];
        world.cut_power(first);
        publish_at(world, last, 2000..2010);
        let is_rebalancing = |world: &World| {
            world.with(last, |node| node.cluster().unwrap().peers().iter().any(|peer| peer.member.is_rebalancing))
        };
        world.run(30 * SECOND);
        assert!(is_rebalancing(world));
        world.run(45 * SECOND);
        assert!(!is_rebalancing(world));
        world.cut_power(second);
        world.run(5 * SECOND);
        expect_backlog(world, last, 2010);
    }
}

#[test]
#[ignore = "slow"]
fn each_zone_has_all_data_after_zone_partition_heals() {
    for lost_zone in 0..2 {
        let world = &mut start(ROUTINE_FROM, 6, &[Workload::Queues, Workload::Log]);
        drop(world.connect(0, persistent("van"), &[(NUMBERED, 1)]));
        let pairs = world.all().flat_map(|from| world.all().map(move |to| (from, to)));
        world.network.lock().links.cut.extend(pairs.filter(|(from, to)| from % 2 != to % 2));
        publish_at(world, 0, 0..20);
        world.run(5 * SECOND);
        world.heal();
        world.run(15 * SECOND);
        publish_at(world, 0, 20..40);
        for at in world.all().filter(|at| at % 2 == lost_zone) {
            world.cut_power(at);
        }
        world.run(6 * SECOND);
        expect_backlog(world, 1 - lost_zone, 40);
    }
}

/// The publisher moves before its node's failure is detected, just after it, and after the failover.
#[test]
#[ignore = "slow"]
fn offline_sessions_keep_publish_order_across_node_failure() {
    let mut disordered = Vec::new();
    for (seed, pause) in (0..12).zip([0, 7 * SECOND / 10, 4 * SECOND].into_iter().cycle()) {
        let world = &mut start(seed, 3 + seed as usize % 2, &[]);
        let ids: Vec<String> = (0..18).map(|number| format!("van{number}")).collect();
        for (id, at) in ids.iter().zip(world.all().cycle()) {
            drop(world.connect(at, persistent(id), &[(NUMBERED, 1)]));
        }
        publish_at(world, 0, 0..20);
        let mut publisher = connect(world, 1);
        world.kill(0);
        world.run(pause);
        for number in 20..40 {
            publish(world, &mut publisher, number..number + 1);
        }
        world.run(5 * SECOND);
        for (id, at) in ids.iter().zip([1, 2].into_iter().cycle()) {
            let van = world.connect(at, persistent(id), &[]);
            if !receive(world, van, 40).is_sorted() {
                disordered.push((seed, id.clone()));
            }
        }
    }
    assert!(disordered.is_empty(), "{} of 216 out of order: {disordered:?}", disordered.len());
}

#[test]
fn withdrawn_will_clears_previously_empty_retained_topic() {
    let world = &mut start(0, 2, &[]);
    let will = wire::Will::new("status/pump", b"offline").qos(1).retain();
    let _pump = world.connect(0, wire::connect(Version::V5, "pump").will(will), &[]);
    let has_will = |world: &World, at| {
        world.with(at, |node| matches!(node.cluster().unwrap().retained().get("status/pump"), Some((Some(_), _))))
    };
    world.cut_off(0);
    world.run(5 * SECOND);
    assert!(has_will(world, 1));
    world.heal();
    world.run(8 * SECOND);
    assert_eq!([has_will(world, 0), has_will(world, 1)], [false; 2]);
}

#[test]
#[ignore = "slow"]
fn crashes_do_not_delay_session_expiry() {
    for (seed, nodes) in (0..12).zip((1..=3).cycle()) {
        let world = &mut start(seed, nodes, &[]);
        let _brief = world.connect(0, wire::connect(Version::V5, "brief").session_expiry(30), &[]);
        let _persistent = world.connect(0, wire::connect(Version::V5, "lasting").session_expiry(70), &[]);
        for at in world.all().cycle().take(6) {
            world.cut_power(at);
            world.run(if seed % 2 == 0 { 5 * SECOND } else { SECOND });
            world.boot(at);
            world.run(if seed % 2 == 0 { 4 * SECOND } else { 8 * SECOND });
        }
        for (id, is_alive) in [("brief", false), ("lasting", true)] {
            let mut client = world.dial(nodes - 1, persistent(id)).unwrap();
            let answer = world.until("a CONNACK", |_| client.next());
            assert!(matches!(answer, Packet::Connack { session_present, .. } if session_present == is_alive), "{id}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn log_continues_when_two_empty_nodes_start_first() {
    for seed in [1, 3, 5] {
        let world = &mut start(seed, 3, &[Workload::Log]);
        publish_at(world, 0, 0..20);
        world.all().for_each(|at| world.cut_power(at));
        for at in [0, 1] {
            world.machines[at].replace_hardware();
            world.boot(at);
        }
        world.run(10 * SECOND);
        publish_at(world, 0, 20..30);
        world.boot(2);
        world.run(20 * SECOND);
        publish_at(world, 0, 30..40);
        for at in world.all() {
            assert_eq!(records(world, at), Vec::from_iter(0..40));
        }
    }
}

/// Regression: the two nodes' clocks decided the winner between connections that were a millisecond apart.
#[test]
fn connect_waits_for_peer_reports_of_earlier_connections() {
    let world = &mut start(0, 2, &[]);
    let mut earlier = world.connect(0, wire::connect(Version::V5, "twin"), &[]);
    world.network.lock().links.cut.insert((0, 1));
    let mut later = world.dial(1, wire::connect(Version::V5, "twin")).unwrap();
    let mut nameless = world.dial(1, wire::connect(Version::V5, "")).unwrap();
    assert!(world.within(SECOND / 5, |_| later.next()).is_none());
    assert!(nameless.next().is_some(), "a newly assigned client ID must not wait for other nodes");
    world.heal();
    assert_eq!(world.until("a CONNACK", |_| later.next()).reason(), Some(0));
    assert_eq!(world.until("a DISCONNECT", |_| earlier.next()).reason(), Some(0x8E));
}

#[test]
fn hung_disk_redirects_clients_while_another_node_is_ready() {
    let world = &mut start(0, 2, &[Workload::Queues]);
    let answer_to_connect = |world: &mut World| {
        let mut device = world.dial(0, wire::connect(Version::V5, "")).unwrap();
        world.until("a CONNACK", |_| device.next()).reason()
    };
    let mut listener = connect(world, 0);
    let mut sensor = connect(world, 0);
    world.machines[0].set_disk_hangs(true);
    sensor.send(&wire::publish(Version::V5, "n/1", b"1").qos(1, 1).build());
    assert_eq!(world.until("a DISCONNECT", |_| listener.next()).reason(), Some(0x9C));
    // Regression: closing the sensor's connection waited for the disk, until a floating address had moved and the
    // sensor was unreachable.
    assert_eq!(world.within(SECOND / 5, |_| sensor.next()?.reason()), Some(0x9C));
    assert_eq!(answer_to_connect(world), Some(0x88));
    world.cut_power(1);
    world.run(2 * SECOND);
    assert_eq!(answer_to_connect(world), Some(0));
}

/// Without the other nodes, the broker runs for three seconds before it concludes that nobody has readmitted it.
#[test]
fn departed_node_rejects_rest_publish() {
    let world = &mut start(0, 2, &[]);
    world.command(0, "cluster", &json!({"command": "leave"}));
    world.all().for_each(|at| world.kill(at));
    world.boot(0);
    let console = world.process(0).broker.as_ref().unwrap().console();
    let actor = Actor { name: "admin".into(), peer: ([127, 0, 0, 1], 0).into() };
    let message = ConsoleMessage {
        topic: "$queue/jobs".to_owned(),
        payload: b"1".to_vec(),
        qos: QoS::AtLeastOnce,
        retain: false,
        expiry_s: None,
        properties: PropertiesBuf::default(),
    };
    let credential = primer_broker::access::Credential::default();
    let mut answer = world.spawn(0, |_| console.publish(&actor, &credential, &message).unwrap());
    assert!(world.until("an answer", |_| answer.try_recv().ok()).is_err());
}

#[test]
fn full_node_still_serves_local_queue_consumers() {
    let world = &mut start(0, 2, &[Workload::Queues]);
    world.command(0, "queue", &json!({"command": "createQueue", "name": "video", "definition": {"local": true}}));
    let mut camera = connect(world, 0);
    camera.send(&wire::publish(Version::V5, "$queue/video", b"1").qos(1, 1).build());
    assert_eq!(world.until("a PUBACK", |_| camera.next()).reason(), Some(0));
    let full = Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::NoSpace };
    world.machines[0].disk.set_fault(Some(full));
    camera.send(&wire::publish(Version::V5, "$queue/video", b"2").qos(1, 2).build());
    world.run(5 * SECOND);
    assert!(!world.process(0).is_store_healthy());
    let mut worker = connect(world, 0);
    worker.send(&wire::subscribe(Version::V5, 1, &[("$queue/video", 1)]));
    assert_eq!(receive(world, worker, 1), [1]);
}

#[test]
#[ignore = "slow"]
fn idle_wan_zones_use_little_traffic_and_detect_dead_node() {
    let [of_two, of_six] = [2, 6].map(|nodes| {
        let world = &mut start(ROUTINE_FROM, nodes, &[Workload::Wan, Workload::Queues, Workload::Log]);
        world.run(10 * SECOND);
        let traffic = measure_traffic(world, |world| world.run(300 * SECOND));
        let between_zones = traffic.iter().filter(|((from, to), _)| from % 2 != to % 2);
        let bytes_per_day = between_zones.map(|(_, bytes)| bytes).sum::<usize>() * (24 * 3600 / 300);
        assert!(bytes_per_day < 50_000_000, "{nodes} nodes: {bytes_per_day} bytes per day");
        world.cut_power(1);
        world.run(5 * SECOND);
        assert!(world.is_fully_connected(), "each node must see only the running nodes");
        bytes_per_day
    });
    assert!(of_six < 2 * of_two, "with nine times as many pairs, traffic grew from {of_two} to {of_six} bytes");
}

/// Each cut reroutes the stream through the third node, and each heal moves it back to the faster path.
#[test]
#[ignore = "slow"]
fn route_change_loses_no_qos_0_messages() {
    let world = &mut start(0, 3, &[]);
    let mut publisher = connect(world, 0);
    let mut subscriber = world.connect(1, wire::connect(Version::V5, ""), &[(NUMBERED, 0)]);
    for _ in 0..20 {
        world.network.lock().links.cut.extend([(0, 1), (1, 0)]);
        world.run(4 * SECOND);
        world.heal();
        for number in 0..400 {
            publisher.send(&wire::publish(Version::V5, "n/1", number.to_string().as_bytes()).build());
            world.step();
        }
        for number in 0..400 {
            let packet = world.until("a message", |_| subscriber.next());
            assert!(
                matches!(packet, Packet::Publish(message) if parse_message_number(&message.payload) == number),
                "{number}"
            );
        }
    }
}
