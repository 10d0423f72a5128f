//! The requests that `primer rule` sends to a broker, and what it prints for the responses.

use primer_harness::cli::{CommandOutput, lines};
use serde_json::{Value, json};

use crate::rules::answering::FakeRulesBroker;
use crate::rules::fixture::{TestDir, rules};

/// Runs a command against the broker; also returns the requests that the broker received.
#[track_caller]
fn run(broker: &FakeRulesBroker, words: &[&str]) -> (CommandOutput, Vec<Value>) {
    let output = rules(&[words, &["-p", &broker.port()]].concat(), "");
    (output, broker.asked())
}

fn rule(id: &str) -> Value {
    json!({
        "id": id, "source": "yard/+", "stage": "queued", "script": "units.rhai", "line": 8, "queue": null,
        "on_error": "DeadLetter", "timeout_ms": 1_000, "waiting": 12, "targets": [],
        "stats": {"calls": 2, "ok": 1, "dropped": 0, "retried": 0, "dead": 0, "refused": 0, "passed": 0, "outputs": 0,
            "outputs_refused": 0, "commits_failed": 0, "rested": 0, "operations": 60, "micros": 30, "micros_max": 20,
            "failures": {"error": 1}},
        "is_resting": false, "last_failure": "9:21: error: no",
    })
}

#[test]
fn scripts_are_applied_shown_and_rolled_back() {
    let dir = TestDir::new();
    let file = dir.file("units.rhai", "rule(\"units\", \"yard/+\", |msg| { ok });");
    let broker = FakeRulesBroker::start(json!({
        "applyScript": {"version": 3, "rules": ["units"], "warnings": ["two rules see it"]},
        "getScript": {"name": "units.rhai", "version": 3, "text": "// nothing"},
        "rollbackScript": {"version": 2},
        "removeScript": {},
        "reload": {"loaded": ["a.rhai"], "removed": [],
            "failed": [{"name": "b.rhai", "error": "b.rhai:1:2: no\n1 | x"}]},
    }));
    let (output, asked) = run(&broker, &["apply", &file]);
    assert_eq!(output.stdout, "applied script \"units.rhai\" as version 3 (rules: units)\n");
    assert_eq!((output.code, &*output.stderr), (Some(0), "warning: two rules see it\n"));
    let text = "rule(\"units\", \"yard/+\", |msg| { ok });";
    let wanted = json!({"command": "applyScript", "name": "units.rhai", "text": text, "check": false});
    assert_eq!(asked, [wanted]);
    let (_, asked) = run(&broker, &["apply", &file, "--check", "--name", "other"]);
    assert_eq!((&asked[0]["name"], &asked[0]["check"]), (&json!("other"), &json!(true)));
    let (output, asked) = run(&broker, &["show", "units.rhai"]);
    assert_eq!((output.text(), asked), ("// nothing\n", vec![json!({"command": "getScript", "name": "units.rhai"})]));
    let (_, asked) = run(&broker, &["show", "units.rhai", "--version", "2"]);
    assert_eq!(asked[0]["version"], json!(2));
    let (output, asked) = run(&broker, &["rollback", "units.rhai"]);
    assert_eq!(output.text(), "rolled back script \"units.rhai\" to version 2\n");
    assert_eq!(asked, [json!({"command": "rollbackScript", "name": "units.rhai"})]);
    let (output, asked) = run(&broker, &["rm", "units.rhai", "--json"]);
    assert_eq!((output.json_with(0), &asked[0]["command"]), (json!({}), &json!("removeScript")));
    let (output, _) = run(&broker, &["reload"]);
    let wanted = "loaded: a.rhai\nremoved: none\nfailed to load (left unchanged): b.rhai\nb.rhai:1:2: no\n1 | x\n";
    assert_eq!((output.code, &*output.stdout), (Some(1), wanted));
}

#[test]
fn broker_error_is_printed() {
    let dir = TestDir::new();
    let file = dir.file("units.rhai", "rule(");
    let broker = FakeRulesBroker::start(json!({"applyScript": {"error": "units.rhai:1:6: no\n  |\n1 | rule("}}));
    let (output, _) = run(&broker, &["apply", &file]);
    output.assert_stderr(1, &["error: units.rhai:1:6: no\n  |\n1 | rule("]);
}

#[test]
fn ls_stats_and_state_print_broker_data() {
    let broker = FakeRulesBroker::start(json!({
        "listRules": {"rules": [rule("units")], "scripts": [{"name": "units.rhai", "active": 1, "error": null,
            "versions": [{"version": 1, "from": "applied", "time": 0, "bytes": 40}]}],
            "tables": ["devices"], "table_errors": [], "warnings": [], "directory": null},
        "stats": {"rules": {"units": rule("units")}},
        "getState": {"entries": {"alarm/7": true}, "left_out": 0, "bytes": 8},
        "resetState": {"entries": 1},
    }));
    let (output, asked) = run(&broker, &["ls"]);
    assert_eq!(asked, [json!({"command": "listRules"})]);
    let shown = lines(output.text());
    assert_eq!(
        shown[..2],
        ["RULE STAGE SOURCE SCRIPT CALLS FAILED WAITING", "units queued yard/+ units.rhai:8 2 1 12"]
    );
    assert!(shown.contains(&"tables: devices".to_owned()), "{output:?}");
    let (output, asked) = run(&broker, &["stats"]);
    assert_eq!(asked, [json!({"command": "stats"})]);
    assert_eq!(lines(output.text())[1], "units 2 1 0 0 0 30 15 µs 20 µs 12");
    let (output, asked) = run(&broker, &["stats", "units"]);
    assert_eq!(asked[0], json!({"command": "stats", "rule": "units"}));
    for line in ["calls 2", "failed: error 1", "operations/call 30", "last failure 9:21: error: no"] {
        assert!(lines(output.text()).iter().any(|known| known == line), "no {line:?} in {output:?}");
    }
    let (output, asked) = run(&broker, &["state", "units"]);
    assert_eq!((lines(output.text())[1].as_str(), &asked[0]["rule"]), ("alarm/7 true", &json!("units")));
    let (output, asked) = run(&broker, &["state", "units", "--reset"]);
    assert_eq!(output.text(), "reset state of rule \"units\" (1 entry deleted)\n");
    assert_eq!(asked, [json!({"command": "resetState", "rule": "units"})]);
}

#[test]
fn calls_are_traced() {
    let call = json!({
        "rule": "units", "message": {"topic": "yard/7", "payload": "1", "qos": 1}, "verdict": "ok", "changed": null,
        "outputs": [], "state": ["k"], "variables": {"x": "7"}, "prints": ["hot"], "operations": 4, "micros": 12,
    });
    let broker = FakeRulesBroker::start(json!({"trace": {"calls": [call]}}));
    let (output, asked) = run(&broker, &["trace", "units", "--topic", "yard/#", "-n", "3", "--seconds", "1.5"]);
    let wanted = json!({"command": "trace", "rule": "units", "topic": "yard/#", "calls": 3, "seconds": 2});
    assert_eq!(asked, [wanted]);
    let wanted = [
        "1. rule units: ok",
        "message yard/7 (QoS 1): 1",
        "variable x = 7",
        "print hot",
        "state changed: k",
        "took 4 operations, 12 µs",
        "",
    ];
    assert_eq!(lines(output.text()), wanted);
    let broker = FakeRulesBroker::start(json!({"trace": {"calls": []}}));
    let (output, asked) = run(&broker, &["trace"]);
    output.assert_stderr(1, &["no matching rule calls within 30 s"]);
    assert_eq!(asked, [json!({"command": "trace", "calls": 10, "seconds": 30})]);
}

#[test]
fn dry_run_replays_history_only_for_deployed_rules() {
    let dir = TestDir::new();
    let script = "rule(\"units\", \"yard/+\", |msg| { publish(\"n\", state.incr(\"n\")); });\n\
                  rule(\"new\", \"yard/+\", |msg| { ok });";
    let file = dir.file("units.rhai", script);
    let message = |payload: &str| json!({"topic": "yard/7", "payload": payload, "time": 5, "queue": "rules/units"});
    let broker = FakeRulesBroker::start(json!({
        "listRules": {"rules": [rule("units"), rule("other")], "scripts": [], "tables": [], "table_errors": [],
            "warnings": []},
        "history": {"messages": [message("a"), message("b")]},
    }));
    let (output, asked) = run(&broker, &["test", &file, "--last", "50", "--json"]);
    let data = output.json_with(0);
    assert!(output.stderr.contains("rule \"new\" not found on the broker"), "{output:?}");
    assert_eq!(asked[1..], [json!({"command": "history", "rule": "units", "last": 50})]);
    let calls = |id: &str| data["rules"][id]["calls"].clone();
    assert_eq!((calls("units"), calls("new"), &data["messages"]), (json!(2), json!(0), &json!(2)));
    assert_eq!(data["cases"][1]["outputs"][0]["message"]["payload"], json!("2"));
    let (output, _) = run(&broker, &["test", &file, "--last", "50", "--rule", "new"]);
    output.assert_stderr(1, &["none of these rules exist on the broker"]);
}
