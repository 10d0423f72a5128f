//! Statistics and output of a dry run that reads messages from stdin.

use primer_harness::cli::lines;
use serde_json::{Value, json};

use crate::rules::fixture::{TestDir, rules};

const UNITS: &str = r#"
rule("units", "yard/+", |msg| {
    let value = msg.json;
    value.celsius = round((value.temp_f - 32.0) / 1.8, 1);
    value.remove("temp_f");
    msg.json = value;
    if value.celsius > 80.0 { enqueue("alarms", msg, #{ delay: "5s" }); }
    publish("metric/" + msg.topic, msg);
    print("was " + msg.topic);
    state.incr("seen");
    ok
});
"#;

#[test]
fn dry_run_shows_changes_and_outputs() {
    let dir = TestDir::new();
    let file = dir.file("units.rhai", UNITS);
    let input =
        "{\"topic\":\"yard/7\",\"payload\":{\"temp_f\":186.8,\"door\":\"open\"},\"headers\":{\"unit\":\"F\"}}\n";
    let output = rules(&["test", &file, "--stdin", "--trace"], input);
    let shown = lines(output.text());
    for line in [
        &*format!("rule units: stage queued, on yard/+, {file}:2"),
        "messages 1 seen, 1 matched, 1 changed",
        "verdicts 1 ok",
        "outputs 2",
        "1 to $queue/alarms",
        "1 to metric/yard/7",
        "1. rule units: ok",
        "message yard/7 (QoS 0): {\"door\":\"open\",\"temp_f\":186.8}",
        "message header unit = \"F\"",
        "change + payload.celsius: 86",
        "change - payload.temp_f: 186.8",
        "print was yard/7",
        "output to $queue/alarms, after 5 s: {\"celsius\":86,\"door\":\"open\"}",
        "output to metric/yard/7: {\"celsius\":86,\"door\":\"open\"}",
        "state changed: seen",
    ] {
        assert!(shown.iter().any(|known| known == line), "no {line:?} in {}", output.stdout);
    }
    assert!(shown.iter().any(|line| line.starts_with("variable value = ")), "{}", output.stdout);
    assert!(shown.iter().any(|line| line.starts_with("time mean ")), "{}", output.stdout);
}

#[test]
fn failures_are_counted_by_reason_and_exit_nonzero() {
    let dir = TestDir::new();
    let script = r#"rule("f", "+", #{ timeout: 20 }, |msg| {
  if msg.text == "loop" { loop {} }
  if msg.text == "bad" { throw "no good"; }
  if msg.text == "gone" { return drop; }
});"#;
    let file = dir.file("f.rhai", script);
    let output = rules(&["test", &file, "--stdin", "--topic", "t", "--json"], "loop\nbad\nfine\nbad\ngone\n");
    let data = output.json_with(1);
    let rule = &data["rules"]["f"];
    assert_eq!((&data["messages"], &rule["calls"], &rule["changed"]), (&json!(5), &json!(5), &json!(0)));
    assert_eq!(rule["verdicts"], json!({"ok": 1, "drop": 1}));
    assert_eq!((&rule["failures"]["error"]["count"], &rule["failures"]["time"]["count"]), (&json!(2), &json!(1)));
    let first = rule["failures"]["error"]["first"].as_str().unwrap_or_default();
    assert!(first.starts_with("3:26: error: no good"), "{first}");
    for name in ["mean", "p99", "max"] {
        assert!(rule["micros"][name].as_f64().is_some_and(|time| time > 0.0), "{rule}");
    }
    assert!(rule["operations"]["max"].as_u64().is_some_and(|most| most >= 256), "{rule}");
    let shown = rules(&["test", &file, "--stdin", "--topic", "t"], "bad\n");
    shown.assert_stderr(1, &[]);
    assert!(shown.stdout.contains("failed      1 error; first: 3:26: error: no good"), "{}", shown.stdout);
}

#[test]
fn state_persists_and_clock_follows_message_times() {
    let dir = TestDir::new();
    let script = "rule(\"s\", \"a\", |msg| { if !state.once(\"k\", \"1h\") { return drop; } publish(\"n\", now()); });";
    let file = dir.file("s.rhai", script);
    let at = |time: u64| format!("{{\"topic\":\"a\",\"payload\":\"\",\"time\":{time}}}\n");
    let input = [1_000, 2_000, 3_700_000].map(at).concat();
    let data = rules(&["test", &file, "--stdin", "--json", "--all"], &input).json_with(0);
    let outputs: Vec<&Value> = data["cases"]
        .as_array()
        .expect("cases")
        .iter()
        .flat_map(|case| case["outputs"].as_array().into_iter().flatten())
        .map(|output| &output["message"]["payload"])
        .collect();
    assert_eq!(outputs, [&json!("1000"), &json!("3700000")]);
}

#[test]
fn tables_load_from_script_directory_or_option() {
    let dir = TestDir::new();
    let file =
        dir.file("set/t.rhai", "rule(\"t\", \"a\", |msg| { publish(\"b\", lookup(\"devices\", msg.text).room); });");
    dir.file("set/devices.csv", "id,room\n7,hall\n");
    dir.file("other/devices.json", "{\"7\":{\"room\":\"attic\"}}");
    let room = |more: &[&str]| {
        let arguments = [&["test", &file, "--stdin", "--topic", "a", "--json"], more].concat();
        rules(&arguments, "7").json_with(0)["cases"][0]["outputs"][0]["message"]["payload"].clone()
    };
    assert_eq!((room(&[]), room(&["--tables", &dir.arg("other")])), (json!("hall"), json!("attic")));
    dir.file("other/devices.json", "{");
    let wrong = rules(&["test", &file, "--stdin", "--tables", &dir.arg("other")], "");
    wrong.assert_stderr(1, &["failed to load lookup table ", "devices.json", "line 1"]);
}

#[test]
fn options_limit_cases_and_select_rules() {
    let dir = TestDir::new();
    let file = dir.file("two.rhai", "rule(\"a\", \"t\", |msg| { ok }); rule(\"b\", \"t\", |msg| { ok });");
    let input = "1\n".repeat(20);
    let count = |more: &[&str]| {
        let arguments = [&["test", &file, "--stdin", "--topic", "t", "--json"], more].concat();
        let data = rules(&arguments, &input).json_with(0);
        (data["cases"].as_array().map_or(0, Vec::len), data["rules"].as_object().map_or(0, |all| all.len()))
    };
    assert_eq!(count(&[]), (10, 2));
    assert_eq!(count(&["-n", "3", "--rule", "b"]), (3, 1));
    assert_eq!(count(&["--all"]), (40, 2));
    let shown = rules(&["test", &file, "--stdin", "--topic", "t", "--all"], &input);
    let at = |text: &str| shown.text().find(text).unwrap_or_else(|| panic!("no {text:?}"));
    assert!(at("40. rule b: ok") < at("rule a: stage queued"), "the statistics must come last");
    rules(&["test", &file, "--stdin", "--rule", "c"], "").assert_stderr(1, &["rule \"c\" not found", "a, b"]);
}

#[test]
fn invalid_arguments_and_input_lines_are_reported() {
    let dir = TestDir::new();
    let file = dir.file("a.rhai", "rule(\"a\", \"t/+\", |msg| { ok });");
    rules(&["test", &file], "").assert_stderr(2, &["--last", "--dump", "--stdin", "--live"]);
    rules(&["test", &file, "--stdin", "--last", "3"], "").assert_stderr(2, &["cannot be used with"]);
    rules(&["test", &file, "--topic", "t"], "").assert_stderr(2, &["--stdin"]);
    rules(&["test", &file, "--stdin", "--topic", "t/+"], "").assert_stderr(1, &["invalid publish topic"]);
    rules(&["test", &file, "--stdin", "--topic", "other"], "1\n").assert_stderr(1, &["no messages matched"]);
    let input = "{\"topic\":\"t/1\",\"payload\":1}\n{\"topic\":\"t/1\",\"payload\":1,\"qoss\":1}\n";
    let output = rules(&["test", &file, "--stdin"], input);
    output.assert_stderr(1, &["line 2 of standard input", "unknown field \"qoss\"", "qos"]);
    assert!(output.stdout.contains("1 seen, 1 matched"), "earlier lines must be reported: {output:?}");
}
