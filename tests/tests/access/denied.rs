//! Tests publishes, subscriptions and wills that the ACL denies.

use primer_harness::wire::{Will, connect, prop::user_property, publish};
use primer_harness::{Client, Launch, ScratchDir, Version};

fn serve(config: &str) -> primer_harness::Broker {
    let folder = ScratchDir::new("denied");
    folder.write("acl", "topic read #\ntopic write a/#\n");
    folder.write("primer.toml", format!("[access]\nacl_file = 'acl'\n{config}"));
    Launch::new().args(&["--config", &folder.arg("primer.toml")]).start()
}

/// Before MQTT 5.0 the broker cannot report a denied publish, so it closes the connection unless configured otherwise.
#[test]
fn denied_publish_closes_v311_connection() {
    let broker = serve("");
    let mut client = Client::v311(broker.addr(), "old");
    client.send(b"\x32\x06\0\x01b\0\x07x");
    client.expect_closed();
}

#[test]
fn denied_publish_is_acked_and_dropped_when_configured() {
    let broker = serve("denied_publish = 'drop'\n");
    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("#", 2);
    let mut client = Client::v311(broker.addr(), "old");
    for qos in 0..=2 {
        assert_eq!(client.publish("b", "denied", qos), 0);
    }
    assert_eq!(client.publish("a/1", "allowed", 1), 0);
    assert_eq!(watcher.recv().topic, "a/1");
    watcher.expect_no_publish_before_ping();
    // An MQTT 5.0 client receives the reason code.
    assert_eq!(Client::v5(broker.addr(), "new").publish("b", "denied", 1), 0x87);
}

/// The log lists what an ACL file denies, so that its author can debug it. The lines are rate limited, because a device
/// that retries forever would flood the log.
#[test]
fn denials_are_logged_with_rate_limit() {
    let broker = serve("");
    let mut client = Client::v5(broker.addr(), "curious");
    assert_eq!(client.publish("b", "denied", 1), 0x87);
    let _line = broker.wait_for_line(r#"client="curious"}: publish rejected topic="b" qos=1 retain=false"#);
    assert_eq!(client.subscribe("$SYS/#", 1), 0x87);
    let _line = broker.wait_for_line(r##"subscription rejected client="curious" filter="$SYS/#""##);
    let started = std::time::Instant::now();
    for _ in 0..500 {
        client.publish("b", "denied", 1);
    }
    // At most 10 lines per second. The first and the last second may be partial, and the loop may take any time.
    let lines = broker.stderr().lines().filter(|line| line.contains("publish rejected")).count() as u64;
    let lines_max = 10 * (started.elapsed().as_secs() + 3);
    assert!(lines <= lines_max, "{lines} lines");
}

/// The broker rejects a client whose will is denied, and logs the client's ID. With `denied_publish = 'drop'`, it
/// accepts the client without its will.
#[test]
fn denied_will_rejects_client_or_is_dropped() {
    for (config, is_accepted) in [("", false), ("denied_publish = 'drop'\n", true)] {
        let broker = serve(config);
        for version in [Version::V311, Version::V5] {
            let will = Will::new("b", b"gone").qos(1).retain();
            let opened = Client::try_open(broker.addr(), &connect(version, "boiler").will(will));
            assert_eq!(opened.is_ok(), is_accepted, "{version:?}");
        }
        let line = broker.wait_for_line(r#"client="boiler"}: not authorized to publish to will topic"#);
        assert!(line.contains(r#"topic="b" qos=1 retain=true"#), "{line}");
    }
}

/// A rejected publish closes a 3.1.1 client's connection. The log used to report only that the connection had closed.
#[test]
fn rejected_publish_is_logged_with_topic_and_reason() {
    let broker = serve("");
    for (topic, why) in [("$share/g/x", "publishing to this topic is not allowed"), ("b", "not authorized")] {
        let mut client = Client::v311(broker.addr(), "old");
        client.send(&publish(Version::V311, topic, b"x").qos(1, 1).build());
        client.expect_closed();
        let line = format!(r#"client="old"}}: publish rejected topic="{topic}" qos=1 retain=false error={why}"#);
        let _line = broker.wait_for_line(&line);
    }
}

/// A message sent to a queue can carry the topic that its consumers see. Denials caused by that topic used to go
/// unlogged.
#[test]
fn denied_topic_of_queued_message_is_logged() {
    let folder = ScratchDir::new("denied-shown");
    folder.write("acl", "topic write $queue/jobs\n");
    folder.write("primer.toml", "[access]\nacl_file = 'acl'\n");
    let broker = Launch::new().args(&["--config", &folder.arg("primer.toml")]).start();
    let mut client = Client::v5(broker.addr(), "boiler");
    assert_eq!(client.publish_with("$queue/jobs", "x", 1, &[user_property("primer-topic", "b")]), 0x87);
    let line = r#"client="boiler"}: publish rejected topic="b" qos=1 retain=false error=not authorized"#;
    let _line = broker.wait_for_line(line);
}

/// Node-RED forwards a job's properties, including its original topic.
#[test]
fn worker_can_forward_job_with_unwritable_original_topic() {
    let folder = ScratchDir::new("denied-relay");
    folder.write("acl", "topic read $queue/in\ntopic $queue/out\n");
    folder.write("primer.toml", "[access]\nacl_file = 'acl'\n");
    let broker = Launch::new().args(&["--config", &folder.arg("primer.toml")]).start();
    let mut client = Client::v5(broker.addr(), "flow");
    client.subscribe("$queue/in", 1);
    assert_eq!(client.publish_with("$queue/out", "x", 1, &[user_property("primer-topic", "sensors/7")]), 0);
    client.subscribe("$queue/out/#", 1);
    assert_eq!(client.recv().topic, "$queue/out", "the denied topic must be hidden");
}
