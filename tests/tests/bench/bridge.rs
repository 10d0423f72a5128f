//! Tests `primer-bench bridge` with a correct bridge, and with bridges that lose and duplicate messages.

use primer_harness::program;

use crate::bench::fixture::{bench, count, number};

#[test]
#[ignore = "slow"]
fn every_row_counts_all_messages_from_correct_bridge() {
    let output = bench("bridge --quiet --json --broker primer -n 1500 --backlog 2500 -d 1", &[]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let rows = &output.json()["rows"];
    for (at, messages) in [Some(1500), Some(1500), Some(2500), Some(1500), None].into_iter().enumerate() {
        let broker_report = &rows[at]["brokers"][0];
        let messages = messages.unwrap_or_else(|| count(broker_report, "accepted").max(1));
        let counts = ["accepted", "arrived", "lost", "doubled", "reordered"].map(|name| count(broker_report, name));
        assert_eq!(counts, [messages, messages, 0, 0, 0], "row {at}: {broker_report}");
    }
    // 1,500 messages need two windows, and each window takes 50 ms.
    assert!(number(rows, "/3/brokers/0/seconds") > 0.09, "{rows}");
}

/// Two bridges both forward nine publishers' messages, and neither forwards the tenth's.
#[test]
#[ignore = "slow"]
fn lost_and_duplicated_messages_are_counted() {
    let program = program::command().get_program().to_string_lossy().into_owned();
    let bridges = ["one", "two"].map(|name| {
        format!(
            "[bridges.{name}]\naddress = \"mqtt://127.0.0.1:{{remote}}\"\nretry = [1, 1, 30]\n\
             [[bridges.{name}.out]]\ntopic = \"bench/#\"\nexcept = [\"bench/+/0\"]\n"
        )
    });
    let edge = format!(
        "odd=echo '{}' > {{dir}}/edge.toml; exec '{program}' serve -c {{dir}}/edge.toml --bind 127.0.0.1 -p {{port}}",
        bridges.concat()
    );
    let report = bench("bridge --quiet --json --row live -n 200 --patience 5", &["--broker", &edge]).faulty();
    let broker_report = &report["rows"][0]["brokers"][0];
    assert_eq!(
        ["accepted", "arrived", "lost", "doubled"].map(|name| count(broker_report, name)),
        [200, 180, 20, 180],
        "{broker_report}"
    );
}

#[test]
#[ignore = "needs mosquitto"]
fn builtin_mosquitto_is_compared_with_ratio() {
    let output = bench("bridge --quiet --row live,drain -n 300 --backlog 300", &[]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let is_compared = |line: &&str| line.contains("| mosquitto | 300 | 0 |") && line.contains(" x; ");
    assert_eq!(output.stdout.lines().filter(is_compared).count(), 2, "{output:?}");
}
