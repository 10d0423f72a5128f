//! Rules produce the same results on a pair as on a single node, and an alarm lists whatever has stalled.

use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

use primer_harness::{
    Client, SILENCE,
    cli::{self, against},
    peers,
};
use serde_json::Value;

use super::{
    fixture::{apply, await_messages, await_ready, eventually, expect_numbers, leader_of},
    site::Site,
};

/// Publishes a reading from each sensor about 20 times per second. Returns the number of readings.
fn publish_for(duration: Duration, sensors: &mut [(Client, &str)]) -> u64 {
    let end = Instant::now() + duration;
    let mut readings = 0;
    while Instant::now() < end {
        for (client, topic) in &mut *sensors {
            assert_eq!(client.publish(topic, "1", 1), 0);
            readings += 1;
        }
        thread::sleep(Duration::from_millis(50));
    }
    readings
}

/// Keeps the sensors publishing while `action` runs, so that they do not fall silent however long it takes.
fn publish_during(sensors: &mut [(Client, &str)], action: impl FnOnce() + Send) {
    thread::scope(|scope| {
        let action = scope.spawn(action);
        while !action.is_finished() {
            publish_for(Duration::from_millis(100), sensors);
        }
    });
}

/// Regression: readings from the node with the slower clock reopened windows that had already closed.
#[test]
#[ignore = "needs faketime"]
fn windows_close_once_when_clocks_differ() {
    let site = Site::with_clocks(["+0", "-1"]);
    let script = r#"rule("r", "meters/+", #{ every: "2s" }, |msg| {
        if !msg.tick { state.collect("all", 1, "2s"); }
        for window in state.closed() { publish("windows", window); }
        ok
    });"#;
    apply(&site.nodes, script);
    let mut subscriber = site.subscriber(0, "windows");
    let mut meters = [(site.client(0), "meters/0"), (site.client(1), "meters/1")];
    let readings = publish_for(Duration::from_secs(7), &mut meters);

    let (mut starts, mut counted) = (BTreeSet::new(), 0);
    while counted < readings {
        let window: Value = serde_json::from_str(&subscriber.recv().text()).expect("JSON");
        assert!(starts.insert(window["time"].as_u64()), "window closed twice: {window}");
        counted += window["count"].as_u64().expect("a count");
    }
    assert_eq!(counted, readings);
}

/// Regression: each side of a partition reported the other side's working sensors.
#[test]
#[ignore = "slow"]
fn silence_reports_only_stopped_sensors_across_partition() {
    let site = Site::start();
    // The second rule receives the readings through another rule, which hides the node they were published on.
    let script = r#"silence("r", "sensors/+", "4s", |msg| { publish("silent", msg.topic); ok });
        rule("copy", "sensors/+", |msg| { publish("copies/" + msg.level(1), msg.payload); ok });
        silence("chained", "copies/+", "4s", |msg| { publish("silent", msg.topic); ok });"#;
    apply(&site.nodes, script);
    let mut subscribers = [0, 1].map(|at| site.subscriber(at, "silent"));
    let mut sensors =
        [(0, "sensors/a"), (1, "sensors/b"), (1, "sensors/c")].map(|(at, topic)| (site.client(at), topic));
    publish_for(Duration::from_secs(1), &mut sensors);

    site.split();
    publish_for(Duration::from_secs(10), &mut sensors);
    publish_during(&mut sensors, || {
        for (at, subscriber) in subscribers.iter_mut().enumerate() {
            subscriber.expect_no_publish_before_ping();
            let alarm = site.alarm(at, "stalled").expect("an alarm");
            assert!(alarm["text"].as_str().expect("a string").contains(r#"silence rule "r""#), "{alarm}");
        }
    });

    publish_for(Duration::from_secs(5), &mut sensors[..2]);
    publish_during(&mut sensors[..2], || site.heal());
    publish_for(Duration::from_secs(6), &mut sensors[..2]);
    publish_during(&mut sensors[..2], || {
        for subscriber in &mut subscribers {
            let mut reports = [subscriber.recv().text(), subscriber.recv().text()];
            reports.sort();
            assert_eq!(reports, ["copies/c", "sensors/c"]);
            subscriber.expect_no_publish(SILENCE);
        }
    });
}

/// Regression: when the disk recovered, the commit that had been waiting for it overwrote the newer count.
#[test]
#[ignore = "needs strace"]
fn counter_loses_nothing_while_leader_disk_hangs() {
    let site = Site::start();
    let script = r#"rule("r", "meters/+", |msg| {
        let count = state.incr("readings");
        publish(if msg.topic == "meters/last" { "total" } else { "count" }, count);
        ok
    });"#;
    apply(&site.nodes, script);
    let leader = leader_of(&site.nodes[0], "rules/r");
    let mut subscriber = site.subscriber(1 - leader, "total");
    let mut meter = [(site.client(1 - leader), "meters/0")];
    let mut readings = publish_for(Duration::from_secs(1), &mut meter);

    let hang = "-f -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter=60s -p";
    let mut strace = peers::command("strace");
    let mut strace = strace.args(hang.split(' ')).arg(site.nodes[leader].pid().to_string()).spawn().expect("strace");
    let deadline = Instant::now() + Duration::from_secs(40);
    while !site.nodes[leader].stderr().contains("disk is stalled") && Instant::now() < deadline {
        readings += publish_for(Duration::from_secs(1), &mut meter);
    }
    readings += publish_for(Duration::from_secs(6), &mut meter);
    // The delayed call continues when its tracer exits.
    strace.kill().and_then(|()| strace.wait()).expect("failed to stop strace");
    drop(site.nodes[leader].wait_for_line("disk is no longer stalled"));
    site.nodes.iter().for_each(await_ready);

    // Rules keep order only within a topic, so the last reading could overtake a backlog.
    await_messages(&site.nodes[1 - leader], "rules/r", 0);
    assert_eq!(meter[0].0.publish("meters/last", "1", 1), 0);
    let total: u64 = subscriber.recv().text().parse().expect("a number");
    assert!(total > readings, "counted {total} of {} readings", readings + 1);
}

/// Regression: the rule processed nothing while the log's only voter was down, even though other readers continued.
#[test]
#[ignore = "slow"]
fn rule_on_log_continues_after_first_node_dies() {
    let mut site = Site::start();
    against(&site.nodes[0], "log create history --bind in").text();
    apply(&site.nodes, r#"rule("r", "log history", |msg| { publish("out", msg.payload); ok });"#);
    let mut subscriber = site.subscriber(1, "out");
    let mut publisher = site.client(1);
    let mut publish = |numbers: std::ops::Range<u32>| {
        for number in numbers {
            assert_eq!(publisher.publish("in", number.to_string(), 1), 0);
        }
    };
    publish(0..10);
    expect_numbers(&mut subscriber, 0..10);
    await_messages(&site.nodes[1], "rules/r", 0);
    eventually("the rule's position is replicated", || {
        against(&site.nodes[1], "log show history --json").json()["groups"][0]["lag"] == 0
    });
    site.nodes.iter().for_each(await_ready);

    site.nodes[0].kill9();
    publish(10..210);
    expect_numbers(&mut subscriber, 10..210);

    site.nodes[0].start_again();
    site.heal();
    publish(210..220);
    expect_numbers(&mut subscriber, 210..220);
    subscriber.expect_no_publish(SILENCE);
}

/// Regression: at-most-once queues stalled when their leader died, and no alarm mentioned them. Later, the commands in
/// the hint lacked `-p`, so they went to the wrong node if both nodes shared a machine.
#[test]
#[ignore = "slow"]
fn stalled_alarm_lists_everything_and_its_command_resumes_it() {
    let mut site = Site::start();
    against(&site.nodes[0], "log create history --bind in").text();
    against(&site.nodes[0], "bridge create uplink mqtt://127.0.0.1:1 --out up --node node0").text();
    // Queue names determine the leaders, so try names until each node leads a queue.
    let mut queues = [None, None];
    for name in (0..32).map(|number| format!("once{number}")) {
        against(&site.nodes[0], &format!("queue create {name} --at-most-once")).text();
        drop(site.subscriber(1, &format!("$queue/{name}")));
        queues[leader_of(&site.nodes[1], &name)].get_or_insert(name);
        if queues.iter().all(Option::is_some) {
            break;
        }
    }
    let [stalled, running] = queues.map(|queue| queue.expect("each node must lead a queue"));
    site.nodes.iter().for_each(await_ready);
    assert_eq!(site.alarm(1, "stalled"), None);

    site.nodes[0].kill9();
    let mut worker = site.subscriber(1, &format!("$queue/{stalled}"));
    assert_eq!(site.client(1).publish(&format!("$queue/{stalled}"), "job", 1), 0);
    let field = |name: &str| Some(site.alarm(1, "stalled")?[name].as_str()?.to_owned());
    let items = [&format!("at-most-once queue {stalled:?}"), r#"log "history""#, r#"pinned bridge "uplink""#];
    eventually("the alarm lists all items", || {
        field("text").is_some_and(|text| items.iter().all(|item| text.contains(item)))
    });
    assert!(!field("text").expect("an alarm").contains(&format!("{running:?}")));
    worker.expect_no_publish_before_ping();

    let hint = field("hint").expect("an alarm");
    let commands: Vec<&str> = hint.split('`').filter_map(|part| part.strip_prefix("primer ")).collect();
    assert_eq!(commands.len(), 2, "{hint}");
    for command in commands {
        cli::run(&command.split(' ').collect::<Vec<_>>(), b"").text();
    }
    assert_eq!(worker.recv().text(), "job");
    eventually("the alarms clear", || site.alarm(1, "stalled").is_none() && site.alarm(1, "log_blocked").is_none());
}
