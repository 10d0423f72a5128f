//! Tests of keyed tables, which store the device registry.

use primer_harness::wire::{Version, connect};
use primer_harness::{Broker, Client, ScratchDir};
use serde_json::{Value, json};

use crate::dump::faults::refused;
use crate::dump::fixture::{content, lines, primer, primer_with, rows, serve, stop};
use crate::dump::queue_lines::handwritten_dump;

fn row(table: &str, key: &str, value: &str) -> String {
    json!({ "row": { "table": table, "key": key, "value": value } }).to_string()
}

/// Returns a dump that contains only these rows.
fn dump_of(rows: &[String]) -> Vec<u8> {
    let end = format!(r#""sessions":0,"queues":0,"tables":0,"rows":{},"messages":0"#, rows.len());
    handwritten_dump(&rows.iter().map(String::as_str).collect::<Vec<_>>(), &end)
}

fn device(broker: &Broker, command: &str, id: &str) -> Value {
    primer(&["device", command, id, "--json", "-p", &broker.port().to_string()]).assert_success().json()
}

fn log_in(broker: &Broker, secret: &str) -> Option<Client> {
    Client::try_open(broker.addr(), &connect(Version::V5, "pump-7").user("pump-7").password(secret.as_bytes())).ok()
}

/// Connects and disconnects the device. Returns its presence numbers: the initial one, if any, then one per change.
fn visit(broker: &Broker, secret: &str, is_known: bool) -> Vec<Value> {
    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("$device/pump-7/presence", 1);
    let mut messages = watcher.recv_publishes(is_known.into());
    let device = log_in(broker, secret).expect("the secret must be accepted");
    messages.push(watcher.recv());
    device.disconnect();
    messages.push(watcher.recv());
    let number = |text: String| serde_json::from_str::<Value>(&text).expect("JSON")["number"].clone();
    messages.iter().map(|message| number(message.text())).collect()
}

#[test]
fn restored_device_keeps_secret_and_presence_number() {
    let dir = ScratchDir::new("dump");
    let first = dir.arg("first");
    let second = dir.arg("second");
    let broker = serve(&first);
    let added = device(&broker, "create", "pump-7");
    let secret = added["devices"][0]["secret"].as_str().expect("a secret");
    device(&broker, "create", "removed");
    device(&broker, "rm", "removed");
    assert_eq!(visit(&broker, secret, false), [1, 2]);
    stop(broker);
    let dump = primer(&["backup", "--data", &first]).assert_success().stdout;
    let all = lines(&dump);
    let registered = all.iter().filter(|line| line["row"]["table"] == "devices/registry");
    assert_eq!(registered.map(|line| &line["row"]["key"]).collect::<Vec<_>>(), ["pump-7"]);
    let end = &all.last().expect("the dump is empty")["end"];
    assert_eq!([&end["rows"], &end["messages"], &end["left_out"]], [rows(&dump), 0, 0], "{end}");
    primer_with(&["restore", "--data", &second, "-"], &dump).assert_success();
    assert_eq!(primer(&["store", "check", "--json", "--data", &second]).assert_success().json()["messages"], 0);
    assert_eq!(content(&primer(&["backup", "--data", &second]).assert_success().stdout), content(&dump));
    let broker = serve(&second);
    assert_eq!(visit(&broker, secret, true), [2, 3, 4]);
    assert!(log_in(&broker, "wrong").is_none(), "the device must still be registered");
    stop(broker);
}

#[test]
fn merge_replaces_rows_individually() {
    let dir = ScratchDir::new("dump");
    let data = dir.arg("data");
    let kept = row("t", "kept", "AAAA");
    let other = row("u", "both", "");
    let there = dump_of(&[row("t", "both", "b2xk"), kept.clone(), other.clone()]);
    primer_with(&["restore", "--data", &data, "-"], &there).assert_success();
    let replacing = row("t", "both", "bmV3");
    let added = row("t", "added", "");
    let dump = dump_of(&[replacing.clone(), added.clone()]);
    primer_with(&["restore", "--data", &data, "-"], &dump).failed_with(&["3 device rows", "0 messages", "--merge"]);
    primer_with(&["restore", "--merge", "--data", &data, "-"], &dump).assert_success();
    let merged = dump_of(&[replacing, added, kept, other]);
    assert_eq!(content(&primer(&["backup", "--data", &data]).assert_success().stdout), content(&merged));
    let stats = primer(&["store", "stats", "--json", "--data", &data]).assert_success().json();
    assert_eq!([&stats["rows"], &stats["messages"], &stats["records_damaged"]], [4, 0, 0], "{stats}");
    let tables = json!([{ "name": "t", "entries": 3, "bytes": 19 }, { "name": "u", "entries": 1, "bytes": 4 }]);
    assert_eq!(stats["keyed_tables"], tables);
    let text = String::from_utf8(primer(&["store", "stats", "--data", &data]).assert_success().stdout).expect("text");
    assert!(text.contains("  keyed table t\n"), "{text}");
}

#[test]
#[ignore = "slow"]
fn invalid_rows_are_reported_with_line_number() {
    let dir = ScratchDir::new("dump");
    let good = row("t", "k", "dg==");
    let longest = "A".repeat(1_398_100);
    for (lines, expected) in [
        (vec![good.clone(), good.clone()], ["line 3", "duplicate row \"k\" in table \"t\"", "unique keys"]),
        (vec![row(&"t".repeat(256), "k", "")], ["line 2", "256 bytes", "at most 255 bytes"]),
        (vec![row("t\0", "k", "")], ["line 2", "invalid table name \"t\\0\"", "without U+0000"]),
        (vec![row("t", &"k".repeat(1_025), "")], ["line 2", "key in table \"t\" is 1025 bytes", "at most 1,024 bytes"]),
        (vec![row("t", "k", &format!("{longest}AAA="))], ["line 2", "is 1048577 bytes", "at most 1,048,576"]),
    ] {
        refused(&dir, &dump_of(&lines), &expected);
    }
    let none = r#""sessions":0,"queues":0,"tables":0,"messages":0"#;
    refused(&dir, &handwritten_dump(&[&good], none), &["line 3", "missing field `rows`"]);
    refused(
        &dir,
        &handwritten_dump(&[&good], &format!(r#"{none},"rows":2"#)),
        &["is corrupt", "rows is 1", "expected 2"],
    );
    let largest = dump_of(&[row("t", "k", &format!("{longest}AA=="))]);
    primer_with(&["restore", "--data", &dir.arg("target"), "--disk-limit", "40M", "-"], &largest).assert_success();
}
