//! Tests of tables, which hold a node's non-queue data, such as the scripts and state of mapping rules.

use std::fs;

use primer_harness::{Broker, Client, Launch, ScratchDir};
use serde_json::{Value, json};

use crate::dump::faults::refused;
use crate::dump::fixture::{content, lines, primer, primer_with, serve, stop};
use crate::dump::large::measured;
use crate::dump::queue_lines::handwritten_dump;

const NOTHING_ELSE: &str = r#""sessions":0,"queues":0,"tables":1,"rows":0,"messages":0"#;

/// Returns a rule that counts messages.
fn counter_rule(output: &str) -> String {
    format!(
        r#"rule("count", "in/+", |msg| {{
            let n = state.get("n", 0) + 1;
            state.set("n", n);
            enqueue("{output}", `${{n}}`);
            ok
        }});"#
    )
}

/// Starts a broker whose rules directory contains the script.
fn serve_rules(dir: &ScratchDir, data: &str, name: &str, script: &str) -> Broker {
    let rules = dir.file("rules");
    // The directory may not exist.
    let _ = fs::remove_dir_all(&rules);
    fs::create_dir_all(&rules).expect("a directory");
    fs::write(rules.join(name), script).expect("a script");
    Launch::new().args(&["--rules", &dir.arg("rules"), "--data", data, "--set", "node.drain_timeout=0"]).start()
}

/// Publishes the given number of messages, then receives the same number from `queue`.
#[track_caller]
fn publish_and_receive(broker: &Broker, messages: usize, queue: &str) -> Vec<String> {
    let mut client = Client::v5(broker.addr(), "client");
    for _ in 0..messages {
        assert_eq!(client.publish("in/a", "", 1), 0);
    }
    assert!(client.subscribe(&format!("$queue/{queue}"), 1) < 0x80);
    let payloads = client.recv_publishes(messages).iter().map(|message| message.text()).collect();
    client.ping();
    client.disconnect();
    payloads
}

/// Returns the sorted names of the tables in a dump.
fn names(dump: &[u8]) -> Vec<String> {
    let tables = lines(dump).into_iter().filter(|line| line.get("table").is_some());
    let mut names: Vec<String> =
        tables.map(|line| line["table"]["name"].as_str().expect("a name").to_owned()).collect();
    names.sort();
    names
}

fn table(name: &str, entries: &[(&str, &str)]) -> String {
    let entries: Vec<Value> = entries.iter().map(|(key, value)| json!({ "key": key, "value": value })).collect();
    json!({ "table": { "name": name, "entries": entries } }).to_string()
}

#[test]
#[ignore = "slow"]
fn rule_state_survives_restore() {
    let dir = ScratchDir::new("dump");
    let first = dir.arg("first");
    let second = dir.arg("second");
    let broker = serve_rules(&dir, &first, "count.rhai", &counter_rule("out"));
    assert_eq!(publish_and_receive(&broker, 3, "out"), ["1", "2", "3"]);
    stop(broker);
    let dump = primer(&["backup", "--data", &first]).assert_success().stdout;
    assert_eq!(names(&dump), ["$definition-files", "rule/count", "rules", "rules/active"]);
    let lines = lines(&dump);
    let end = &lines.last().expect("the dump is empty")["end"];
    assert_eq!((&end["tables"], &end["left_out"]), (&json!(4), &json!(0)), "{end}");
    // Tables come after all other lines except the messages.
    let kinds = lines.iter().map(|line| line.as_object().and_then(|line| line.keys().next()).expect("a kind").as_str());
    let place_of = |kind| kinds.clone().position(|line_kind| line_kind == kind);
    assert!(place_of("queue") < place_of("table"), "{:?}", kinds.collect::<Vec<_>>());
    primer_with(&["restore", "--data", &second, "-"], &dump).assert_success();
    primer(&["store", "check", "--data", &second]).assert_success();
    assert_eq!(content(&primer(&["backup", "--data", &second]).assert_success().stdout), content(&dump));
    let broker = serve(&second);
    assert_eq!(publish_and_receive(&broker, 2, "out"), ["4", "5"]);
    stop(broker);
    // The dumped store is unchanged.
    let broker = serve(&first);
    assert_eq!(publish_and_receive(&broker, 1, "out"), ["4"]);
    stop(broker);
}

/// A merge replaces a rule's entire state and the entire set of scripts.
#[test]
#[ignore = "slow"]
fn merge_replaces_whole_tables() {
    let dir = ScratchDir::new("dump");
    let from = dir.arg("from");
    let into = dir.arg("into");
    let broker = serve_rules(&dir, &from, "count.rhai", &counter_rule("out"));
    assert_eq!(publish_and_receive(&broker, 3, "out"), ["1", "2", "3"]);
    stop(broker);
    let dump = primer(&["backup", "--data", &from]).assert_success().stdout;
    let script = counter_rule("other").replace("\"n\"", "\"m\"")
        + r#"rule("only", "in/+", |msg| { state.set("seen", true); enqueue("only", "yes"); ok });"#;
    let broker = serve_rules(&dir, &into, "other.rhai", &script);
    assert_eq!(publish_and_receive(&broker, 1, "other"), ["1"]);
    stop(broker);
    primer_with(&["restore", "--data", &into, "-"], &dump).failed_with(&["not empty", "6 tables", "--merge"]);
    let merge = ["restore", "--merge", "--data", &into, "-"];
    primer_with(&merge, &dump).assert_success();
    primer(&["store", "check", "--data", &into]).assert_success();
    let merged = primer(&["backup", "--data", &into]).assert_success().stdout;
    assert_eq!(names(&merged), ["$definition-files", "rule/count", "rule/only", "rules", "rules/active"]);
    let of = |dump: &[u8], name: &str| -> Value {
        lines(dump).into_iter().find(|line| line["table"]["name"] == name).expect("the table")
    };
    for name in ["rule/count", "rules", "rules/active"] {
        assert_eq!(of(&merged, name), of(&dump, name));
    }
    // Merging again gives the same result.
    primer_with(&merge, &dump).assert_success();
    assert_eq!(names(&primer(&["backup", "--data", &into]).assert_success().stdout), names(&merged));
    let broker = serve(&into);
    assert_eq!(publish_and_receive(&broker, 1, "out"), ["4"]);
    stop(broker);
}

#[test]
fn empty_table_is_treated_as_absent() {
    let dir = ScratchDir::new("dump");
    let data = dir.arg("data");
    let restore = ["restore", "--data", &data, "-"];
    primer_with(&restore, &handwritten_dump(&[&table("t", &[])], NOTHING_ELSE)).assert_success();
    assert!(names(&primer(&["backup", "--data", &data]).assert_success().stdout).is_empty());
    primer_with(&restore, &handwritten_dump(&[&table("t", &[("k", "dg==")])], NOTHING_ELSE)).assert_success();
    assert_eq!(names(&primer(&["backup", "--data", &data]).assert_success().stdout), ["t"]);
    primer_with(&restore, &handwritten_dump(&[&table("u", &[])], NOTHING_ELSE))
        .failed_with(&["0 messages", "1 table,"]);
    // In a merge, an empty table replaces a non-empty one.
    let merge = ["restore", "--merge", "--data", &data, "-"];
    primer_with(&merge, &handwritten_dump(&[&table("u", &[("k", "")])], NOTHING_ELSE)).assert_success();
    primer_with(&merge, &handwritten_dump(&[&table("t", &[])], NOTHING_ELSE)).assert_success();
    assert_eq!(names(&primer(&["backup", "--data", &data]).assert_success().stdout), ["u"]);
}

#[test]
#[ignore = "slow"]
fn invalid_tables_are_reported_with_line_number() {
    let dir = ScratchDir::new("dump");
    let good = table("t", &[("k", "dg==")]);
    let long = "k".repeat(1_025);
    let longest = "A".repeat(699_052);
    let too_long = format!("{}AA==", &longest[..699_048]); // 524,287 bytes
    for (lines, expected) in [
        (vec![good.clone(), good.clone()], vec!["line 3", "duplicate table \"t\"", "unique"]),
        (vec![table("t", &[("k", ""), ("k", "")])], vec!["line 2", "duplicate key \"k\"", "unique keys"]),
        (vec![table("t", &[("", "")])], vec!["line 2", "key in table \"t\" is 0 bytes", "1 to 1,024 bytes"]),
        (vec![table("t", &[(&long, "")])], vec!["line 2", "key in table \"t\" is 1025 bytes", "1 to 1,024 bytes"]),
        (vec![table("t", &[("k", &longest)])], vec!["line 2", "\"k\"", "is 524289 bytes", "at most 524,288"]),
        (vec![table(&"t".repeat(256), &[])], vec!["line 2", "256 bytes", "at most 255 bytes"]),
        (vec![table("t", &[("k", "?")])], vec!["line 2", "invalid base64"]),
        (vec![good.replace("dg==", "dg=")], vec!["line 2", "invalid base64"]),
        (vec![good.replace("\"key\"", "\"color\":1,\"key\"")], vec!["line 2", "unknown field `color`"]),
        (vec![good.replace("\"name\"", "\"color\":1,\"name\"")], vec!["line 2", "unknown field `color`"]),
        (vec![good.replace("\"value\":\"dg==\"", "\"value\":7")], vec!["line 2", "a base64 string"]),
        (vec![good.replace(",\"value\":\"dg==\"", "")], vec!["line 2", "missing field `value`"]),
        (vec![r#"{"table":{"name":"t"}}"#.to_owned()], vec!["line 2", "missing field `entries`"]),
    ] {
        let lines: Vec<&str> = lines.iter().map(|line| &**line).collect();
        refused(&dir, &handwritten_dump(&lines, NOTHING_ELSE), &expected);
    }
    let keys: Vec<String> = (0..17).map(|n| n.to_string()).collect();
    let many: Vec<(&str, &str)> = keys.iter().map(|key| (&**key, &*too_long)).collect();
    let expected = ["line 2", "table \"t\" is too large (8912903 bytes)", "at most 8,388,608"];
    refused(&dir, &handwritten_dump(&[&table("t", &many)], NOTHING_ELSE), &expected);
    let none = r#""sessions":0,"queues":0,"messages":0"#;
    refused(
        &dir,
        &handwritten_dump(&[&good], &NOTHING_ELSE.replace('1', "2")),
        &["is corrupt", "tables is 1", "expected 2"],
    );
    refused(&dir, &handwritten_dump(&[&good], none), &["line 3", "missing field `tables`"]);
}

/// With maximum-size tables, the process needs memory for one dump line on top of the store's own memory.
#[test]
#[ignore = "slow"]
fn maximum_size_tables_restore_in_bounded_memory() {
    let dir = ScratchDir::new("dump");
    let file = dir.arg("dump");
    let data = dir.arg("data");
    let other = dir.arg("other");
    let value = "A".repeat(699_048) + "AAA="; // 524,288 bytes
    let last = "A".repeat(699_000); // 524,250
    let keys: Vec<String> = (0..16).map(|n| format!("{n:02}")).collect();
    let mut entries: Vec<(&str, &str)> = keys.iter().map(|key| (&**key, &*value)).collect();
    entries[15].1 = &last;
    let lines: Vec<String> = ["a", "b"].iter().map(|name| table(name, &entries)).collect();
    let lines: Vec<&str> = lines.iter().map(|line| &**line).collect();
    let dump = handwritten_dump(&lines, &NOTHING_ELSE.replace('1', "2"));
    fs::write(dir.file("dump"), &dump).expect("a file");
    for args in [
        vec!["restore", "--data", &data, "--disk-limit", "1G", &file],
        vec!["backup", "--data", &data, &other],
        vec!["store", "stats", "--data", &data],
    ] {
        let (took, peak_kib) = measured(&args);
        println!("{:8} {:6.2} s  {peak_kib:6} KiB of memory at most", args[0], took.as_secs_f64());
        assert!(peak_kib < 160 << 10, "{args:?} used {peak_kib} KiB of memory");
    }
    assert_eq!(content(&fs::read(&other).expect("a dump")), content(&dump));
    primer(&["store", "check", "--data", &data]).assert_success();
}

#[test]
fn store_stats_list_tables() {
    let dir = ScratchDir::new("dump");
    let data = dir.arg("data");
    let tables =
        [table("small", &[("k", "dg=="), ("l", "")]), table("large", &[("key", "AAAAAAAA")]), table("no", &[])];
    let tables: Vec<&str> = tables.iter().map(|table| &**table).collect();
    let dump = handwritten_dump(&tables, &NOTHING_ELSE.replace('1', "3"));
    primer_with(&["restore", "--data", &data, "-"], &dump).assert_success();
    let stats = primer(&["store", "stats", "--json", "--data", &data]).assert_success().json();
    for (name, number) in [("named_tables", 2), ("in_named_tables", 3), ("table_bytes", 12), ("records_damaged", 0)] {
        assert_eq!(stats[name], number, "{name} in {stats}");
    }
    let large = ("large", 1, 9);
    let small = ("small", 2, 3);
    let table_json =
        |(name, entries, bytes): (&str, u64, u64)| json!({ "name": name, "entries": entries, "bytes": bytes });
    assert_eq!(stats["tables"], json!([table_json(large), table_json(small)]));
    let by = ["store", "stats", "--json", "--by", "messages", "--top", "1", "--data", &data];
    assert_eq!(primer(&by).assert_success().json()["tables"], json!([table_json(small)]));
    let text = String::from_utf8(primer(&["store", "stats", "--data", &data]).assert_success().stdout).expect("text");
    assert!(text.contains("  3 entries, 12 bytes\n") && text.contains("  table large\n"), "{text}");
}
