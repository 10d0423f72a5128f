//! A log on two boxes whose first box dies at a bad moment: before the second one is a replica again, or during an
//! append.

use primer_harness::wire::{self, Version};
use serde_json::{Value, json};

use super::logs::{append, numbers, numbers_of, subscribe, take_all, two_nodes_with_a_log, voter};
use crate::world::{SECOND, World, software::LOG};

/// Regression: the voter died before the other box was back in the chain. That box could not read its own records.
#[test]
fn a_box_that_the_chain_has_left_out_reads_what_it_has() {
    let world = &mut two_nodes_with_a_log();
    let first = voter(world);
    let second = 1 - first;
    append(world, second, 1..=1);
    world.cut_off(second);
    world.run(SECOND + SECOND / 2);
    // Long enough to learn of the new chain, and too short to join it.
    world.heal();
    world.run(SECOND);
    world.cut_power(first);
    append(world, second, 2..=2);
    assert_eq!(numbers(world, second), [1, 2]);

    let first_page = read_page(world, second, json!({}));
    assert_eq!((texts(&first_page), &first_page["has_provisional"]), (vec!["1"], &json!(true)), "{first_page}");
    let next_page = read_page(world, second, json!({"from": first_page["next"], "provisional": "earliest"}));
    assert_eq!(texts(&next_page), ["2"]);
}

/// Returns a page of the command behind `primer log read` and `primer log follow`.
fn read_page(world: &mut World, at: usize, mut fields: Value) -> Value {
    fields["command"] = json!("read");
    fields["name"] = json!(LOG);
    fields["payload_max"] = json!(1);
    let mut response = world.command(at, "log", &fields);
    assert_eq!(response["error"], Value::Null);
    response["data"].take()
}

fn texts(page: &Value) -> Vec<&str> {
    page["records"].as_array().unwrap().iter().map(|record| record["text"].as_str().unwrap()).collect()
}

/// Lets the first box take 20 large records with the number 1 in a cut.
fn append_large_in_cut(world: &mut World, first: usize) {
    world.cut_off(1 - first);
    let mut camera = world.connect(first, wire::connect(Version::V5, ""), &[]);
    for pid in 1..=20 {
        camera.send(&wire::publish(Version::V5, "n/x", format!("{:<50000}", 1).as_bytes()).qos(1, pid).build());
    }
    world.run(2 * SECOND + SECOND / 2);
}

/// Lets the second box miss large records, and come back over a link that is too thin to fetch them.
fn leave_second_box_behind(world: &mut World, first: usize) {
    append_large_in_cut(world, first);
    world.heal();
    world.network.lock().links.bandwidth = Some(1_000);
    world.run(4 * SECOND);
}

/// Regression: `primer log follow` passed over the records of a box that was off for half a minute, and never got them.
#[test]
#[ignore = "slow"]
fn the_command_that_follows_a_log_gets_the_records_of_a_box_that_returns() {
    let world = &mut two_nodes_with_a_log();
    let first = voter(world);
    leave_second_box_behind(world, first);
    world.cut_power(first);
    append(world, 1 - first, 2..=2);
    world.run(40 * SECOND);
    let mut page = json!({"next": 0, "provisional": "earliest"});
    let mut follow = |world: &mut World| {
        let mut got = String::new();
        for _ in 0..30 {
            let fields = json!({"from": page["next"], "provisional": page["provisional"], "wait": true});
            page = read_page(world, 1 - first, fields);
            got.extend(texts(&page));
        }
        got
    };
    let during_outage = follow(world);
    assert!(during_outage.len() < 20 && during_outage.ends_with('2'), "{during_outage}");
    world.heal();
    world.boot(first);
    assert_eq!(follow(world), "1".repeat(21 - during_outage.len()));
}

/// Regression: the second box had not fetched the last records when the first one went back to an image. The new
/// records of that box filled the hole, and a group that had had the real ones never got them.
#[test]
#[ignore = "slow"]
fn records_of_an_old_image_do_not_take_the_offsets_of_records_that_are_lost() {
    let world = &mut two_nodes_with_a_log();
    let first = voter(world);
    let image = world.machines[first].disk.snapshot();
    append_large_in_cut(world, first);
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
    assert_eq!(numbers_of(&take_all(world, &mut worker, 5)), [2, 3, 4]);
}

/// Regression: the first box came back for a moment, as a chain of one. The outbox of the second box emptied itself
/// into that chain, and the records of the whole outage died with the first box.
#[test]
fn an_outbox_keeps_its_records_until_its_box_is_back_in_the_chain() {
    let world = &mut two_nodes_with_a_log();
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
    world.machines[first].replace_box();
    world.boot(first);
    world.run(15 * SECOND);
    assert_eq!(numbers(world, second), [1, 2, 3, 4]);
}

/// Regression: the second box answered too late while the merge filled a thin link. The chain then left it out for 30
/// s, although the link was free again.
#[test]
fn a_box_joins_the_chain_as_soon_as_its_link_is_free() {
    let world = &mut two_nodes_with_a_log();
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

/// Regression: the first box died before the second one had fetched the records of a cut. Readers and groups there
/// waited for these records for ever, and got nothing new.
#[test]
#[ignore = "slow"]
fn readers_and_groups_do_not_wait_for_ever_for_records_that_only_a_dead_box_has() {
    for filter in ["$log/history/from/earliest", "$share/export/$log/history"] {
        let world = &mut two_nodes_with_a_log();
        let first = voter(world);
        let second = 1 - first;
        let mut client = subscribe(world, second, "reader", filter);
        take_all(world, &mut client, 1);
        leave_second_box_behind(world, first);
        world.cut_power(first);
        append(world, second, 2..=2);
        let got = numbers_of(&take_all(world, &mut client, 40));
        assert!(got.len() < 20 && got.last() == Some(&2), "{filter}: {got:?}");
        assert_eq!(numbers(world, second).last(), Some(&2), "a read up to the end");
    }
}

/// Regression: the record was in the tail of the surviving head, and in its outbox. A reader got it a second time when
/// the log was back, after newer records.
#[test]
#[ignore = "slow"]
fn a_record_that_is_under_way_when_the_first_box_dies_comes_once() {
    for filter in ["$log/history/from/earliest", "$share/export/$log/history"] {
        let world = &mut two_nodes_with_a_log();
        let first = voter(world);
        let second = 1 - first;
        // A voter that stops cleanly would pass its vote on. One whose disk hangs only drops out of the chain.
        world.machines[first].set_disk_hangs(true);
        append(world, second, 1..=1);
        world.machines[first].set_disk_hangs(false);
        world.run(10 * SECOND);
        let mut client = subscribe(world, second, "reader", filter);
        assert_eq!(numbers_of(&take_all(world, &mut client, 3)), [1], "{filter}");
        assert!(world.with(second, |node| node.log(LOG).unwrap().is_head()));

        world.kill(first);
        append(world, second, 2..=4);
        assert_eq!(numbers_of(&take_all(world, &mut client, 3)), [2, 3, 4], "{filter}");
        world.boot(first);
        // A group gets a provisional record again if the log takes it before the acknowledgement has arrived.
        world.run(2 * SECOND);
        append(world, second, 5..=5);
        assert_eq!(numbers_of(&take_all(world, &mut client, 10)), [5], "{filter}, with the first box");
    }
}
