//! mosquitto's command-line clients, with MQTT 3.1, 3.1.1 and 5.0.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use primer_harness::{Broker, Client, SILENCE, TIMEOUT, peers};

use crate::interop::support::{Output, PROGRAM_TIMEOUT, Program};

/// All protocol versions, as spelled for `-V`.
const VERSIONS: [&str; 3] = ["mqttv31", "mqttv311", "mqttv5"];

/// Exit code of `mosquitto_sub` when its timeout (`-W`) expires.
const TIMED_OUT: i32 = 27;

fn program(broker: &Broker, name: &str, args: &[&str]) -> Command {
    let mut command = peers::command(name);
    command.args(["-h", "127.0.0.1", "-p", &broker.port().to_string()]).args(args);
    command
}

/// Publishes with `mosquitto_pub`.
#[track_caller]
fn publish(broker: &Broker, args: &[&str]) {
    publish_lines(broker, args, "");
}

/// Publishes with `mosquitto_pub`, which reads `input` from stdin (`-l`, `-s`).
#[track_caller]
fn publish_lines(broker: &Broker, args: &[&str], input: &str) {
    let mut command = program(broker, "mosquitto_pub", args);
    Program::start_with_input(&mut command, input.as_bytes()).succeed();
}

/// Runs `mosquitto_sub` to completion and asserts that it succeeds.
#[track_caller]
fn run_sub(broker: &Broker, args: &[&str]) -> Output {
    Program::start(&mut program(broker, "mosquitto_sub", args)).succeed()
}

/// Starts `mosquitto_sub` and waits until it has subscribed. To detect that, it also subscribes to a probe topic that
/// it doesn't print. The broker answers a publish to that topic with 0x10 until there is a subscriber.
#[track_caller]
fn start_sub(broker: &Broker, args: &[&str]) -> Program {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let ready = format!("ready/{}", NUMBER.fetch_add(1, Ordering::Relaxed));
    let mut command = program(broker, "mosquitto_sub", args);
    let sub = Program::start(command.args(["-t", &ready, "-T", &ready]));
    let mut prober = Client::v5(broker.addr(), &ready.replace('/', "-"));
    let deadline = Instant::now() + TIMEOUT;
    while prober.publish(&ready, "", 1) == 0x10 {
        assert!(Instant::now() < deadline, "mosquitto_sub did not subscribe within {TIMEOUT:?}: {sub:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
    sub
}

#[track_caller]
fn wait_for_output_lines(sub: Program) -> Vec<String> {
    sub.succeed().lines()
}

fn check_delivery_at_each_qos(version: &str) {
    let broker = Broker::start();
    for qos in ["0", "1", "2"] {
        let sub = start_sub(&broker, &["-V", version, "-q", qos, "-t", "a/b", "-C", "3", "-F", "%t %q %r %p"]);
        publish_lines(&broker, &["-V", version, "-q", qos, "-t", "a/b", "-l"], "one\ntwo\nthree\n");
        let wanted = ["one", "two", "three"].map(|text| format!("a/b {qos} 0 {text}"));
        assert_eq!(wait_for_output_lines(sub), wanted, "{version} at QoS {qos}");
    }
}

#[test]
#[ignore = "needs mosquitto"]
fn version_31_delivers_at_each_qos() {
    check_delivery_at_each_qos("mqttv31");
}

#[test]
#[ignore = "needs mosquitto"]
fn version_311_delivers_at_each_qos() {
    check_delivery_at_each_qos("mqttv311");
}

#[test]
#[ignore = "needs mosquitto"]
fn version_5_delivers_at_each_qos() {
    check_delivery_at_each_qos("mqttv5");
}

#[test]
#[ignore = "needs mosquitto"]
fn lower_qos_applies_across_protocol_versions() {
    let broker = Broker::start();
    for (from, to) in [("mqttv31", "mqttv5"), ("mqttv5", "mqttv31"), ("mqttv311", "mqttv5")] {
        for (published, subscribed, wanted) in [("2", "1", "1"), ("0", "2", "0"), ("1", "2", "1")] {
            let args = ["-V", to, "-q", subscribed, "-t", "x", "-C", "1", "-F", "%q %p"];
            let sub = start_sub(&broker, &args);
            publish(&broker, &["-V", from, "-q", published, "-t", "x", "-m", "hi"]);
            let lines = wait_for_output_lines(sub);
            assert_eq!(lines, [format!("{wanted} hi")], "from {from} at QoS {published} to {to} at QoS {subscribed}");
        }
    }
}

#[test]
#[ignore = "needs mosquitto"]
fn retained_message_is_replaced_and_removed() {
    let broker = Broker::start();
    for version in VERSIONS {
        let publish_retained = |args: &[&str]| {
            let head = ["-V", version, "-r", "-q", "1", "-t", "kept/here"];
            publish(&broker, &[&head, args].concat());
        };
        let sub = |args: &[&str]| {
            let head = ["-V", version, "-q", "1", "-t", "kept/#", "-F", "%t %r %p"];
            Program::start(&mut program(&broker, "mosquitto_sub", &[&head, args].concat())).wait(PROGRAM_TIMEOUT)
        };
        publish_retained(&["-m", "first"]);
        publish_retained(&["-m", "second"]);
        let output = sub(&["-C", "1"]);
        assert_eq!(output.lines(), ["kept/here 1 second"], "{version}");
        publish_retained(&["-n"]);
        let output = sub(&["-W", "1"]);
        assert_eq!((output.code, output.text().as_str()), (Some(TIMED_OUT), ""), "{version}: {}", output.stderr);
    }
}

#[test]
#[ignore = "needs mosquitto"]
fn wildcards_match_only_expected_topics() {
    let broker = Broker::start();
    for version in VERSIONS {
        let filters = ["-t", "a/+/c", "-t", "b/#", "-t", "+/one"];
        let head = ["-V", version, "-q", "1", "-C", "6", "-F", "%t"];
        let sub = start_sub(&broker, &[&head[..], &filters].concat());
        // The last topic makes the subscriber exit, so it comes after the topics that must not match.
        for topic in ["a/c", "a/b/c", "a//c", "a/b/c/d", "b", "b/x/y", "c/one", "one", "$b/one", "a/c/c"] {
            publish(&broker, &["-V", version, "-q", "1", "-t", topic, "-m", "x"]);
        }
        assert_eq!(wait_for_output_lines(sub), ["a/b/c", "a//c", "b", "b/x/y", "c/one", "a/c/c"], "{version}");
    }
}

#[test]
#[ignore = "needs mosquitto"]
fn will_is_published_on_kill_but_not_on_normal_disconnect() {
    let broker = Broker::start();
    for version in VERSIONS {
        let mut watcher = Client::v5(broker.addr(), "watcher");
        assert_eq!(watcher.subscribe(&format!("wills/{version}/#"), 2), 2);
        let with_will = |topic: &str| {
            let will = ["--will-topic", topic, "--will-payload", "gone", "--will-qos", "2", "--will-retain"];
            start_sub(&broker, &[&["-V", version, "-t", "x"], &will[..]].concat())
        };
        let left = with_will(&format!("wills/{version}/left"));
        // mosquitto_sub 2.0.11 sends DISCONNECT from its signal handler, and deadlocks if it is still writing
        // SUBSCRIBE.
        left.await_idle();
        left.terminate();
        left.wait(PROGRAM_TIMEOUT);
        if version == "mqttv5" {
            // On SIGTERM the client sends DISCONNECT 0x04, which publishes the will.
            assert_eq!(watcher.recv().topic, format!("wills/{version}/left"));
        }
        let killed_topic = format!("wills/{version}/killed");
        with_will(&killed_topic).kill9();
        let will = watcher.recv();
        assert_eq!((will.topic.as_str(), will.text().as_str(), will.qos), (killed_topic.as_str(), "gone", 2));
        watcher.expect_no_publish_before_ping();
        let kept = run_sub(&broker, &["-V", version, "-t", &killed_topic, "-C", "1", "-F", "%r %p"]);
        assert_eq!(kept.lines(), ["1 gone"]);
    }
}

#[test]
#[ignore = "needs mosquitto"]
fn persistent_session_queues_messages_while_offline() {
    let broker = Broker::start();
    for version in VERSIONS {
        for qos in ["1", "2"] {
            let topic = format!("off/{version}/{qos}");
            let id = format!("sleeper-{version}-{qos}");
            let session = ["-V", version, "-c", "-i", &id, "-q", qos, "-t", &topic];
            run_sub(&broker, &[&session[..], &["-E"]].concat());
            let lines: String = (0..50).map(|number| format!("{number}\n")).collect();
            publish_lines(&broker, &["-V", version, "-q", qos, "-t", &topic, "-l"], &lines);
            publish(&broker, &["-V", version, "-q", "0", "-t", &topic, "-m", "not kept"]);
            let output = run_sub(&broker, &[&session[..], &["-C", "50", "-F", "%q %p"]].concat());
            let wanted: Vec<String> = (0..50).map(|number| format!("{qos} {number}")).collect();
            assert_eq!(output.lines(), wanted, "{version} at QoS {qos}");
        }
    }
}

#[test]
#[ignore = "needs mosquitto"]
fn v5_properties_are_forwarded_unchanged() {
    let broker = Broker::start();
    let format = "%C|%R|%D|%E|%P|%F|%p";
    let sub = start_sub(&broker, &["-V", "mqttv5", "-q", "1", "-t", "props", "-C", "2", "-F", format]);
    let properties: Vec<&str> = [
        ["content-type", "text/plain; charset=utf-8"].as_slice(),
        &["response-topic", "answers/here"],
        &["correlation-data", "c0ffee"],
        &["message-expiry-interval", "3600"],
        &["payload-format-indicator", "1"],
        &["user-property", "key", "value"],
        &["user-property", "key", "zweiter Wert ü"],
        &["user-property", "", ""],
    ]
    .into_iter()
    .flat_map(|property| ["-D", "publish"].into_iter().chain(property.iter().copied()))
    .collect();
    let head = ["-V", "mqttv5", "-q", "1", "-t", "props", "-m", "payload"];
    publish(&broker, &[&head, &properties[..]].concat());
    publish(&broker, &["-V", "mqttv311", "-q", "1", "-t", "props", "-m", "plain"]);
    let lines = wait_for_output_lines(sub);
    let users = "key:value key:zweiter Wert ü :";
    let wanted = format!("text/plain; charset=utf-8|answers/here|c0ffee|3600|{users}|1|payload");
    assert_eq!(lines, [wanted, "||||||plain".to_owned()]);
}

#[test]
#[ignore = "needs mosquitto"]
fn request_is_answered_via_response_topic() {
    let broker = Broker::start();
    let mut server = Client::v5(broker.addr(), "server");
    server.subscribe("ask", 1);
    let args = ["-V", "mqttv5", "-q", "1", "-t", "ask", "-e", "answers/1", "-m", "2+2"];
    let mut command = program(&broker, "mosquitto_rr", &args);
    let requester = Program::start(&mut command);
    let question = server.recv();
    let reply_to = primer_harness::wire::prop::text(&question.props, primer_harness::wire::prop::RESPONSE_TOPIC);
    assert_eq!((question.text().as_str(), reply_to), ("2+2", Some("answers/1")));
    server.publish("answers/1", "4", 1);
    assert_eq!(requester.succeed().lines(), ["4"]);
}

/// Returns pseudo-random binary data.
fn noise(length: usize) -> Vec<u8> {
    primer_random::Random::new(1).bytes(length)
}

fn check_large_payload_round_trip(version: &str, qos: &str, megabytes: usize) {
    let broker = Broker::start();
    let payload = noise(megabytes * 1024 * 1024);
    let file = broker.dir().join("payload");
    std::fs::write(&file, &payload).expect("failed to write the payload file");
    let sub = start_sub(&broker, &["-V", version, "-q", qos, "-t", "large", "-C", "1", "-N"]);
    let file = file.to_string_lossy().into_owned();
    publish(&broker, &["-V", version, "-q", qos, "-t", "large", "-r", "-f", &file]);
    let output = sub.succeed();
    assert_eq!(output.stdout.len(), payload.len(), "{version} at QoS {qos}");
    assert!(output.stdout == payload, "{version} at QoS {qos}: the payload was changed");
    let kept = run_sub(&broker, &["-V", version, "-q", qos, "-t", "large", "-C", "1", "-N"]);
    assert!(kept.stdout == payload, "the retained payload was changed");
}

#[test]
#[ignore = "needs mosquitto"]
fn five_megabyte_payload_round_trips() {
    check_large_payload_round_trip("mqttv311", "2", 5);
    check_large_payload_round_trip("mqttv5", "0", 5);
}

#[test]
#[ignore = "needs mosquitto"]
fn fifteen_megabyte_payload_round_trips() {
    check_large_payload_round_trip("mqttv5", "1", 15);
    check_large_payload_round_trip("mqttv31", "0", 15);
}

#[test]
#[ignore = "needs mosquitto"]
fn ten_thousand_lines_arrive_in_order() {
    let broker = Broker::start();
    for (version, qos) in [("mqttv311", "0"), ("mqttv5", "1"), ("mqttv31", "2")] {
        let wanted: Vec<String> = (0..10_000).map(|number| format!("line {number}")).collect();
        let sub = start_sub(&broker, &["-V", version, "-q", qos, "-t", "lines", "-C", "10000"]);
        publish_lines(&broker, &["-V", version, "-q", qos, "-t", "lines", "-l"], &wanted.join("\n"));
        let lines = wait_for_output_lines(sub);
        assert!(lines == wanted, "{version} at QoS {qos}: wrong count or order ({} lines)", lines.len());
    }
}

/// Two groups consume from a queue. A worker in the first group is killed repeatedly with messages in flight.
#[test]
#[ignore = "needs mosquitto"]
fn killed_worker_messages_are_redelivered_to_its_group() {
    const COUNT: usize = 2_000;
    for (version, qos) in [("mqttv311", "1"), ("mqttv311", "2"), ("mqttv5", "1"), ("mqttv5", "2")] {
        let broker = Broker::start();
        let worker = |group: &str, more: &[&str]| {
            let filter = format!("$share/{group}/$queue/jobs");
            let args = ["-V", version, "-q", qos, "-t", &filter];
            let mut command = program(&broker, "mosquitto_sub", &[&args[..], more].concat());
            Program::start(&mut command)
        };
        // Create both groups before publishing, because a group created later starts with only the remaining messages.
        let mut groups = Client::v5(broker.addr(), "groups");
        assert_eq!(groups.subscribe_with(&[("$share/a/$queue/jobs", 1), ("$share/b/$queue/jobs", 1)], &[]), [1, 1]);
        groups.disconnect();
        let numbers: String = (0..COUNT).map(|number| format!("{number}\n")).collect();
        publish_lines(&broker, &["-V", version, "-q", "1", "-t", "$queue/jobs", "-l"], &numbers);
        let mut killed = Vec::new();
        for _ in 0..5 {
            let victim = worker("a", &[]);
            std::thread::sleep(Duration::from_millis(30));
            killed.extend(victim.kill9_and_read());
        }
        let steady = worker("a", &["-W", "2"]);
        let other = worker("b", &["-C", &COUNT.to_string()]);
        assert_eq!(other.succeed().lines().len(), COUNT, "{version} QoS {qos}");
        let rest = steady.wait(PROGRAM_TIMEOUT);
        assert_eq!(rest.code, Some(TIMED_OUT));
        let all: std::collections::BTreeSet<String> = killed.iter().cloned().chain(rest.lines()).collect();
        println!("{version} QoS {qos}: {} to the killed, {} to the other", killed.len(), rest.lines().len());
        // mosquitto acknowledges (PUBACK, PUBCOMP) a message before printing it, so a kill may lose a line.
        // Unacknowledged messages go to the other workers.
        assert!(all.len() >= COUNT - 5 && all.len() <= COUNT, "{version} QoS {qos}: {} of {COUNT}", all.len());
        let mut probe = Client::v5(broker.addr(), "probe");
        probe.subscribe("$browse/jobs", 0);
        probe.expect_no_publish(SILENCE / 4);
    }
}
