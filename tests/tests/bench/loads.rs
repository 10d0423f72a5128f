//! Tests each scenario against Primer at every QoS and version, expecting no faults and plausible numbers.

use std::time::Duration;

use primer_harness::{Broker, Client, ScratchDir};
use serde_json::Value;

use crate::bench::fixture::{bench, count, number, start};
use crate::transports::fixture::{TestDir, port};

const QUICK: &str = "--json --quiet -d 0.5 --warm-up 0.05";

fn options(broker: &Broker) -> Vec<String> {
    QUICK.split(' ').map(str::to_owned).chain(["-p".to_owned(), broker.port().to_string()]).collect()
}

fn run(broker: &Broker, words: &str) -> Value {
    let options = options(broker);
    bench(words, &options.iter().map(String::as_str).collect::<Vec<_>>()).clean()
}

/// Runs the load with several combinations of QoS and version, checks both in the report, and calls `check`.
fn each_qos_and_version(words: &str, check: impl Fn(&Value)) {
    let broker = Broker::start();
    for (qos, version, level) in
        [("0", "311", 4), ("1", "311", 4), ("2", "311", 4), ("0", "5", 5), ("1", "31", 3), ("2", "5", 5)]
    {
        let report = run(&broker, &format!("{words} -q {qos} -V {version}"));
        assert_eq!((count(&report, "protocol_level"), report["qos"].to_string()), (level, qos.to_owned()));
        check(&report);
    }
}

fn assert_has_traffic(report: &Value) {
    assert!(count(report, "sent") > 0 && count(report, "received") > 0, "{report}");
    assert!(number(report, "/seconds") >= 0.5 && number(report, "/received_per_second") > 0.0, "{report}");
    let [p50, p99, max] = ["p50_ms", "p99_ms", "max_ms"].map(|name| number(report, &format!("/latency/{name}")));
    assert!(p50 > 0.0 && p50 <= p99 && p99 <= max, "{report}");
    assert_eq!(report["acknowledgement"].is_null(), report["qos"] == 0, "{report}");
}

#[test]
#[ignore = "slow"]
fn p2p() {
    each_qos_and_version("p2p -c 2", assert_has_traffic);
}

#[test]
#[ignore = "slow"]
fn p2p_works_with_multiple_threads_and_window_of_one() {
    each_qos_and_version("p2p -c 3 --threads 2 --window 1", assert_has_traffic);
}

#[test]
#[ignore = "slow"]
fn fan_shared_and_wildcard_work_with_multiple_threads() {
    let broker = Broker::start();
    for kind in [
        "fan-in -c 4",
        "fan-out -c 5",
        "fan-out --publishers 2 -c 3",
        "shared -c 3 --subscribers 2",
        "wildcard -c 3 -n 1000",
    ] {
        for (threads, qos, version) in [("1", "2", "311"), ("2", "0", "5")] {
            assert_has_traffic(&run(&broker, &format!("{kind} --threads {threads} -q {qos} -V {version}")));
        }
    }
    let report = run(&broker, "fan-out -c 5");
    let sent = count(&report, "sent");
    let received = count(&report, "received");
    assert!(received > sent, "each message must reach five subscribers: {report}");
}

#[test]
#[ignore = "slow"]
fn open_loops_keep_their_rate() {
    each_qos_and_version("p2p -c 3 --rate 400 --threads 2", |report| {
        assert_has_traffic(report);
        assert_eq!((report["rate"].to_string().as_str(), report["window"].is_null()), ("400.0", true), "{report}");
        // 200 messages are due in 0.5 s, whether sent on time or late. A late snapshot contains more.
        assert!(number(report, "/latency/count") >= 170.0, "{report}");
    });
    let broker = Broker::start();
    let report = run(&broker, "pub -c 4 -I 10 -q 1");
    assert_eq!(report["rate"].to_string(), "400.0", "4 publishers, each sending every 10 ms: {report}");
}

#[test]
fn pub_and_sub_work_across_processes() {
    let broker = Broker::start();
    let port = broker.port().to_string();
    let listener = start("sub -c 2 -t a/+ -d 600 --warm-up 0 --json --quiet -q 1 -p", &[&port]);
    let mut prober = Client::v5(broker.addr(), "prober");
    while prober.publish("a/0", "no stamp", 1) == 0x10 {
        std::thread::sleep(Duration::from_millis(5)); // until the subscribers are ready
    }
    let publisher = bench("pub -c 2 -t a/%i -d 0.2 --warm-up 0 --rate 100 --json --quiet -q 1 -p", &[&port]).clean();
    listener.interrupt();
    let report = listener.end().clean();
    let sent = count(&publisher, "sent");
    assert!(sent >= 15 && count(&report, "received") >= sent, "{publisher} {report}");
    assert!(number(&report, "/latency/count") > 0.0, "{report}");
}

#[test]
fn retained_messages_are_read_and_removed() {
    each_qos_and_version("retained -n 100 -c 3 --threads 2", |report| {
        assert_eq!(count(report, "received"), 100, "{report}");
    });
    let broker = Broker::start();
    for words in ["retained -n 2 -c 3", "retained -n 10 -c 3 --subscribers 2 --filter #"] {
        let report = run(&broker, words);
        assert_eq!(count(&report, "received"), if words.contains('#') { 20 } else { 2 }, "{report}");
    }
    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("#", 0);
    watcher.expect_no_publish_before_ping();
}

#[test]
fn backlog_is_drained_and_session_removed() {
    let broker = Broker::start();
    for (qos, version) in [("1", "311"), ("2", "5"), ("1", "31"), ("1", "5")] {
        let report = run(&broker, &format!("backlog -n 100 -c 3 --threads 2 -q {qos} -V {version}"));
        assert_eq!(count(&report, "received"), 100, "{report}");
    }
    let mut prober = Client::v5(broker.addr(), "prober");
    let is_subscribed = |prober: &mut Client| prober.publish("kept/0", "", 1) != 0x10;
    run(&broker, "backlog -n 10 -c 1 -t kept -V 311");
    assert!(!is_subscribed(&mut prober), "a session was left behind");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn conn_reports_memory_and_honors_interval() {
    let broker = Broker::start();
    let report = run(&broker, "conn -c 50");
    assert_eq!((count(&report, "subscribers"), count(&report, "received")), (50, 0), "{report}");
    assert!(number(&report, "/connects_per_second") > 0.0, "{report}");
    assert!(report["broker"]["memory_bytes_per_connection"].is_number(), "{report}");
    let report = run(&broker, "conn -c 5 -i 40");
    assert!(number(&report, "/connect_seconds") >= 0.16, "expected at least four 40 ms intervals: {report}");
}

#[test]
#[ignore = "slow"]
fn messages_larger_than_read_buffer_are_delivered() {
    let broker = Broker::start();
    for (qos, size) in [("0", "131072"), ("1", "200000"), ("2", "1000000")] {
        let report = run(&broker, &format!("p2p -c 2 --window 2 -q {qos} -s {size}"));
        assert_eq!(count(&report, "payload_bytes").to_string(), size);
    }
}

#[test]
#[ignore = "slow"]
fn broker_process_is_found_by_port_or_pid() {
    let broker = Broker::start();
    for words in ["p2p -c 1".to_owned(), format!("p2p -c 1 --pid {}", broker.pid()), "p2p -c 1 -h localhost".to_owned()]
    {
        let report = run(&broker, &words);
        assert_eq!(report["broker"]["pid"], broker.pid(), "{report}");
        assert!(number(&report, "/broker/cpu_seconds") > 0.0, "{report}");
        assert!(number(&report, "/broker/memory_bytes") > 1e6, "{report}");
    }
    let other = run(&broker, &format!("p2p -c 1 --pid {}", std::process::id()));
    assert_eq!(other["broker"]["pid"], std::process::id());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn usage_is_summed_over_all_pids() {
    let broker = Broker::start();
    let memory = |pids: &str| number(&run(&broker, &format!("conn -c 1 --pid {pids}")), "/broker/memory_bytes");
    let pid = broker.pid().to_string();
    assert!(memory(&[pid.as_str(); 4].join(",")) > 2.0 * memory(&pid));
}

#[test]
#[ignore = "slow"]
fn tls_clients_verify_broker_and_exchange_messages() {
    let (dir, _) = TestDir::with_certificates();
    let broker =
        dir.serve("[listeners.ssl.default]\nbind = '127.0.0.1:0'\ncertfile = 'server.pem'\nkeyfile = 'server.key'\n");
    let port = port(&broker, "ssl:default");
    let run_with_ca = |words: &str, ca: &str| bench(&format!("{words} {QUICK}"), &["-p", &port, "--cafile", ca]);
    for words in ["p2p -c 2 -q 1", "p2p -c 2 -q 1 --window 4 -s 200000"] {
        let report = run_with_ca(words, &dir.arg("ca.pem")).clean();
        assert!(count(&report, "received") > 0, "{report}");
    }
    run_with_ca("p2p -c 1", &dir.arg("van.pem")).failed(1, &["invalid peer certificate"]);
    run_with_ca("p2p -c 1", &dir.arg("server.key")).failed(1, &["failed to load CA certificates"]);
}

#[test]
#[ignore = "slow"]
fn json_payloads_reach_worker_through_rule() {
    let rules = ScratchDir::new("bench-rules");
    rules.write("r.rhai", r#"rule("r", "s/+", |msg| { if msg.json.celsius > 0.0 { enqueue("jobs", msg); } ok });"#);
    let broker = Broker::with_args(&["--rules", &rules.path().to_string_lossy()]);
    let report = run(&broker, "fan-in -c 2 -q 1 --rate 100 -t s --json-payload --filter $queue/jobs");
    assert!(number(&report, "/latency/count") > 0.0, "{report}");
}

/// The two brokers are not connected, so subscribers on the second one receive nothing.
#[test]
#[ignore = "slow"]
fn subscribers_connect_to_subscriber_port() {
    let (first, second) = (Broker::start(), Broker::start());
    let ports = format!("-p {} --subscriber-port {}", first.port(), second.port());
    let report = bench(&format!("p2p -c 1 -q 1 --window 5 --patience 2 {ports} {QUICK}"), &[]).faulty();
    assert_eq!((count(&report, "received"), count(&report, "lost")), (0, 5), "{report}");
}

/// Ctrl-C ends a run with a report of the measurements so far, and leaves no retained messages on the broker.
#[test]
#[ignore = "slow"]
fn interrupted_run_reports_and_cleans_up() {
    let broker = Broker::start();
    let port = broker.port().to_string();
    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("steady/#", 0);
    let steady = start("p2p -c 2 -d 600 --warm-up 0 -t steady --rate 200 --json --quiet -p", &[&port]);
    assert!(watcher.recv().topic.starts_with("steady/"));
    steady.interrupt();
    let report = steady.end().clean();
    assert!(number(&report, "/seconds") < 600.0);

    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("kept/#", 0);
    let retained = start("retained -t kept -n 10000 -c 1 --window 1 --json --quiet -p", &[&port]);
    assert!(watcher.recv().topic.starts_with("kept/"));
    drop(watcher);
    retained.interrupt();
    retained.end().failed(1, &["fill: interrupted"]);
    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("kept/#", 0);
    watcher.expect_no_publish_before_ping();
}
