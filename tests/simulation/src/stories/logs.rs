//! Tests logs when nodes or their disks are lost.

use std::time::UNIX_EPOCH;

use primer::{LogDefinition, Start, UnderReplicated};
use primer_harness::wire::{self, Packet, Publish, Version};
use serde_json::json;

use super::header;
use crate::{
    load::{
        numbers::{Number, parse_message_number},
        persistent,
    },
    schedule::Workload,
    sim::{Error, Fault, What},
    survey::read_log,
    world::{Connection, Observers, SECOND, World, software::LOG},
};

pub(super) fn two_nodes_with_log() -> World {
    let mut world = World::start_with(0, 2, [Workload::Log].into(), Observers::default());
    world.run(5 * SECOND);
    world
}

pub(super) fn append(world: &mut World, at: usize, numbers: impl Iterator<Item = Number>) {
    let mut publisher = world.connect(at, wire::connect(Version::V5, ""), &[]);
    for number in numbers {
        publisher.send(&wire::publish(Version::V5, "n/x", number.to_string().as_bytes()).qos(1, number).build());
        assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
    }
}

pub(super) fn numbers(world: &mut World, at: usize) -> Vec<Number> {
    let mut read = world.spawn(at, read_log);
    let (records, error) = world.until("the records", |_| read.try_recv().ok());
    assert_eq!(error, None);
    records.into_iter().map(|(_, number)| number).collect()
}

/// Returns the seconds between consecutive record timestamps, negative where time goes backward.
fn record_time_gaps_s(world: &mut World, at: usize) -> Vec<f64> {
    let mut read = world.spawn(at, |node| async move {
        let mut reader = node.log(LOG).unwrap().read(Start::Earliest).await.unwrap();
        let mut times = Vec::new();
        while let Some(record) = reader.next().await {
            times.push(record.unwrap().time.duration_since(UNIX_EPOCH).unwrap().as_secs_f64());
        }
        times
    });
    let times = world.until("the records", |_| read.try_recv().ok());
    times.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

/// Regression: replacing the only voter required `promote --accept-loss`, even though nothing was lost.
#[test]
#[ignore = "slow"]
fn either_node_of_pair_is_replaced_automatically() {
    for dead in [0, 1] {
        let world = &mut two_nodes_with_log();
        append(world, dead, 1..=10);
        world.cut_power(dead);
        append(world, 1 - dead, 11..=20);
        world.machines[dead].replace_hardware();
        world.boot(dead);
        world.run(15 * SECOND);
        append(world, dead, 21..=30);
        for at in world.all() {
            assert_eq!(numbers(world, at), Vec::from_iter(1..=30), "node{at}, after node{dead} died");
        }
    }
}

/// Regression: the replacement learned of its predecessor and immediately forgot it, and the other node was never told.
#[test]
#[ignore = "slow"]
fn replacement_can_start_before_surviving_node() {
    let world = &mut two_nodes_with_log();
    append(world, 0, 1..=10);
    world.cut_power(0);
    append(world, 1, 11..=20);
    world.kill(1);
    world.machines[0].replace_hardware();
    world.boot(0);
    world.run(10 * SECOND);
    world.boot(1);
    world.run(20 * SECOND);
    append(world, 0, 21..=30);
    for at in world.all() {
        assert_eq!(numbers(world, at), Vec::from_iter(1..=30), "node{at}");
    }
}

/// Regression: the head had not persisted the watermark for its last record. After both nodes lost power, it could not
/// ask the other one, and its readers missed an acknowledged record.
#[test]
#[ignore = "slow"]
fn node_restarting_alone_serves_its_last_record() {
    for dead in [0, 1] {
        let world = &mut two_nodes_with_log();
        // The node that stayed up becomes the head.
        world.kill(dead);
        world.run(5 * SECOND);
        world.boot(dead);
        world.run(10 * SECOND);
        append(world, 1 - dead, 1..=3);
        world.all().for_each(|at| world.cut_power_losing_unsynced(at));
        world.boot(1 - dead);
        world.run(10 * SECOND);
        append(world, 1 - dead, 4..=4);
        assert_eq!(numbers(world, 1 - dead), [1, 2, 3, 4], "without node{dead}");

        // Now the head's last record is one that it could not commit, and that was also put in the outbox.
        world.boot(dead);
        world.run(10 * SECOND);
        world.cut_power(dead);
        append(world, 1 - dead, 5..=5);
        world.kill(1 - dead);
        world.boot(1 - dead);
        world.run(10 * SECOND);
        assert_eq!(numbers(world, 1 - dead), [1, 2, 3, 4, 5], "second time without node{dead}");
    }
}

/// Regression: the chain had dropped a node with a full disk. When the voter died, readers on that node received
/// nothing new.
#[test]
#[ignore = "slow"]
fn readers_continue_on_node_dropped_from_chain() {
    for faulty in [0, 1] {
        let world = &mut two_nodes_with_log();
        // A node with a full disk redirects all other clients.
        let mut follower = world.connect(faulty, world.operator(), &[("$log/history", 0)]);
        append(world, faulty, 1..=1);
        let full = Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::NoSpace };
        world.machines[faulty].disk.set_fault(Some(full));
        append(world, 1 - faulty, 2..=2);
        world.run(5 * SECOND);
        world.cut_power(1 - faulty);
        world.machines[faulty].disk.set_fault(None);
        world.until("the store works", |world| world.process(faulty).is_store_healthy().then_some(()));
        append(world, faulty, 3..=3);
        world.until("the new record", |_| match follower.next()? {
            Packet::Publish(record) => (parse_message_number(&record.payload) == 3).then_some(()),
            _ => None,
        });
    }
}

/// Regression: all records from an outage were stamped with the time at which the first node returned.
#[test]
#[ignore = "slow"]
fn records_keep_publish_time_while_log_is_unreachable() {
    for dead in [0, 1] {
        let world = &mut two_nodes_with_log();
        world.cut_power(dead);
        for number in 1..=3 {
            let next_step = world.steps + 10 * SECOND;
            append(world, 1 - dead, number..=number);
            world.run(next_step - world.steps);
        }
        world.boot(dead);
        world.run(10 * SECOND);
        let pauses = record_time_gaps_s(world, dead);
        // A head that continues alone accepts the first record only after it rolls.
        assert!(pauses.len() == 2 && pauses.iter().all(|pause| (8.0..11.0).contains(pause)), "{pauses:?}");
    }
}

/// Regression: a frozen head found a request in its socket and stamped the record with the time at which it woke up.
#[test]
#[ignore = "slow"]
fn record_sent_to_frozen_head_keeps_publish_time() {
    for seed in 0..4 {
        let world = &mut World::start_with(seed, 2, [Workload::Log].into(), Observers::default());
        world.run(5 * SECOND);
        let frozen = voter(world);
        append(world, 1 - frozen, 1..=1);
        world.machines[frozen].process.as_mut().unwrap().fall_asleep();
        append(world, 1 - frozen, 2..=2);
        world.run(5 * SECOND);
        world.machines[frozen].process.as_mut().unwrap().wake_up();
        world.run(15 * SECOND);
        let pauses = record_time_gaps_s(world, frozen);
        assert!(matches!(pauses[..], [pause] if pause.abs() < 1.0), "seed {seed}: {pauses:?}");
    }
}

/// Regression: a log acknowledged records with only one copy, regardless of `cluster.under_replicated`.
#[test]
#[ignore = "slow"]
fn log_honors_under_replicated_policy() {
    const QUOTA_EXCEEDED: u8 = 0x97;
    // The voter continues with a chain of one, and the other node with its outbox.
    for (under_replicated, dead) in [
        (UnderReplicated::Reject, 0),
        (UnderReplicated::Reject, 1),
        (UnderReplicated::Wait, 0),
        (UnderReplicated::Wait, 1),
    ] {
        let world = &mut two_nodes_with_log();
        let alive = 1 - dead;
        world.kill(alive);
        world.machines[alive].under_replicated = under_replicated;
        world.boot(alive);
        world.run(10 * SECOND);
        append(world, alive, 1..=1);

        world.cut_power(dead);
        let mut publisher = world.connect(alive, wire::connect(Version::V5, ""), &[]);
        publisher.send(&wire::publish(Version::V5, "n/x", b"2").qos(1, 2).build());
        let answer = world.within(20 * SECOND, |_| publisher.next()).and_then(|answer| answer.reason());
        assert_eq!(
            answer,
            (under_replicated == UnderReplicated::Reject).then_some(QUOTA_EXCEEDED),
            "{under_replicated:?} without node{dead}"
        );

        world.boot(dead);
        if under_replicated == UnderReplicated::Wait {
            // Newer records reach the returning node through the chain before it has fetched the pending one.
            let mut sensor = world.connect(alive, wire::connect(Version::V5, ""), &[]);
            let answer = world.until("a PUBACK", |_| {
                sensor.send(&wire::publish(Version::V5, "n/x", b"9").build());
                publisher.next()
            });
            assert_eq!(answer.reason(), Some(0));
            world.cut_power(alive);
            assert_eq!(numbers(world, dead)[..2], [1, 2], "the other node must have the record before the PUBACK");
        } else {
            world.run(10 * SECOND);
            append(world, alive, 3..=3);
        }
    }
}

/// Subscribes and leaves the SUBACK to [`take_all`], because records may arrive before it.
pub(super) fn subscribe(world: &mut World, at: usize, id: &str, filter: &str) -> Connection {
    let mut client = world.connect(at, persistent(id), &[]);
    client.send(&wire::subscribe(Version::V5, 1, &[(filter, 1)]));
    client
}

/// Acknowledges and returns all messages received in the next `seconds`.
pub(super) fn take_all(world: &mut World, client: &mut Connection, seconds: u64) -> Vec<Publish> {
    let mut messages = Vec::new();
    for _ in 0..seconds * SECOND {
        world.step();
        while let Some(packet) = client.next() {
            let Packet::Publish(message) = packet else { continue };
            client.send(&wire::puback(message.pid.unwrap()));
            messages.push(message);
        }
    }
    messages
}

pub(super) fn message_numbers(messages: &[Publish]) -> Vec<Number> {
    messages.iter().map(|message| parse_message_number(&message.payload)).collect()
}

/// Returns the node that is the only voter.
pub(super) fn voter(world: &World) -> usize {
    let (voters, _) = world.with(0, |node| node.backend().voters());
    world.all().find(|at| voters[0].node == format!("node{at}")).unwrap()
}

/// Regression: readers and groups received nothing new until the first of two nodes came back.
#[test]
#[ignore = "slow"]
fn readers_and_groups_continue_without_voter_or_duplicates() {
    for filter in ["$log/history/from/earliest", "$share/export/$log/history"] {
        let world = &mut two_nodes_with_log();
        let first = voter(world);
        let second = 1 - first;
        let mut client = subscribe(world, second, "reader", filter);
        append(world, first, 1..=3);
        assert_eq!(message_numbers(&take_all(world, &mut client, 3)), [1, 2, 3], "{filter}");

        world.cut_power(first);
        world.run(6 * SECOND);
        append(world, second, 4..=6);
        let provisional = take_all(world, &mut client, 2);
        assert_eq!(message_numbers(&provisional), [4, 5, 6], "{filter}");
        for message in &provisional {
            assert_eq!([header(message, "primer-provisional"), header(message, "primer-offset")], [Some("true"), None]);
        }
        drop(client);
        append(world, second, 7..=8);
        let mut client = world.connect(second, persistent("reader"), &[]);
        assert_eq!(message_numbers(&take_all(world, &mut client, 3)), [7, 8], "{filter}, after a reconnect");

        world.boot(first);
        append(world, second, 9..=9);
        assert_eq!(message_numbers(&take_all(world, &mut client, 10)), [9], "{filter}, after the first node returned");
        append(world, first, 10..=10);
        let latest = take_all(world, &mut client, 3);
        assert_eq!(header(&latest[0], "primer-offset"), Some("9"), "{filter}");
        assert_eq!(numbers(world, first), Vec::from_iter(1..=10));
    }
}

#[test]
fn unacked_provisional_record_is_redelivered_from_log() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    let mut client = subscribe(world, 1 - first, "reader", "$log/history");
    take_all(world, &mut client, 1);
    world.cut_power(first);
    world.run(6 * SECOND);
    append(world, 1 - first, 1..=1);
    world.boot(first);
    world.run(10 * SECOND);
    append(world, first, 2..=2);
    world.run(SECOND);
    let sent: Vec<_> = std::iter::from_fn(|| client.next()).collect();
    let [Packet::Publish(_), Packet::Publish(later)] = &sent[..] else { panic!("{sent:?}") };
    client.send(&wire::puback(later.pid.unwrap()));
    world.run(SECOND);
    drop(client);
    let mut client = world.connect(1 - first, persistent("reader"), &[]);
    assert_eq!(message_numbers(&take_all(world, &mut client, 2)), [1, 2]);
}

#[test]
fn subscriptions_during_voter_outage_honor_start_position() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    append(world, first, 1..=1);
    world.cut_power(first);
    world.run(6 * SECOND);
    append(world, 1 - first, 2..=2);
    let mut from_now = subscribe(world, 1 - first, "from_now", "$log/history");
    let mut new_group = subscribe(world, 1 - first, "new_group", "$share/new/$log/history");
    world.run(3 * SECOND);
    append(world, 1 - first, 3..=3);
    assert_eq!(message_numbers(&take_all(world, &mut from_now, 2)), [3]);
    assert_eq!(message_numbers(&take_all(world, &mut new_group, 2)), [1, 2, 3]);

    world.boot(first);
    world.run(10 * SECOND);
    append(world, first, 4..=4);
    assert_eq!(message_numbers(&take_all(world, &mut from_now, 2)), [4]);
    assert_eq!(message_numbers(&take_all(world, &mut new_group, 2)), [4]);
}

/// Regression: such a group was created only if its consumer was still present, so a later consumer received all
/// records again.
#[test]
fn group_created_and_left_during_outage_keeps_position() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    let filter = "$share/new/$log/history";
    append(world, first, 1..=1);
    world.cut_power(first);
    world.run(6 * SECOND);
    append(world, 1 - first, 2..=2);
    let mut early = subscribe(world, 1 - first, "early", filter);
    assert_eq!(message_numbers(&take_all(world, &mut early, 5)), [1, 2]);
    early.send(&wire::unsubscribe(Version::V5, 2, &[filter]));
    world.run(SECOND);

    world.boot(first);
    world.run(10 * SECOND);
    append(world, first, 3..=3);
    let mut late = subscribe(world, first, "late", filter);
    assert_eq!(message_numbers(&take_all(world, &mut late, 3)), [3]);
}

/// Regression: the two replicas permanently had different records at the same offsets, and no alarm was raised.
#[test]
#[ignore = "slow"]
fn rolled_back_voter_merges_both_diverged_tails() {
    // Try both fewer and more records than the image is missing.
    for (last, restarts) in [(25, 0), (70, 0), (70, 2)] {
        let world = &mut two_nodes_with_log();
        let first = voter(world);
        append(world, first, 1..=10);
        let image = world.machines[first].disk.snapshot();
        append(world, first, 11..=20);
        world.all().for_each(|at| world.cut_power(at));
        world.machines[first].load_image(image);
        world.boot(first);
        world.run(5 * SECOND);
        append(world, first, 21..=last);
        for _ in 0..restarts {
            world.cut_power(first);
            world.boot(first);
            world.run(5 * SECOND);
        }
        let mut reader = subscribe(world, first, "reader", "$log/history/from/earliest");
        let mut got = message_numbers(&take_all(world, &mut reader, 2));

        world.boot(1 - first);
        append(world, first, last + 1..=last + 5);
        got.extend(message_numbers(&take_all(world, &mut reader, 15)));
        for at in world.all() {
            assert_eq!(numbers(world, at), Vec::from_iter(1..=last + 5), "node{at}, {restarts} restarts");
        }
        assert!((1..=last + 5).all(|number| got.contains(&number)), "{got:?}");
        assert!(world.with(first, |node| node.log_infos()[0].has_diverged));

        world.cut_power(1 - first);
        world.cut_power(first);
        world.boot(first);
        world.run(5 * SECOND);
        assert_eq!(numbers(world, first), Vec::from_iter(1..=last + 5), "the restored disk must have the real history");
    }
}

/// Regression: the reader kept its offset from the losing history, and never received the records below it.
#[test]
#[ignore = "slow"]
fn offline_reader_receives_both_merged_histories() {
    for returns_at in [0, 1] {
        let world = &mut two_nodes_with_log();
        let first = voter(world);
        append(world, first, 1..=10);
        let image = world.machines[first].disk.snapshot();
        append(world, first, 11..=20);
        world.all().for_each(|at| world.cut_power(at));
        world.machines[first].load_image(image);
        world.boot(first);
        world.run(5 * SECOND);
        append(world, first, 21..=70);
        let mut reader = subscribe(world, first, "reader", "$log/history/from/earliest");
        let mut got = message_numbers(&take_all(world, &mut reader, 3));
        drop(reader);

        world.boot(1 - first);
        world.run(15 * SECOND);
        let mut reader = world.connect(returns_at, persistent("reader"), &[]);
        got.extend(message_numbers(&take_all(world, &mut reader, 5)));
        assert!((1..=70).all(|number| got.contains(&number)), "node{returns_at}: {got:?}");

        drop(reader);
        let mut reader = world.connect(returns_at, persistent("reader"), &[]);
        assert_eq!(message_numbers(&take_all(world, &mut reader, 5)), [0; 0], "the reader must rewind only once");
    }
}

/// Regression: the old image's records were dropped if the real log had trimmed their offsets.
#[test]
fn old_image_records_survive_trimmed_offsets() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    append(world, first, 1..=5);
    let image = world.machines[first].disk.snapshot();
    append(world, first, 6..=20);
    world.command(first, "log", &json!({"command": "trim", "name": LOG, "before": 15}));
    world.run(SECOND);
    world.all().for_each(|at| world.cut_power(at));
    world.machines[first].load_image(image);
    world.boot(first);
    world.run(5 * SECOND);
    append(world, first, 21..=23);
    world.boot(1 - first);
    world.run(15 * SECOND);
    let mut reader = subscribe(world, 1 - first, "reader", "$log/history/from/earliest");
    assert_eq!(message_numbers(&take_all(world, &mut reader, 3)), Vec::from_iter(16..=23));
}

/// Regression: a replay skipped the records that the group had acknowledged during an outage.
#[test]
fn group_reset_replays_records_acked_during_outage() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    let mut client = subscribe(world, 1 - first, "reader", "$share/export/$log/history");
    take_all(world, &mut client, 1);
    world.cut_power(first);
    world.run(6 * SECOND);
    append(world, 1 - first, 1..=3);
    assert_eq!(message_numbers(&take_all(world, &mut client, 2)), [1, 2, 3]);
    world.boot(first);
    assert_eq!(take_all(world, &mut client, 10), []);
    world.command(first, "log", &json!({"command": "resetGroup", "name": LOG, "group": "export", "to": "earliest"}));
    assert_eq!(message_numbers(&take_all(world, &mut client, 5)), [1, 2, 3]);
}

/// Regression: a log created on the old image was deleted when the real directory arrived.
#[test]
fn log_created_on_old_image_survives_merge() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    let image = world.machines[first].disk.snapshot();
    append(world, first, 1..=3);
    world.all().for_each(|at| world.cut_power(at));
    world.machines[first].load_image(image);
    world.boot(first);
    world.run(5 * SECOND);
    let mut created = world.spawn(first, |node| async move {
        node.create_log("new", LogDefinition::default()).await.unwrap().append("kept").await.unwrap()
    });
    world.until("the log has a record", |_| created.try_recv().ok());
    world.boot(1 - first);
    world.run(15 * SECOND);
    let mut reader = subscribe(world, 1 - first, "reader", "$log/new/from/earliest");
    assert_eq!(take_all(world, &mut reader, 3).iter().map(Publish::text).collect::<Vec<_>>(), ["kept"]);
    assert_eq!(numbers(world, first), [1, 2, 3]);
}

/// Regression: the node booted in 1970, so its new records counted as too old once the clock was set. In a later
/// version, they were kept only until the next restart.
#[test]
fn clock_correction_from_1970_does_not_expire_new_records() {
    let world = &mut World::start_with(0, 1, [Workload::Log].into(), Observers::default());
    world.run(5 * SECOND);
    world.cut_power(0);
    world.machines[0].clock.set_to_1970();
    world.boot(0);
    world.run(5 * SECOND);
    append(world, 0, 1..=10);
    world.machines[0].clock.set_ahead(0);
    for restarts in 0..3 {
        world.run(10 * SECOND);
        assert_eq!(numbers(world, 0), Vec::from_iter(1..=10), "after {restarts} restarts");
        world.cut_power(0);
        world.boot(0);
    }
}

/// Regression: a single node deleted all of a log's records when its clock briefly jumped a month ahead.
#[test]
fn clock_jump_does_not_expire_records_across_restart() {
    const MONTH_MS: i64 = 30 * 24 * 3600 * 1000;
    let world = &mut World::start_with(0, 1, [Workload::Log].into(), Observers::default());
    world.run(5 * SECOND);
    append(world, 0, 1..=10);
    world.machines[0].clock.set_ahead(MONTH_MS);
    for _ in 0..2 {
        world.run(10 * SECOND);
        assert_eq!(numbers(world, 0), Vec::from_iter(1..=10));
        world.cut_power(0);
        world.boot(0);
    }
}

/// Regression: after one boot with a wrong date, all records for the next three days had the same timestamp.
#[test]
fn record_timestamps_recover_after_clock_is_corrected() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    world.all().for_each(|at| world.kill(at));
    world.machines[first].clock.set_ahead(3 * 86_400_000);
    world.boot(first);
    world.run(10 * SECOND);
    append(world, first, 1..=1);
    world.machines[first].clock.set_ahead(0);
    world.boot(1 - first);
    for number in 2..=3 {
        world.run(10 * SECOND);
        append(world, first, number..=number);
    }
    let pauses = record_time_gaps_s(world, 1 - first);
    assert!(pauses[0] < -86_400.0 && (10.0..11.0).contains(&pauses[1]), "{pauses:?}");
}

/// The `placement` checker does not count records that reappear, so this story checks that they are copied.
#[test]
#[ignore = "slow"]
fn records_of_readmitted_voter_are_replicated() {
    // With this seed, node 1 is the voter and the head.
    let world = &mut World::start_with(3_040_464, 2, [Workload::Log].into(), Observers::default());
    world.run(5 * SECOND);
    append(world, 0, 1..3);
    let mut publisher = world.connect(1, wire::connect(Version::V5, ""), &[]);
    world.cut_off(1);
    publisher.send(&wire::publish(Version::V5, "n/x", b"3").qos(1, 3).build());
    world.run(SECOND / 4);
    world.cut_power(1);
    world.heal();
    world.run(4 * SECOND);
    let node = world.machines[1].id.to_string();
    world.command(0, "cluster", &json!({"command": "forget", "node": node}));
    world.run(2 * SECOND);
    append(world, 0, 4..5);
    assert_eq!(numbers(world, 0), [1, 2, 4]);

    world.command(0, "cluster", &json!({"command": "readmit", "node": node}));
    world.boot(1);
    world.run(20 * SECOND);
    assert_eq!(numbers(world, 0), [1, 2, 3, 4]);
    world.cut_power(1);
    world.run(5 * SECOND);
    assert_eq!(numbers(world, 0), [1, 2, 3, 4]);
}

/// Regression: retention followed the head's wall clock, which deleted all records on all nodes.
#[test]
#[ignore = "slow"]
fn head_booted_month_ahead_neither_deletes_nor_postdates_records() {
    const MONTH_MS: i64 = 30 * 24 * 3600 * 1000;
    // With an odd seed, the log has three replicas. It keeps its records for a week.
    let world = &mut World::start_with(1, 3, [Workload::Log].into(), Observers::default());
    world.run(5 * SECOND);
    append(world, 0, 1..=10);
    // Restart every node in turn, so that whichever one is the head is covered.
    for (at, number) in world.all().zip(11..) {
        world.kill(at);
        world.machines[at].clock.set_ahead(MONTH_MS);
        world.boot(at);
        world.run(10 * SECOND);
        append(world, at, number..=number);
        world.run(3 * SECOND);
        world.machines[at].clock.set_ahead(0);
        world.run(10 * SECOND);
    }
    for at in world.all() {
        assert_eq!(numbers(world, at), Vec::from_iter(1..=13), "node{at}");
    }
    let pauses = record_time_gaps_s(world, 0);
    assert!(pauses.iter().all(|pause| pause.abs() < 60.0), "{pauses:?}");
}
