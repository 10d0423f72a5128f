//! Tests `primer-bench crash` with brokers that keep acknowledged messages and brokers that lose them.

use primer_harness::program;
use serde_json::Value;

use crate::bench::fixture::{CommandOutput, bench};

fn primer(name: &str, options: &str) -> String {
    let program = program::command().get_program().to_string_lossy().into_owned();
    format!("{name}=exec '{program}' serve --bind 127.0.0.1 -p {{port}} {options}")
}

fn crash(words: &str, broker: &str) -> CommandOutput {
    bench(&format!("crash --quiet -c 3 --window 20 {words}"), &["--broker", broker])
}

fn survival(output: &CommandOutput) -> Value {
    let brokers = output.json()["brokers"].clone();
    assert_eq!(brokers.as_array().map(Vec::len), Some(1), "{output:?}");
    brokers[0].clone()
}

fn number(survival: &Value, name: &str) -> u64 {
    survival[name].as_u64().unwrap_or_else(|| panic!("missing or invalid {name} in {survival}"))
}

#[test]
#[ignore = "slow"]
fn acked_messages_are_delivered_after_each_crash() {
    for qos in ["1", "2"] {
        let words = format!("-n 500 --rounds 2 -q {qos} --json");
        let output = crash(&words, &primer("durable", "--data {dir}/data"));
        assert_eq!(output.code, Some(0), "{output:?}");
        let survival = survival(&output);
        assert!(number(&survival, "acknowledged") >= 1000, "{survival}");
        let faults = ["lost", "doubled", "reordered", "refused"].map(|name| number(&survival, name));
        assert_eq!(faults, [0; 4], "{survival}");
        assert_eq!(survival["failures"].as_array().map(Vec::len), Some(0), "{survival}");
        assert!(survival["seconds_to_serve"].as_f64() > Some(0.0), "{survival}");
        assert!(survival["cpu_seconds_per_million"].as_f64() > Some(0.0), "{survival}");
    }
}

/// Without a store, a crash loses the session and all messages that were acknowledged for it.
#[test]
fn in_memory_broker_loses_all_acked_messages() {
    let output = crash("-n 200 --rounds 1 --json", &primer("memory", ""));
    assert_eq!(output.code, Some(1), "{output:?}");
    let survival = survival(&output);
    assert!(number(&survival, "acknowledged") >= 200, "{survival}");
    assert_eq!(number(&survival, "lost"), number(&survival, "acknowledged"), "{survival}");
}

#[test]
fn failed_restart_is_reported() {
    let once = primer("once", "--data {dir}/data").replace("once=", "once=mkdir {dir}/data || exit 9; ");
    let output = crash("-n 100 --rounds 1", &once);
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.stdout.contains("once failed: failed to start broker \"once\" with `mkdir"), "{output:?}");
    assert!(output.stdout.contains("exit status: 9"), "{output:?}");
}

#[test]
#[ignore = "needs mosquitto"]
fn durable_primer_and_mosquitto_are_built_in() {
    let output = bench("crash --quiet -c 2 -n 300 --rounds 1", &[]);
    // This test does not check whether mosquitto loses messages.
    assert!(matches!(output.code, Some(0 | 1)), "{output:?}");
    let row =
        |name: &str| output.stdout.lines().find(|line| line.starts_with(&format!("| {name} |"))).map(str::to_owned);
    let primer = row("primer").unwrap_or_else(|| panic!("{output:?}"));
    assert_eq!(primer.split('|').nth(3).map(str::trim), Some("0"), "{primer}");
    assert!(row("mosquitto").is_some() && !output.stdout.contains("failed"), "{output:?}");
}

#[test]
fn invalid_options_are_rejected_with_clear_messages() {
    for (words, expected) in [("-n 0", "must be at least 1"), ("-q 0", "0 is not in 1..=2"), ("-s 20", "at least 28")] {
        let output = crash(words, &primer("none", ""));
        assert_ne!(output.code, Some(0), "{output:?}");
        assert!(output.stderr.contains(expected), "{output:?}");
    }
}
