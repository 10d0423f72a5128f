//! Tests a two-node log whose first node dies at a bad moment: before the second is a replica again, or during an
//! append.

use primer_harness::wire::{self, Version};
use serde_json::{Value, json};

use super::logs::{append, message_numbers, numbers, subscribe, take_all, two_nodes_with_log, voter};
use crate::world::{SECOND, World, software::LOG};

/// Regression: the voter died before the other node had rejoined the chain, and that node could not read its own
/// records.
#[test]
fn node_dropped_from_chain_reads_local_records() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    let second = 1 - first;
    append(world, second, 1..=1);
    world.cut_off(second);
    world.run(SECOND + SECOND / 2);
    // Long enough to learn of the new chain, but too short to join it.
    world.heal();
    world.run(SECOND);
    world.cut_power(first);
    append(world, second, 2..=2);
    assert_eq!(numbers(world, second), [1, 2]);

    let first_page = read_page(world, second, json!({}));
    assert_eq!((payloads(&first_page), &first_page["has_provisional"]), (vec!["1"], &json!(true)), "{first_page}");
    let next_page = read_page(world, second, json!({"from": first_page["next"], "provisional": "earliest"}));
    assert_eq!(payloads(&next_page), ["2"]);
}

/// Returns one page from the command behind `primer log read` and `primer log follow`.
fn read_page(world: &mut World, at: usize, mut fields: Value) -> Value {
    fields["command"] = json!("read");
    fields["name"] = json!(LOG);
    fields["payload_max"] = json!(1);
    let mut response = world.command(at, "log", &fields);
    assert_eq!(response["error"], Value::Null);
    response["data"].take()
}

fn payloads(page: &Value) -> Vec<&str> {
    page["records"].as_array().unwrap().iter().map(|record| record["text"].as_str().unwrap()).collect()
}

/// Appends 20 large records, all numbered 1, to the first node during a partition.
fn append_large_during_partition(world: &mut World, first: usize) {
    world.cut_off(1 - first);
    let mut camera = world.connect(first, wire::connect(Version::V5, ""), &[]);
    for pid in 1..=20 {
        camera.send(&wire::publish(Version::V5, "n/x", format!("{:<50000}", 1).as_bytes()).qos(1, pid).build());
    }
    world.run(2 * SECOND + SECOND / 2);
}

/// Makes the second node miss some large records, then reconnects it over a link too slow to fetch them.
fn make_second_node_lag(world: &mut World, first: usize) {
    append_large_during_partition(world, first);
    world.heal();
    world.network.lock().links.bandwidth = Some(1_000);
    world.run(4 * SECOND);
}

/// Regression: `primer log follow` skipped the records of a node that was down for half a minute, and never received
/// them.
#[test]
#[ignore = "slow"]
fn log_follow_receives_records_from_returning_node() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    make_second_node_lag(world, first);
    world.cut_power(first);
    append(world, 1 - first, 2..=2);
    world.run(40 * SECOND);
    let mut page = json!({"next": 0, "provisional": "earliest"});
    let mut follow = |world: &mut World| {
        let mut got = String::new();
        for _ in 0..30 {
            let fields = json!({"from": page["next"], "provisional": page["provisional"], "wait": true});
            page = read_page(world, 1 - first, fields);
            got.extend(payloads(&page));
        }
        got
    };
    let during_outage = follow(world);
    assert!(during_outage.len() < 20 && during_outage.ends_with('2'), "{during_outage}");
    world.heal();
    world.boot(first);
    assert_eq!(follow(world), "1".repeat(21 - during_outage.len()));
}

/// Regression: the second node had not fetched the last records when the first was rolled back to an image. The first
/// node's new records filled the hole, so a group that had already consumed the original ones never received them.
#[test]
#[ignore = "slow"]
fn old_image_does_not_reuse_offsets_of_lost_records() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    let image = world.machines[first].disk.snapshot();
    append_large_during_partition(world, first);
    let reset = json!({"command": "resetGroup", "name": LOG, "group": "export", "to": 20});
    assert_eq!(world.command(first, "log", &reset)["error"], Value::Null);
    world.heal();
    let has_joined = |node: &primer::Node| node.log_infos()[0].next_offset == 20;
    world.until("the second box is in the chain", |world| world.with(1 - first, has_joined).then_some(()));
    world.all().for_each(|at| world.cut_power(at));
    world.machines[first].load_image(image);
    world.boot(first);
    world.run(5 * SECOND);
    append(world, first, 2..=4);
    world.boot(1 - first);
    world.run(15 * SECOND);
    let mut worker = subscribe(world, 1 - first, "worker", "$share/export/$log/history");
    assert_eq!(message_numbers(&take_all(world, &mut worker, 5)), [2, 3, 4]);
}

/// Regression: the first node came back briefly, as a chain of one. The second node's outbox drained into that chain,
/// and all records from the outage were lost with the first node.
#[test]
fn outbox_keeps_records_until_node_rejoins_chain() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    let second = 1 - first;
    append(world, second, 1..=1);
    world.cut_off(second);
    world.run(2 * SECOND);
    world.cut_power(first);
    world.heal();
    append(world, second, 2..=4);
    world.boot(first);
    world.run(SECOND);
    world.cut_power(first);
    world.machines[first].replace_hardware();
    world.boot(first);
    world.run(15 * SECOND);
    assert_eq!(numbers(world, second), [1, 2, 3, 4]);
}

/// Regression: the second node responded too late while the merge saturated a slow link. The chain then excluded it for
/// 30 s, even though the link was free again.
#[test]
fn node_rejoins_chain_as_soon_as_link_is_free() {
    let world = &mut two_nodes_with_log();
    let first = voter(world);
    let second = 1 - first;
    world.cut_off(second);
    let mut camera = world.connect(first, wire::connect(Version::V5, ""), &[]);
    for number in 0..100 {
        camera.send(&wire::publish(Version::V5, &format!("image/{number}"), &[0; 4000]).retain().build());
    }
    world.run(4 * SECOND);
    world.heal();
    world.slow_down();
    world.run(8 * SECOND);
    world.heal();
    world.run(5 * SECOND);
    append(world, first, 1..=3);
    world.cut_power(first);
    world.run(5 * SECOND);
    assert_eq!(numbers(world, second), [1, 2, 3]);
}

/// Regression: the first node died before the second had fetched the records from a partition. Readers and groups there
/// waited forever for those records and received nothing new.
#[test]
#[ignore = "slow"]
fn readers_and_groups_skip_records_held_only_by_dead_node() {
    for filter in ["$log/history/from/earliest", "$share/export/$log/history"] {
        let world = &mut two_nodes_with_log();
        let first = voter(world);
        let second = 1 - first;
        let mut client = subscribe(world, second, "reader", filter);
        take_all(world, &mut client, 1);
        make_second_node_lag(world, first);
        world.cut_power(first);
        append(world, second, 2..=2);
        let got = message_numbers(&take_all(world, &mut client, 40));
        assert!(got.len() < 20 && got.last() == Some(&2), "{filter}: {got:?}");
        assert_eq!(numbers(world, second).last(), Some(&2), "a full read must reach the last record");
    }
}

/// Regression: the record was both in the surviving head's tail and in its outbox. When the log recovered, a reader
/// received it a second time, after newer records.
#[test]
#[ignore = "slow"]
fn record_in_flight_when_voter_dies_is_delivered_once() {
    for filter in ["$log/history/from/earliest", "$share/export/$log/history"] {
        let world = &mut two_nodes_with_log();
        let first = voter(world);
        let second = 1 - first;
        // A voter that stops cleanly would hand over its vote. One whose disk hangs only drops out of the chain.
        world.machines[first].set_disk_hangs(true);
        append(world, second, 1..=1);
        world.machines[first].set_disk_hangs(false);
        world.run(10 * SECOND);
        let mut client = subscribe(world, second, "reader", filter);
        assert_eq!(message_numbers(&take_all(world, &mut client, 3)), [1], "{filter}");
        assert!(world.with(second, |node| node.log(LOG).unwrap().is_head()));

        world.kill(first);
        append(world, second, 2..=4);
        assert_eq!(message_numbers(&take_all(world, &mut client, 3)), [2, 3, 4], "{filter}");
        world.boot(first);
        // A group receives a provisional record again if the log accepts it before the acknowledgment arrives.
        world.run(2 * SECOND);
        append(world, second, 5..=5);
        assert_eq!(message_numbers(&take_all(world, &mut client, 10)), [5], "{filter}, after the first node returned");
    }
}
