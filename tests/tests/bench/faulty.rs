//! Tests against faulty brokers. The exit code and either the report or the error message must reveal the fault.

use primer_harness::{Broker, Launch};
use serde_json::Value;

use crate::bench::faulty_broker::{BrokerFault, FaultyBroker};
use crate::bench::fixture::{CommandOutput, bench, count, number, start};

const QUICK: &str = "--warm-up 0 --json --quiet -s 28";

fn against(fault: BrokerFault, words: &str) -> CommandOutput {
    against_for("0.3", fault, words)
}

/// Runs the benchmark, measuring for `seconds`.
fn against_for(seconds: &str, fault: BrokerFault, words: &str) -> CommandOutput {
    // A run waits out its patience only if messages are lost.
    let is_lossless = matches!(fault, BrokerFault::Nothing | BrokerFault::DoublesTenth | BrokerFault::Pauses);
    let patience = if is_lossless { 20 } else { 1 };
    let broker = FaultyBroker::start(fault);
    bench(&format!("{words} -d {seconds} --patience {patience} {QUICK}"), &["-p", &broker.port()])
}

/// Repeats a run with longer durations until its report satisfies `is_enough`, because a slow or busy machine may send
/// too few messages in a short run. Returns the last run.
fn lengthen(run: impl Fn(&str) -> CommandOutput, is_enough: impl Fn(&Value) -> bool) -> CommandOutput {
    ["0.3", "3"].into_iter().map(&run).find(|output| is_enough(&output.json())).unwrap_or_else(|| run("20"))
}

/// Runs the benchmark for long enough to count at least `least` under `key`, if it can.
fn against_until(fault: BrokerFault, words: &str, key: &str, least: u64) -> CommandOutput {
    lengthen(|seconds| against_for(seconds, fault, words), |report| count(report, key) >= least)
}

#[test]
fn faulty_broker_without_fault_runs_clean() {
    let report = against_until(BrokerFault::Nothing, "p2p -c 2", "received", 101).clean();
    assert!(count(&report, "received") > 100, "{report}");
}

#[test]
fn lost_messages_are_counted_without_stalling_run() {
    let report = against_until(BrokerFault::DropsTenth, "p2p -c 1 --rate 1000", "lost", 20).faulty();
    let sent = count(&report, "sent");
    let lost = count(&report, "lost");
    assert!(lost >= 20 && lost <= sent / 10 + 10, "expected about a tenth to be lost: {report}");
    assert_eq!((count(&report, "doubled"), count(&report, "reordered")), (0, 0), "{report}");
    // A closed loop must keep going. Lost messages must not fill its window of 10, which would happen after 100
    // messages.
    let report = against_until(BrokerFault::DropsTenth, "p2p -c 1 --window 10", "lost", 21).faulty();
    assert!(count(&report, "lost") > 20, "{report}");
}

#[test]
fn duplicates_are_counted_but_not_as_received() {
    let report = against_until(BrokerFault::DoublesTenth, "p2p -c 1 --rate 1000", "doubled", 20).faulty();
    assert!(count(&report, "doubled") >= 20, "{report}");
    assert_eq!((count(&report, "lost"), count(&report, "reordered")), (0, 0), "{report}");
    let sent = count(&report, "sent");
    let received = count(&report, "received");
    assert!(received < sent + count(&report, "doubled"), "{report}");
}

#[test]
fn reordered_messages_are_counted() {
    let report = against_until(BrokerFault::SwapsTenth, "p2p -c 1 --rate 1000", "reordered", 20).faulty();
    assert!(count(&report, "reordered") >= 20, "{report}");
    assert_eq!(count(&report, "doubled"), 0, "{report}");
    assert!(count(&report, "lost") <= 1, "only the last message may be held back forever: {report}");
}

/// Coordinated omission: a pause of 300 ms delays every message that was due during the pause, not just one message.
#[test]
fn pause_affects_latency_of_all_messages_due() {
    let report = against_for("0.8", BrokerFault::Pauses, "p2p -c 1 --rate 1000").clean();
    assert!(number(&report, "/latency/max_ms") >= 295.0, "{report}");
    assert!(number(&report, "/latency/p99_ms") >= 200.0, "{report}");
    // 300 of 800 messages are late, by 150 ms on average.
    assert!(number(&report, "/latency/p90_ms") >= 100.0, "{report}");
}

#[test]
fn rejected_clients_fail_run() {
    against(BrokerFault::Refuses, "p2p -c 3")
        .failed(1, &["of 6 clients failed; first error: connection refused: not authorized"]);
}

/// When a broker closes the connection together with its last data, there is only one event. The benchmark used to miss
/// the close.
#[test]
fn close_arriving_with_last_data_is_detected() {
    against(BrokerFault::ClosesAtOnce, "p2p -c 1")
        .failed(1, &["of 2 clients failed", "the broker closed the connection"]);
}

#[test]
fn broker_death_ends_run_with_report() {
    for words in ["p2p -c 2 --threads 2", "p2p -c 2 --rate 1000"] {
        let report = against_for("600", BrokerFault::Dies, words).faulty();
        let errors = report["errors"].to_string();
        assert!(errors.contains("closed the connection") || errors.contains("reset"), "{report}");
    }
    // Repeat with a real broker process that is killed. Both runs end long before their 600 seconds are up.
    let mut broker = Broker::start();
    let port = broker.port().to_string();
    let mut watcher = primer_harness::Client::v5(broker.addr(), "watcher");
    watcher.subscribe("x/#", 0);
    let run = start("p2p -c 2 -q 1 -d 600 --warm-up 0 -t x --rate 100 --json --quiet -p", &[&port]);
    assert!(watcher.recv().topic.starts_with("x/"));
    broker.kill9();
    let report = run.end().faulty();
    assert!(
        report["broker"].is_null() && report["errors"].as_array().is_some_and(|errors| !errors.is_empty()),
        "{report}"
    );
}

#[test]
fn broker_hang_ends_run_with_report() {
    let report = against_until(BrokerFault::Hangs, "p2p -c 1 --rate 1000", "lost", 100).faulty();
    assert!(count(&report, "lost") >= 100, "{report}");
}

#[test]
fn garbage_and_misrouted_messages_are_client_errors() {
    let has_errors = |report: &Value| report["errors"].as_array().is_some_and(|errors| !errors.is_empty());
    let report =
        lengthen(|seconds| against_for(seconds, BrokerFault::SendsInvalidPacket, "p2p -c 1"), has_errors).faulty();
    assert!(report["errors"].to_string().contains("protocol violation"), "{report}");
    let report = lengthen(|seconds| against_for(seconds, BrokerFault::Misroutes, "p2p -c 2"), has_errors).faulty();
    assert!(report["errors"].to_string().contains("did not subscribe to"), "{report}");
}

#[test]
fn corrupt_message_counts_as_lost_and_foreign() {
    let report = against_until(BrokerFault::Damages, "p2p -c 1 --rate 1000", "foreign", 1).faulty();
    assert_eq!((count(&report, "lost"), count(&report, "foreign")), (1, 1), "{report}");
}

#[test]
fn qos_downgrade_fails_run() {
    against(BrokerFault::Downgrades, "p2p -c 1 -q 1").failed(1, &["granted QoS 0 instead of the requested QoS 1"]);
    let broker = Launch::new().args(&["--set", "mqtt.max_qos=1"]).start();
    let port = broker.port().to_string();
    let words = format!("pub -c 1 -q 2 -V 5 -d 0.3 {QUICK} -p {port}");
    bench(&words, &[]).failed(1, &["QoS 2 exceeds the broker's maximum QoS of 1"]);
}

/// The queue is too small for the backlog. The run must report the dropped messages as lost, rather than just failing
/// with an error.
#[test]
fn trimmed_backlog_counts_as_lost() {
    // The first messages can overtake the subscriber's DISCONNECT, and in-flight messages cannot be trimmed.
    let broker =
        Launch::new().args(&["--set", "sessions.max_queued_messages=100", "--set", "mqtt.max_inflight=10"]).start();
    let words = format!("backlog -n 1000 -c 2 -d 1 --patience 1 {QUICK} -q 1 -p {}", broker.port());
    let report = bench(&words, &[]).faulty();
    let received = count(&report, "received");
    let lost = count(&report, "lost");
    assert!(received > 0 && received < 1000 && received + lost == 1000, "{report}");
    // Rejected messages are not lost: the broker reports the rejection to the publisher, which continues. The queue is
    // far smaller than the window of 100, so even the fastest subscriber causes rejections.
    let broker =
        Launch::new().args(&["--set", "sessions.max_queued_messages=1", "--set", "sessions.overflow=reject"]).start();
    let run = |seconds: &str| bench(&format!("p2p -c 1 -V 5 -d {seconds} {QUICK} -q 1 -p {}", broker.port()), &[]);
    let report = lengthen(run, |report| count(report, "refused") > 200).faulty();
    assert!(count(&report, "refused") > 200, "more than two windows of messages must be rejected: {report}");
    assert_eq!((count(&report, "lost"), count(&report, "unacknowledged")), (0, 0), "{report}");
}

#[test]
#[ignore = "slow"]
fn broker_receive_and_packet_limits_are_honored() {
    let broker = Launch::new().args(&["--set", "mqtt.receive_maximum=3", "--set", "mqtt.max_packet_size=1000"]).start();
    let port = broker.port().to_string();
    for words in ["p2p -c 2 -q 1", "p2p -c 2 -q 2 --rate 500", "pub -c 2 -q 2"] {
        bench(&format!("{words} -V 5 -d 0.3 {QUICK}"), &["-p", &port]).clean();
    }
    let words = "pub -c 1 -V 5 -d 0.1 --json --quiet -s 2000 -p";
    bench(words, &[&port]).failed(1, &["maximum of 1000 bytes"]);
}

/// The report counts the messages that went unsent because no broker can sustain the rate.
#[test]
#[ignore = "slow"]
fn unsustainable_rate_is_reported_as_unsent() {
    let report = against(BrokerFault::Hangs, "pub -c 1 --rate 100000000").faulty();
    assert!(count(&report, "unsent") > 0, "{report}");
}
