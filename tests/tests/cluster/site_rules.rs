//! A rule on a pair loses nothing when a disk hangs, and an alarm lists whatever has stalled.

use std::{
    thread,
    time::{Duration, Instant},
};

use primer_harness::{
    Client,
    cli::{self, against},
    peers,
};

use super::{
    fixture::{apply, await_messages, await_ready, eventually, leader_of},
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
