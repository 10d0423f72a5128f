//! Dry runs that take their messages from a dump or from a running broker.

use std::io::Read;
use std::time::Duration;

use primer_harness::cli::{end, run, start};
use primer_harness::{Broker, Client, Launch};
use serde_json::{Value, json};

use crate::rules::fixture::{TestDir, rules};

const RULES: &str = r#"
rule("jobs", "$queue/jobs", |msg| { publish("done", #{ p: msg.priority, k: msg.key, from: msg.client }); ok });
rule("state", "state/+", |msg| { publish("copy/" + msg.topic, msg); ok });
rule("dead", "$dead/jobs", |msg| { publish("why", msg.dead.reason); ok });
"#;

/// Creates a data directory with queued messages, dead letters and retained messages.
fn filled(dir: &TestDir) -> String {
    let data = dir.arg("data");
    let mut broker = Launch::new().args(&["--data", &data, "--set", "node.drain_timeout=0"]).start();
    let port = broker.port().to_string();
    let queue = |words: &[&str]| {
        let output = run(&[&["queue"], words, &["-p", &port]].concat(), b"");
        assert_eq!(output.code, Some(0), "{output:?}");
    };
    queue(&["put", "jobs", "-m", "bad", "--topic", "state/job"]);
    queue(&["get", "jobs", "--reject"]);
    queue(&["put", "jobs", "-m", "one", "--priority", "7", "--key", "k"]);
    queue(&["put", "other", "-m", "two"]);
    let mut client = Client::v5(broker.addr(), "publisher");
    client.publish_retained("state/pump", "on", 1);
    client.disconnect();
    broker.terminate();
    assert!(broker.wait(Duration::from_secs(30)).is_some_and(|status| status.success()));
    data
}

fn payloads(data: &Value, rule: &str) -> Vec<Value> {
    let cases = data["cases"].as_array().expect("cases").iter().filter(|case| case["rule"] == json!(rule));
    cases.map(|case| case["outputs"][0]["message"]["payload"].clone()).collect()
}

#[test]
fn dry_run_reads_queued_and_retained_messages_from_dump() {
    let dir = TestDir::new();
    let data = filled(&dir);
    let file = dir.file("r.rhai", RULES);
    let plain = dir.arg("dump.jsonl");
    let packed = dir.arg("dump.jsonl.gz");
    for dump in [&plain, &packed] {
        assert_eq!(run(&["backup", "--data", &data, dump], b"").code, Some(0));
        let json = rules(&["test", &file, "--dump", dump, "--json"], "").json_with(0);
        assert_eq!(payloads(&json, "dead"), [json!("rejected")]);
        // The dead letter also matches on its original topic.
        assert_eq!(payloads(&json, "state"), [json!("bad"), json!("on")]);
        let [done] = &payloads(&json, "jobs")[..] else { panic!("{json}") };
        assert!(done.as_str().is_some_and(|done| done.contains("\"k\":\"k\",\"p\":7")), "{done}");
        assert_eq!(json["messages"], json!(4));
    }
    let json = rules(&["test", &file, "--dump", &plain, "--queue", "jobs", "--json"], "").json_with(0);
    assert_eq!((&json["messages"], &json["rules"]["jobs"]["calls"]), (&json!(1), &json!(1)));
    let contents = std::fs::read_to_string(&plain).expect("the dump");
    let json = rules(&["test", &file, "--dump", "-", "--json"], &contents).json_with(0);
    assert_eq!(json["messages"], json!(4));
    let none = rules(&["test", &file, "--dump", &plain, "--queue", "jbos"], "");
    none.assert_stderr(1, &["no messages for queue \"jbos\""]);
    let half = &contents[..contents.len() / 2];
    let cut = rules(&["test", &file, "--dump", &dir.file("half.jsonl", half)], "");
    cut.assert_stderr(1, &["half.jsonl", "is truncated"]);
    rules(&["test", &file, "--dump", &file], "").assert_stderr(1, &["r.rhai", "not a Primer backup"]);
    rules(&["test", &file, "--dump", &dir.arg("missing")], "")
        .assert_stderr(1, &["failed to open dump ", "missing", "No such file"]);
}

#[test]
fn live_dry_run_uses_only_new_publishes() {
    let dir = TestDir::new();
    let broker = Broker::start();
    let file = dir.file("r.rhai", RULES);
    let mut client = Client::v5(broker.addr(), "publisher");
    client.publish_retained("state/old", "before", 1);
    let port = broker.port().to_string();
    let arguments = ["rule", "test", &file, "--live", "3", "--all", "--json", "-p", &port];
    let mut child = start(&arguments);
    // There is no way to know when the dry run subscribes, so keep publishing until it exits.
    let mut stdout = child.stdout.take().expect("its output");
    let reader = std::thread::spawn(move || {
        let mut text = String::new();
        stdout.read_to_string(&mut text).map(|_| text)
    });
    while !reader.is_finished() {
        client.publish("state/new", "now", 1);
        client.publish("elsewhere", "no", 1);
        std::thread::sleep(Duration::from_millis(50));
    }
    let text = reader.join().expect("the reader").expect("text");
    let output = end(child);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.stderr.contains("\"jobs\": `--live` cannot read from queue \"jobs\""), "{output:?}");
    let json: Value = serde_json::from_str(&text).expect("JSON");
    let seen = payloads(&json, "state");
    assert!(!seen.is_empty() && seen.iter().all(|payload| payload == "now"), "{json}");
    // The dry run didn't publish anything.
    assert_eq!(client.publish("copy/nobody", "", 0), 0);
    rules(&["test", &file, "--live", "1", "--rule", "jobs", "-p", &port], "")
        .assert_stderr(1, &["requires at least one rule with a topic filter"]);
}

#[test]
fn unreachable_broker_is_reported() {
    let dir = TestDir::new();
    let file = dir.file("r.rhai", RULES);
    let port = primer_harness::port::free_port().to_string();
    for arguments in [
        &["ls"][..],
        &["apply", &file],
        &["apply", &file, "--check"],
        &["show", "r.rhai", "--version", "1"],
        &["rollback", "r.rhai"],
        &["rm", "r.rhai"],
        &["reload"],
        &["stats", "jobs"],
        &["trace", "jobs", "--topic", "a/#", "-n", "3", "--seconds", "5"],
        &["state", "jobs", "--reset"],
        &["test", &file, "--last", "10"],
    ] {
        rules(&[arguments, &["-p", &port]].concat(), "").assert_stderr(1, &["failed to connect to 127.0.0.1"]);
    }
    rules(&["trace", "-n", "101"], "").assert_stderr(2, &["1..=100"]);
    rules(&["trace", "--seconds", "301"], "").assert_stderr(1, &["between 1 and 300, got 301"]);
    rules(&["trace", "--topic", "a/#/b"], "").assert_stderr(1, &["invalid topic filter \"a/#/b\""]);
    rules(&["apply", "-"], "").assert_stderr(1, &["--name NAME"]);
}
