//! Tests `primer-bench compare` with brokers specified by name and by command.

use primer_harness::{ScratchDir, program};
use serde_json::Value;

use crate::bench::fixture::{CommandOutput, bench};

fn primer(name: &str) -> String {
    let program = program::command().get_program().to_string_lossy().into_owned();
    format!("{name}=exec '{program}' serve --bind 127.0.0.1 -p {{port}}")
}

fn compare(words: &str, brokers: &[&str]) -> CommandOutput {
    let options: Vec<&str> = brokers.iter().flat_map(|broker| ["--broker", *broker]).collect();
    // A busy machine can deliver nothing for a fraction of a second, which would make the rate 0.
    bench(&format!("compare --repeats 1 -d 1 --quiet {words}"), &options)
}

fn assert_ran_cleanly(median: &Value, name: &str) {
    assert_eq!(median["broker"], *name, "{median}");
    assert!(median["rate"].as_f64() > Some(0.0) && median["cpu_seconds_per_million"].as_f64() > Some(0.0), "{median}");
    assert_eq!(
        (median["faults"].as_u64(), median["failures"].as_array().map(Vec::len)),
        (Some(0), Some(0)),
        "{median}"
    );
}

#[test]
#[ignore = "slow"]
fn two_custom_brokers_are_compared() {
    let output = compare("--row p2p-q1 --json", &[&primer("one"), &primer("two")]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let rows = output.json()["rows"].clone();
    assert_eq!((rows.as_array().map(Vec::len), rows[0]["row"].as_str()), (Some(1), Some("p2p-q1")), "{rows}");
    assert_ran_cleanly(&rows[0]["brokers"][0], "one");
    assert_ran_cleanly(&rows[0]["brokers"][1], "two");
}

#[test]
#[ignore = "needs mosquitto"]
fn primer_and_mosquitto_are_built_in() {
    let output = compare("--row p2p-q0", &["primer", "mosquitto"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(
        output.stdout.contains("| rate per second; CPU s per million | primer | mosquitto | primer : mosquitto |"),
        "{output:?}"
    );
    assert!(output.stdout.contains("| p2p QoS 0 | ") && !output.stdout.contains("fail"), "{output:?}");
}

#[test]
#[ignore = "slow"]
fn broker_directory_is_provided_and_removed() {
    let scratch = ScratchDir::new("compare");
    let config = scratch.file("dir");
    let keep = format!("printf '%s' {{dir}} > {}; ", config.display());
    let broker = primer("filed").replace("filed=", &format!("filed={keep}"));
    let output = compare("--row p2p-q0 --json", &[&broker]);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_ran_cleanly(&output.json()["rows"][0]["brokers"][0], "filed");
    let folder = std::fs::read_to_string(&config).expect("the command must have written the file");
    assert!(!folder.is_empty() && !std::path::Path::new(&folder).exists(), "{folder} was left behind");
}

/// The error is reported before the runs, which can take hours, and includes the broker's own error message.
#[test]
fn startup_failure_is_reported_before_any_run() {
    let broken = "broken=echo 'no such option' {port} >&2; exit 7";
    compare("--row p2p-q0", &[&primer("one"), broken])
        .failed(1, &["failed to start broker \"broken\"", "exit status: 7", "no such option"]);
    compare("--row p2p-q0", &["gone=exec no-such-program-at-all {port}"])
        .failed(1, &["failed to start broker \"gone\"", "not found"]);
}
