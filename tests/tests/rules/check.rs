//! Errors in a rules file are reported with their position, before any broker loads the file.

use primer_harness::cli::lines;
use serde_json::json;

use crate::rules::fixture::{TestDir, rules};

#[test]
fn check_lists_rules_of_valid_files() {
    let dir = TestDir::new();
    let file = dir.file("set/a.rhai", "rule(\"a\", \"x/+\", #{ stage: \"ingress\", timeout: \"5ms\" }, |msg| { ok });");
    dir.file("set/b.rhai", "\nrule(\"b\", \"$queue/q\", |msg| { ok });");
    dir.file("set/devices.csv", "id,name\n1,x\n");
    let output = rules(&["check", &dir.arg("set")], "");
    let listed = lines(output.text());
    assert_eq!(listed[0], "RULE STAGE SOURCE TIMEOUT SCRIPT");
    assert_eq!(listed[1], format!("a ingress x/+ 5 ms {file}:1"));
    assert!(listed[2].starts_with("b queued $queue/q 1 s ") && listed[2].ends_with("b.rhai:2"), "{output:?}");
    let json = rules(&["check", "--json", &file], "").json_with(0);
    assert_eq!((&json["rules"][0]["id"], &json["rules"][0]["timeout_ms"]), (&json!("a"), &json!(5)));
    assert!(rules(&["check", &dir.file("none.rhai", "let x = 1;")], "").text().contains("no rules are defined"));
}

#[test]
#[ignore = "slow"]
fn check_reports_errors_with_position() {
    let dir = TestDir::new();
    for (name, script, words) in [
        ("syntax", "rule(\"a\", \"t\", |msg| {\n  let = 1;\n});", &["syntax.rhai:2:6", "let = 1;", "^"][..]),
        ("unknown", "rule(\"a\", \"t\", |msg| {\n  publsh(msg);\n});", &["unknown.rhai:2:3", "publsh"]),
        ("option", "rule(\"a\", \"t\", #{ retrys: 1 }, |msg| { ok });", &["option.rhai:1:", "retrys", "retries"]),
        ("filter", "rule(\"a\", \"t/#/x\", |msg| { ok });", &["filter.rhai:1:", "t/#/x"]),
        ("limit", "rule(\"a\", \"t\", #{ timeout: 999999999 }, |msg| { ok });", &["limit.rhai:1:", "1000 ms"]),
        (
            "loop",
            "rule(\"a\", \"x\", |msg| { publish(\"y\", 1); });\nrule(\"b\", \"y\", |msg| { publish(\"x\", 1); });",
            &["loop.rhai:1:", "a -> b -> a", "may_loop"],
        ),
        ("evaluate", "while true {}", &["evaluate.rhai", "time limit exceeded"]),
    ] {
        let file = dir.file(&format!("{name}.rhai"), script);
        let output = rules(&["check", &file], "");
        output.assert_stderr(1, words);
        assert_eq!(output.stdout, "");
        let json = rules(&["check", "--json", &file], "").json_with(1);
        assert_eq!(json["errors"][0]["file"], json!(file));
        // The dry run reports the same errors.
        rules(&["test", &file, "--stdin"], "").assert_stderr(1, words);
    }
    let single_file = dir.arg("syntax.rhai");
    let two = dir.arg("unknown.rhai");
    rules(&["check", &single_file, &two], "")
        .assert_stderr(1, &["syntax.rhai:2:6", "unknown.rhai:2:3", "found 2 errors"]);
    let twice = dir.file("twice.rhai", "rule(\"a\", \"t\", |msg| { ok });");
    let again = dir.file("again.rhai", "rule(\"a\", \"t\", |msg| { ok });");
    rules(&["check", &twice, &again], "")
        .assert_stderr(1, &["twice.rhai:1", "again.rhai:1", "\"a\" is already defined"]);
}

#[test]
fn check_reports_unreadable_files() {
    let dir = TestDir::new();
    rules(&["check"], "").assert_stderr(2, &["<FILE>"]);
    rules(&["check", &dir.arg("missing.rhai")], "")
        .assert_stderr(1, &["failed to read ", "missing.rhai", "No such file"]);
    rules(&["check", &dir.arg("")], "").assert_stderr(1, &["no .rhai files found"]);
    rules(&["check", &dir.file("long.rhai", &" ".repeat(300_000))], "")
        .assert_stderr(1, &["long.rhai", "262144 bytes"]);
}
