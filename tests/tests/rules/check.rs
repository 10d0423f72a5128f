//! Errors in a rules file are reported with their position, before any broker loads the file.

use primer_harness::ran::lines;
use serde_json::json;

use crate::rules::fixture::{Place, rules};

#[test]
fn check_lists_rules_of_valid_files() {
    let place = Place::new();
    let file =
        place.file("set/a.rhai", "rule(\"a\", \"x/+\", #{ stage: \"ingress\", timeout: \"5ms\" }, |msg| { ok });");
    place.file("set/b.rhai", "\nrule(\"b\", \"$queue/q\", |msg| { ok });");
    place.file("set/devices.csv", "id,name\n1,x\n");
    let ran = rules(&["check", &place.arg("set")], "");
    let listed = lines(ran.text());
    assert_eq!(listed[0], "RULE STAGE SOURCE TIMEOUT SCRIPT");
    assert_eq!(listed[1], format!("a ingress x/+ 5 ms {file}:1"));
    assert!(listed[2].starts_with("b queued $queue/q 1 s ") && listed[2].ends_with("b.rhai:2"), "{ran:?}");
    let json = rules(&["check", "--json", &file], "").json_with(0);
    assert_eq!((&json["rules"][0]["id"], &json["rules"][0]["timeout_ms"]), (&json!("a"), &json!(5)));
    assert!(rules(&["check", &place.file("none.rhai", "let x = 1;")], "").text().contains("no rules are defined"));
}

#[test]
#[ignore = "slow"]
fn check_reports_errors_with_position() {
    let place = Place::new();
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
        let file = place.file(&format!("{name}.rhai"), script);
        let ran = rules(&["check", &file], "");
        ran.said(1, words);
        assert_eq!(ran.stdout, "");
        let json = rules(&["check", "--json", &file], "").json_with(1);
        assert_eq!(json["errors"][0]["file"], json!(file));
        // The dry run reports the same errors.
        rules(&["test", &file, "--stdin"], "").said(1, words);
    }
    let single_file = place.arg("syntax.rhai");
    let two = place.arg("unknown.rhai");
    rules(&["check", &single_file, &two], "").said(1, &["syntax.rhai:2:6", "unknown.rhai:2:3", "found 2 errors"]);
    let twice = place.file("twice.rhai", "rule(\"a\", \"t\", |msg| { ok });");
    let again = place.file("again.rhai", "rule(\"a\", \"t\", |msg| { ok });");
    rules(&["check", &twice, &again], "").said(1, &["twice.rhai:1", "again.rhai:1", "\"a\" is already defined"]);
}

#[test]
fn check_reports_unreadable_files() {
    let place = Place::new();
    rules(&["check"], "").said(2, &["<FILE>"]);
    rules(&["check", &place.arg("missing.rhai")], "").said(1, &["failed to read ", "missing.rhai", "No such file"]);
    rules(&["check", &place.arg("")], "").said(1, &["no .rhai files found"]);
    rules(&["check", &place.file("long.rhai", &" ".repeat(300_000))], "").said(1, &["long.rhai", "262144 bytes"]);
}
