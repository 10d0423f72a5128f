//! Tests rules, which run on one node, fail over to another, and run on both sides of a partition.

use primer::Node;
use serde_json::json;

use super::{
    clients::{
        await_queue, await_ready, connect, expect_no_publish, expect_numbers, message, publish_numbers, receive, split,
        start, try_receive,
    },
    logs::voter,
};
use crate::{
    schedule::Workload,
    world::{Connection, SECOND, World, request, responses},
};

/// Input queue of the rule `r`.
const INPUT: &str = "rules/r";

const SILENT_FRIDGES: &str = r#"silence("r", "fridge/+", "2s", |msg| { publish("out", msg.level(1)); ok });"#;

/// Applies a script that defines the rule `r`, and waits until both nodes have it.
#[track_caller]
fn apply(world: &mut World, script: &str) {
    let response = world.command(0, "rules", &json!({"command": "applyScript", "name": "script", "text": script}));
    assert!(response.get("error").is_none(), "{response}");
    for at in world.all() {
        await_queue(world, at, INPUT, "consumers", 2);
    }
}

#[track_caller]
fn pair_with(script: &str) -> World {
    let mut world = start(2, &[Workload::Rule]);
    apply(&mut world, script);
    world
}

/// Returns the node that runs the rule `r`, according to node `at`.
#[track_caller]
fn leader(world: &mut World, at: usize) -> usize {
    let leader_id = |node: &Node| node.infos().iter().find(|queue| &*queue.name == INPUT)?.leader;
    let id = world.until("the rule has a leader", |world| world.with(at, leader_id));
    world.machines.iter().position(|machine| machine.id == id).unwrap()
}

#[track_caller]
fn await_input_processed(world: &mut World, at: usize) {
    await_queue(world, at, INPUT, "messages", 0);
    // The other node learns of the last calls a little later.
    world.run(SECOND / 5);
}

#[test]
#[ignore = "slow"]
fn rule_state_survives_failover() {
    let world = &mut pair_with(r#"rule("r", "in", |msg| { publish("out", `${state.incr("n")}`); ok });"#);
    for counts in [1..301, 301..601] {
        let dead = leader(world, 0);
        let mut reader = connect(world, 1 - dead, &["out"]);
        for at in world.all() {
            publish_numbers(world, at, "in", 0..100);
        }
        await_input_processed(world, 1 - dead);
        world.kill(dead);
        publish_numbers(world, 1 - dead, "in", 0..100);
        expect_numbers(world, &mut reader, counts);
        world.boot(dead);
        for at in world.all() {
            await_ready(world, at);
        }
    }
}

/// Waits up to ten seconds for a report. Another fridge keeps publishing, so that the node knows it hasn't been
/// unplugged.
#[track_caller]
fn next_report(world: &mut World, at: usize, reader: &mut Connection) -> String {
    let report = world.within(10 * SECOND, |world| {
        publish_numbers(world, at, "fridge/working", 0..1);
        world.within(SECOND / 5, |_| try_receive(reader))
    });
    report.unwrap().text()
}

#[test]
#[ignore = "slow"]
fn silence_is_reported_once_across_failover() {
    let world = &mut pair_with(SILENT_FRIDGES);
    let dead = leader(world, 0);
    let mut reader = connect(world, 1 - dead, &["out"]);
    for at in world.all() {
        publish_numbers(world, at, "fridge/0", 0..1);
    }
    expect_numbers(world, &mut reader, 0..1);
    publish_numbers(world, 1 - dead, "fridge/1", 0..1);
    await_input_processed(world, 1 - dead);
    world.kill(dead);
    assert_eq!(next_report(world, 1 - dead, &mut reader), "1");
    expect_no_publish(world, &mut reader, SECOND);
}

/// Regression: a node that had run the rule before didn't wake up, and reported a silence up to a minute late.
#[test]
#[ignore = "slow"]
fn former_leader_reports_silence_on_time_after_failback() {
    let world = &mut pair_with(SILENT_FRIDGES);
    let first = leader(world, 0);
    let mut reader = connect(world, first, &["out"]);
    publish_numbers(world, first, "fridge/0", 0..1);
    expect_numbers(world, &mut reader, 0..1);
    drop(reader);
    for command in ["drain", "resume"] {
        let response = world.command(first, "cluster", &json!({"command": command}));
        assert!(response["error"].is_null(), "{response}");
    }
    assert_eq!(leader(world, first), 1 - first);
    let mut reader = connect(world, first, &["out"]);
    publish_numbers(world, first, "fridge/1", 0..1);
    await_input_processed(world, first);
    world.kill(1 - first);
    assert_eq!(next_report(world, first, &mut reader), "1");
}

#[test]
#[ignore = "slow"]
fn rules_and_delayed_messages_run_on_both_sides_of_partition() {
    let world = &mut pair_with(r#"rule("r", "in/+", |msg| { publish("out", `${state.incr(msg.level(1))}`); ok });"#);
    let mut readers = [0, 1].map(|at| connect(world, at, &["out"]));
    let mut waiting = [0, 1].map(|at| connect(world, at, &["later"]));
    let topics = ["in/left", "in/right"];
    for topic in topics {
        publish_numbers(world, 0, topic, 0..10);
        readers.iter_mut().for_each(|reader| expect_numbers(world, reader, 1..11));
    }
    await_input_processed(world, 0);

    split(world, &[0, 1]);
    for (at, topic) in topics.into_iter().enumerate() {
        publish_numbers(world, at, topic, 0..10);
        expect_numbers(world, &mut readers[at], 11..21);
        publish_numbers(world, at, "$delayed/1/later", 0..3);
        expect_numbers(world, &mut waiting[at], 0..3);
        publish_numbers(world, at, "$delayed/600/later", 0..1);
    }

    split(world, &[0, 0]);
    for at in world.all() {
        await_queue(world, at, "$delayed", "messages", 2);
        await_input_processed(world, at);
    }
    readers.iter_mut().for_each(|reader| expect_numbers(world, reader, 11..21)); // the outputs of the other side
    for (at, topic) in topics.into_iter().enumerate() {
        publish_numbers(world, 1 - at, topic, 0..1);
        readers.iter_mut().for_each(|reader| expect_numbers(world, reader, 21..22));
    }
}

/// Publishes a reading from each sensor about four times per second.
#[track_caller]
fn publish_for(world: &mut World, steps: u64, sensors: &mut [(Connection, &str)]) {
    let end = world.steps + steps;
    while world.steps < end {
        for (sensor, topic) in &mut *sensors {
            sensor.send(&message(topic, "1").qos(1, 1).build());
            assert_eq!(world.until("a PUBACK", |_| sensor.next()).reason(), Some(0));
        }
        world.run(SECOND / 5);
    }
}

/// Regression: each side of a partition reported the other side's working sensors.
#[test]
#[ignore = "slow"]
fn silence_reports_only_stopped_sensors_across_partition() {
    // The last rule receives the readings through another rule, which hides the node they were published on.
    let script = r#"silence("r", "sensors/+", "4s", |msg| { publish("silent", msg.topic); ok });
        rule("copy", "sensors/+", |msg| { publish("copies/" + msg.level(1), msg.payload); ok });
        silence("chained", "copies/+", "4s", |msg| { publish("silent", msg.topic); ok });"#;
    let world = &mut pair_with(script);
    let mut subscribers = [0, 1].map(|at| connect(world, at, &["silent"]));
    let mut operators = [0, 1].map(|at| connect(world, at, &[]));
    let mut sensors =
        [(0, "sensors/a"), (1, "sensors/b"), (1, "sensors/c")].map(|(at, topic)| (connect(world, at, &[]), topic));
    publish_for(world, SECOND, &mut sensors);

    world.cut_off(0);
    publish_for(world, 10 * SECOND, &mut sensors);
    // The sensors keep publishing while the operators wait for their responses.
    for operator in &mut operators {
        operator.send(&request("broker", &[json!({"command": "getOverview"})]));
    }
    publish_for(world, 10 * SECOND, &mut sensors);
    for (operator, subscriber) in operators.iter_mut().zip(&mut subscribers) {
        assert_eq!(try_receive(subscriber), None);
        let overview = responses(&receive(world, operator).payload).remove(0);
        let alarms = overview["data"]["alarms"].as_array().unwrap();
        let stalled = alarms.iter().find(|alarm| alarm["name"] == "stalled").and_then(|alarm| alarm["text"].as_str());
        assert!(stalled.is_some_and(|text| text.contains(r#"silence rule "r""#)), "{alarms:?}");
    }

    publish_for(world, 5 * SECOND, &mut sensors[..2]);
    world.heal();
    publish_for(world, 20 * SECOND, &mut sensors[..2]);
    for subscriber in &mut subscribers {
        let mut reports: Vec<String> =
            std::iter::from_fn(|| try_receive(subscriber)).map(|report| report.text()).collect();
        reports.sort();
        assert_eq!(reports, ["copies/c", "sensors/c"]);
    }
}

/// Regression: the rule processed nothing while the log's only voter was down, even though other readers continued.
#[test]
#[ignore = "slow"]
fn rule_on_log_continues_after_voter_dies() {
    let world = &mut start(2, &[Workload::Rule, Workload::Log]);
    apply(world, r#"rule("r", "log history", |msg| { publish("out", msg.payload); ok });"#);
    let first = voter(world);
    let second = 1 - first;
    let mut subscriber = connect(world, second, &["out"]);
    publish_numbers(world, second, "n/x", 0..10);
    expect_numbers(world, &mut subscriber, 0..10);
    world.run(3 * SECOND); // until the rule's position is replicated

    world.kill(first);
    publish_numbers(world, second, "n/x", 10..210);
    expect_numbers(world, &mut subscriber, 10..210);

    world.boot(first);
    world.await_fully_connected();
    for at in world.all() {
        await_ready(world, at);
    }
    publish_numbers(world, second, "n/x", 210..220);
    expect_numbers(world, &mut subscriber, 210..220);
    expect_no_publish(world, &mut subscriber, 5 * SECOND);
}
