//! Logs at nodes that are gone, or whose disks are.

use std::time::UNIX_EPOCH;

use primer::{LogDefinition, Start, internal::cluster::UnderReplicated};
use primer_harness::wire::{self, Packet, Publish, Version};
use serde_json::json;

use super::header;
use crate::{
    load::{
        numbers::{Number, number_in},
        persistent,
    },
    schedule::Workload,
    sim::{Error, Fault, What},
    survey::read_log,
    world::{Connection, Observers, SECOND, World, software::LOG},
};

pub(super) fn two_nodes_with_a_log() -> World {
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

/// Returns the seconds between the times of neighbouring records; negative for a step back.
fn pauses_s(world: &mut World, at: usize) -> Vec<f64> {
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

/// Regression: the replacement of the only voter needed `promote --accept-loss`, although nothing was lost.
#[test]
#[ignore = "slow"]
fn either_of_two_boxes_is_replaced_without_a_command() {
    for dead in [0, 1] {
        let world = &mut two_nodes_with_a_log();
        append(world, dead, 1..=10);
        world.cut_power(dead);
        append(world, 1 - dead, 11..=20);
        world.machines[dead].replace_box();
        world.boot(dead);
        world.run(15 * SECOND);
        append(world, dead, 21..=30);
        for at in world.all() {
            assert_eq!(numbers(world, at), Vec::from_iter(1..=30), "node{at}, after the death of node{dead}");
        }
    }
}

/// Regression: the replacement learnt of its predecessor and forgot it at once, and the other box never heard of that.
#[test]
#[ignore = "slow"]
fn a_replacement_can_start_before_the_other_box() {
    let world = &mut two_nodes_with_a_log();
    append(world, 0, 1..=10);
    world.cut_power(0);
    append(world, 1, 11..=20);
    world.kill(1);
    world.machines[0].replace_box();
    world.boot(0);
    world.run(10 * SECOND);
    world.boot(1);
    world.run(20 * SECOND);
    append(world, 0, 21..=30);
    for at in world.all() {
        assert_eq!(numbers(world, at), Vec::from_iter(1..=30), "node{at}");
    }
}

/// Regression: the head had not stored the watermark of its last record. After a power cut of both boxes it could not
/// ask the other one, and its readers missed an acknowledged record.
#[test]
#[ignore = "slow"]
fn a_box_that_returns_alone_shows_its_last_record() {
    for dead in [0, 1] {
        let world = &mut two_nodes_with_a_log();
        // The box that has stayed is the head afterwards.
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

        // Now the head's last record is one that it could not commit, and that has gone to the outbox as well.
        world.boot(dead);
        world.run(10 * SECOND);
        world.cut_power(dead);
        append(world, 1 - dead, 5..=5);
        world.kill(1 - dead);
        world.boot(1 - dead);
        world.run(10 * SECOND);
        assert_eq!(numbers(world, 1 - dead), [1, 2, 3, 4, 5], "without node{dead}, a second time");
    }
}

/// Regression: the chain had gone on without a full disk. When the voter died, readers there got nothing new.
#[test]
#[ignore = "slow"]
fn readers_go_on_at_a_box_that_the_chain_has_left_out() {
    for sick in [0, 1] {
        let world = &mut two_nodes_with_a_log();
        // A node with a full disk sends all other clients away.
        let mut follower = world.connect(sick, world.operator(), &[("$log/history", 0)]);
        append(world, sick, 1..=1);
        let full = Fault { what: What::Write, after: 0, times: u64::MAX, error: Error::NoSpace };
        world.machines[sick].disk.set_fault(Some(full));
        append(world, 1 - sick, 2..=2);
        world.run(5 * SECOND);
        world.cut_power(1 - sick);
        world.machines[sick].disk.set_fault(None);
        world.until("the store works", |world| world.process(sick).is_store_well().then_some(()));
        append(world, sick, 3..=3);
        world.until("the new record", |_| match follower.next()? {
            Packet::Publish(record) => (number_in(&record.payload) == 3).then_some(()),
            _ => None,
        });
    }
}

/// Regression: all records of an outage had the time of the first node's return.
#[test]
#[ignore = "slow"]
fn records_keep_the_time_of_their_publish_while_the_log_is_out_of_reach() {
    for dead in [0, 1] {
        let world = &mut two_nodes_with_a_log();
        world.cut_power(dead);
        for number in 1..=3 {
            let next_step = world.steps + 10 * SECOND;
            append(world, 1 - dead, number..=number);
            world.run(next_step - world.steps);
        }
        world.boot(dead);
        world.run(10 * SECOND);
        let pauses = pauses_s(world, dead);
        // A head that goes on alone takes the first record only after its roll.
        assert!(pauses.len() == 2 && pauses.iter().all(|pause| (8.0..11.0).contains(pause)), "{pauses:?}");
    }
}

/// Regression: a frozen head found a request in its socket, and gave the record the time at which it woke up.
#[test]
#[ignore = "slow"]
fn a_record_on_its_way_to_a_frozen_head_keeps_the_time_of_its_publish() {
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
        let pauses = pauses_s(world, frozen);
        assert!(matches!(pauses[..], [pause] if pause.abs() < 1.0), "seed {seed}: {pauses:?}");
    }
}

/// Regression: a log acknowledged records with one copy, whatever `cluster.under_replicated` said.
#[test]
#[ignore = "slow"]
fn a_log_with_too_few_copies_obeys_short() {
    const QUOTA_EXCEEDED: u8 = 0x97;
    // The voter goes on with a chain of one, and the other node with its outbox.
    for (short, dead) in [
        (UnderReplicated::Reject, 0),
        (UnderReplicated::Reject, 1),
        (UnderReplicated::Wait, 0),
        (UnderReplicated::Wait, 1),
    ] {
        let world = &mut two_nodes_with_a_log();
        let alive = 1 - dead;
        world.kill(alive);
        world.machines[alive].short = short;
        world.boot(alive);
        world.run(10 * SECOND);
        append(world, alive, 1..=1);

        world.cut_power(dead);
        let mut publisher = world.connect(alive, wire::connect(Version::V5, ""), &[]);
        publisher.send(&wire::publish(Version::V5, "n/x", b"2").qos(1, 2).build());
        let answer = world.within(20 * SECOND, |_| publisher.next()).and_then(|answer| answer.reason());
        assert_eq!(
            answer,
            (short == UnderReplicated::Reject).then_some(QUOTA_EXCEEDED),
            "{short:?} without node{dead}"
        );

        world.boot(dead);
        if short == UnderReplicated::Wait {
            // Newer records reach the returning node through the chain, before it has fetched the waiting one.
            let mut sensor = world.connect(alive, wire::connect(Version::V5, ""), &[]);
            let answer = world.until("a PUBACK", |_| {
                sensor.send(&wire::publish(Version::V5, "n/x", b"9").build());
                publisher.next()
            });
            assert_eq!(answer.reason(), Some(0));
            world.cut_power(alive);
            assert_eq!(numbers(world, dead)[..2], [1, 2], "the other node has the record at the PUBACK");
        } else {
            world.run(10 * SECOND);
            append(world, alive, 3..=3);
        }
    }
}

/// Subscribes, and leaves the SUBACK to [`take_all`], because records may come before it.
pub(super) fn subscribe(world: &mut World, at: usize, id: &str, filter: &str) -> Connection {
    let mut client = world.connect(at, persistent(id), &[]);
    client.send(&wire::subscribe(Version::V5, 1, &[(filter, 1)]));
    client
}

/// Acknowledges and returns all messages of the next seconds.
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

pub(super) fn numbers_of(messages: &[Publish]) -> Vec<Number> {
    messages.iter().map(|message| number_in(&message.payload)).collect()
}

/// Returns the node that is the only voter.
pub(super) fn voter(world: &World) -> usize {
    let (voters, _) = world.with(0, |node| node.backend().voters());
    world.all().find(|at| voters[0].node == format!("node{at}")).unwrap()
}

/// Regression: readers and groups got nothing new until the first of two boxes was back.
#[test]
#[ignore = "slow"]
fn readers_and_groups_go_on_without_the_first_box_and_get_nothing_twice() {
    for filter in ["$log/history/from/earliest", "$share/export/$log/history"] {
        let world = &mut two_nodes_with_a_log();
        let first = voter(world);
        let second = 1 - first;
        let mut client = subscribe(world, second, "reader", filter);
        append(world, first, 1..=3);
        assert_eq!(numbers_of(&take_all(world, &mut client, 3)), [1, 2, 3], "{filter}");

        world.cut_power(first);
        world.run(6 * SECOND);
        append(world, second, 4..=6);
        let provisional = take_all(world, &mut client, 2);
        assert_eq!(numbers_of(&provisional), [4, 5, 6], "{filter}");
        for message in &provisional {
            assert_eq!([header(message, "primer-provisional"), header(message, "primer-offset")], [Some("true"), None]);
        }
        drop(client);
        append(world, second, 7..=8);
        let mut client = world.connect(second, persistent("reader"), &[]);
        assert_eq!(numbers_of(&take_all(world, &mut client, 3)), [7, 8], "{filter}, after a reconnect");

        world.boot(first);
        append(world, second, 9..=9);
        assert_eq!(numbers_of(&take_all(world, &mut client, 10)), [9], "{filter}, with the first box");
        append(world, first, 10..=10);
        let latest = take_all(world, &mut client, 3);
        assert_eq!(header(&latest[0], "primer-offset"), Some("9"), "{filter}");
        assert_eq!(numbers(world, first), Vec::from_iter(1..=10));
    }
}

#[test]
fn a_provisional_record_without_an_acknowledgement_comes_again_from_the_log() {
    let world = &mut two_nodes_with_a_log();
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
    assert_eq!(numbers_of(&take_all(world, &mut client, 2)), [1, 2]);
}

#[test]
fn subscriptions_that_begin_without_the_first_box_start_where_they_say() {
    let world = &mut two_nodes_with_a_log();
    let first = voter(world);
    append(world, first, 1..=1);
    world.cut_power(first);
    world.run(6 * SECOND);
    append(world, 1 - first, 2..=2);
    let mut from_now = subscribe(world, 1 - first, "from_now", "$log/history");
    let mut new_group = subscribe(world, 1 - first, "new_group", "$share/new/$log/history");
    world.run(3 * SECOND);
    append(world, 1 - first, 3..=3);
    assert_eq!(numbers_of(&take_all(world, &mut from_now, 2)), [3]);
    assert_eq!(numbers_of(&take_all(world, &mut new_group, 2)), [1, 2, 3]);

    world.boot(first);
    world.run(10 * SECOND);
    append(world, first, 4..=4);
    assert_eq!(numbers_of(&take_all(world, &mut from_now, 2)), [4]);
    assert_eq!(numbers_of(&take_all(world, &mut new_group, 2)), [4]);
}

/// Regression: only a consumer that was still there created such a group, so that a later one got all records again.
#[test]
fn a_group_that_begins_and_leaves_without_the_first_box_keeps_its_position() {
    let world = &mut two_nodes_with_a_log();
    let first = voter(world);
    let filter = "$share/new/$log/history";
    append(world, first, 1..=1);
    world.cut_power(first);
    world.run(6 * SECOND);
    append(world, 1 - first, 2..=2);
    let mut early = subscribe(world, 1 - first, "early", filter);
    assert_eq!(numbers_of(&take_all(world, &mut early, 5)), [1, 2]);
    early.send(&wire::unsubscribe(Version::V5, 2, &[filter]));
    world.run(SECOND);

    world.boot(first);
    world.run(10 * SECOND);
    append(world, first, 3..=3);
    let mut late = subscribe(world, first, "late", filter);
    assert_eq!(numbers_of(&take_all(world, &mut late, 3)), [3]);
}

/// Regression: the two replicas had different records under the same offsets for good, and no alarm said so.
#[test]
#[ignore = "slow"]
fn a_voter_that_has_gone_on_alone_from_an_old_image_keeps_both_tails() {
    // With fewer and with more records than the image has missed.
    for (last, restarts) in [(25, 0), (70, 0), (70, 2)] {
        let world = &mut two_nodes_with_a_log();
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
        let mut got = numbers_of(&take_all(world, &mut reader, 2));

        world.boot(1 - first);
        append(world, first, last + 1..=last + 5);
        got.extend(numbers_of(&take_all(world, &mut reader, 15)));
        for at in world.all() {
            assert_eq!(numbers(world, at), Vec::from_iter(1..=last + 5), "node{at}, {restarts} restarts");
        }
        assert!((1..=last + 5).all(|number| got.contains(&number)), "{got:?}");
        assert!(world.with(first, |node| node.log_infos()[0].has_diverged));

        world.cut_power(1 - first);
        world.cut_power(first);
        world.boot(first);
        world.run(5 * SECOND);
        assert_eq!(numbers(world, first), Vec::from_iter(1..=last + 5), "the restored disk has the real history");
    }
}

/// Regression: the reader kept its offset from the history that had lost, and never got the records below it.
#[test]
#[ignore = "slow"]
fn a_reader_that_is_away_while_two_histories_merge_gets_both() {
    for returns_at in [0, 1] {
        let world = &mut two_nodes_with_a_log();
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
        let mut got = numbers_of(&take_all(world, &mut reader, 3));
        drop(reader);

        world.boot(1 - first);
        world.run(15 * SECOND);
        let mut reader = world.connect(returns_at, persistent("reader"), &[]);
        got.extend(numbers_of(&take_all(world, &mut reader, 5)));
        assert!((1..=70).all(|number| got.contains(&number)), "node{returns_at}: {got:?}");

        drop(reader);
        let mut reader = world.connect(returns_at, persistent("reader"), &[]);
        assert_eq!(numbers_of(&take_all(world, &mut reader, 5)), [0; 0], "the reader goes back only once");
    }
}

/// Regression: the records of the old image were dropped if the real log had trimmed their offsets.
#[test]
fn records_of_an_old_image_are_kept_although_the_log_has_trimmed_their_offsets() {
    let world = &mut two_nodes_with_a_log();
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
    assert_eq!(numbers_of(&take_all(world, &mut reader, 3)), Vec::from_iter(16..=23));
}

/// Regression: a replay left out the records that the group had acknowledged during an outage.
#[test]
fn a_group_that_is_reset_gets_the_records_of_an_outage_again() {
    let world = &mut two_nodes_with_a_log();
    let first = voter(world);
    let mut client = subscribe(world, 1 - first, "reader", "$share/export/$log/history");
    take_all(world, &mut client, 1);
    world.cut_power(first);
    world.run(6 * SECOND);
    append(world, 1 - first, 1..=3);
    assert_eq!(numbers_of(&take_all(world, &mut client, 2)), [1, 2, 3]);
    world.boot(first);
    assert_eq!(take_all(world, &mut client, 10), []);
    world.command(first, "log", &json!({"command": "resetGroup", "name": LOG, "group": "export", "to": "earliest"}));
    assert_eq!(numbers_of(&take_all(world, &mut client, 5)), [1, 2, 3]);
}

/// Regression: a log that the node had created on its old image was deleted when the real directory arrived.
#[test]
fn a_log_that_was_created_on_an_old_image_is_kept() {
    let world = &mut two_nodes_with_a_log();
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

/// Regression: the box booted in 1970, and its new records were too old once the clock was set. Later they
/// were kept only until the next start.
#[test]
fn the_correction_of_a_late_clock_ages_no_new_record() {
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

/// Regression: a lone node deleted all records of a log when its clock showed the next month for a moment.
#[test]
fn a_leap_of_the_clock_ages_no_record_even_over_a_restart() {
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

/// Regression: after one boot with a wrong date, all records of the next three days had the same time.
#[test]
fn the_times_of_records_recover_with_the_clock() {
    let world = &mut two_nodes_with_a_log();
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
    let pauses = pauses_s(world, 1 - first);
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
