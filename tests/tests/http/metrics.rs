//! Metrics under three naming schemes, and the files in `packaging` that use them.

use std::fs::File;

use primer_harness::{Client, certificates::write, peers};

use crate::http::fixture::{bridge_to_nowhere, fill, start, succeed};

#[test]
fn counters_are_exact() {
    let (broker, http) = start();
    let _client = fill(&broker, &http);
    let mut client = Client::v5(broker.addr(), "c");
    client.subscribe("t", 2);
    for _ in 0..300 {
        client.publish("t", "x", 2);
        client.recv();
    }
    client.publish("$SYS/x", "", 1);
    http.poll_until_body_contains(
        "/metrics",
        &[
            "primer_publishes_received_total{qos=\"2\"} 300\n",
            "primer_publishes_sent_total{qos=\"2\"} 300\n",
            "primer_denied_total{action=\"publish\"} 1\n",
            "primer_connections{listener=\"tcp:default\"} 2\n",
            "primer_sessions{state=\"connected\"} 2\n",
            "primer_devices{state=\"online\"} 2\n",
            "primer_device_registrations{state=\"pending\"} 0\n",
            "primer_queue_messages{queue=\"x\"} 1\n",
            "primer_queue_acked_total{queue=\"rules/x\"} 1\n",
            "primer_rule_calls_total{rule=\"x\",verdict=\"ok\"} 1\n",
            "primer_alarm{name=\"not_authorized\"} 1\n",
        ],
    );
    let text = http.expect("GET /metrics", 200, &["version=0.0.4", "ack_seconds_count{qos=\"2\"}"]).body;
    assert!(!text.contains("ack_seconds_count{qos=\"2\"} 0"));
    http.with("Accept: application/openmetrics-text").expect("GET /metrics", 200, &["# EOF"]);
    http.poll_until_body_contains(
        "/metrics?names=mosquitto",
        &[
            "\nbroker_clients_connected 2",
            "\nbroker_clients_total 2",
            "\nbroker_uptime ",
            "\nbroker_retained_messages_count ",
            "\nbroker_load_bytes_sent_1min ",
        ],
    );
    http.expect(
        "GET prometheus/stats",
        200,
        &["\nemqx_messages_qos2_received 300\n", "\nemqx_live_connections_count 2\n"],
    );
    assert_eq!(http.get("metrics?aggregate=true")["messages.qos2.sent"], 300);
    assert_eq!(http.get("stats")[0]["subscriptions.count"], 2);
    assert_eq!(http.get("nodes/primer/stats")["sessions.count"], 2);
}

#[test]
#[ignore = "needs promtool"]
fn packaged_rules_pass_promtool_and_use_existing_metrics() {
    let (broker, http) = start();
    bridge_to_nowhere(&http);
    let _client = fill(&broker, &http);
    http.poll_until_body_contains("/metrics", &["queue=\"x\"", "bridge=\"x\""]);
    let text = http.send("GET /metrics").body;
    let board = include_str!("../../../packaging/grafana/primer.json");
    let files = [board, include_str!("../../../packaging/prometheus/alerts.yml")].concat();
    for name in files
        .split(|letter: char| !letter.is_ascii_lowercase() && letter != '_')
        .filter(|word| word.starts_with("primer_") || word.starts_with("process_"))
    {
        // A forecast has a series only while an outbox is growing or shrinking.
        let is_forecast = name.starts_with("primer_bridge_") && (name.contains("_drain") || name.contains("_full"));
        let is_described = is_forecast && text.contains(&format!("# TYPE {name} gauge"));
        assert!(is_described || text.lines().any(|line| line.split([' ', '{']).next() == Some(name)), "{name}");
    }
    let queries = board.lines().filter_map(|line| line.trim().trim_end_matches(',').strip_prefix("\"expr\": "));
    let rules: Vec<_> = queries
        .enumerate()
        .map(|(at, query)| format!("{{record: r{at}, expr: {query}}}").replace("$__rate_interval", "1m"))
        .collect();
    assert!(rules.len() > 20);
    let rules = write(broker.dir(), "board.yml", &format!("groups: [{{name: board, rules: [{}]}}]", rules.join(",")));
    let mut check_metrics = peers::tool("promtool");
    let mut check_rules = peers::tool("promtool");
    succeed(
        check_metrics
            .args(["check", "metrics"])
            .stdin(File::open(write(broker.dir(), "metrics", &text)).expect("a file")),
    );
    succeed(check_rules.args(["check", "rules", "packaging/prometheus/alerts.yml"]).arg(rules));
}

/// Regression: each of three nodes fired two alerts.
#[test]
#[ignore = "needs promtool"]
fn bridge_outage_fires_single_alert() {
    let mut promtool = peers::tool("promtool");
    succeed(promtool.args(["test", "rules", "tests/tests/http/alerts.test.yml"]));
}

/// The exporter is written in Go, which rejects a fractional number where it expects an integer.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn api_serves_emqx_exporter_requests() {
    let (broker, http) = start();
    let _client = fill(&broker, &http);
    bridge_to_nowhere(&http);
    http.expect("GET /api/v4/nodes", 404, &[]);
    http.expect("GET bridges", 200, &[r#"[{"type":"mqtt","status":""#, r#""name":"x""#]);
    http.expect("GET nodes", 200, &[r#""node_status":"running""#, "Opensource"]);
    http.expect("GET rules", 200, &[r#""name":"x","enable":true,"id":"x""#]);
    for (path, field) in [
        ("nodes", "/0/uptime"),
        ("nodes", "/0/max_fds"),
        ("nodes", "/0/connections"),
        ("monitor_current", "/sent_msg_rate"),
        ("monitor_current", "/received_msg_rate"),
        ("bridges/mqtt:x/metrics", "/metrics/queuing"),
        ("bridges/mqtt:x/metrics", "/metrics/failed"),
        ("bridges/mqtt:x/metrics", "/metrics/dropped"),
        ("rules/x/metrics", "/node_metrics/0/metrics/matched"),
        ("rules/x/metrics", "/node_metrics/0/metrics/actions.success"),
    ] {
        assert!(http.get(path).pointer(field).is_some_and(serde_json::Value::is_u64), "{path} {field}");
    }
    assert!(
        http.get("bridges").is_array()
            && http.get("authentication").is_array()
            && http.get("authorization/sources")["sources"].is_array()
    );
}

/// `UPDATE=1 cargo test reference` regenerates the page.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn metrics_reference_matches_running_broker() {
    let (broker, http) = start();
    let _client = fill(&broker, &http);
    bridge_to_nowhere(&http);
    http.poll_until_body_contains("/metrics", &["primer_bridge_", "primer_devices", "primer_rule_calls_total{"]);
    let scrape = http.expect("GET /metrics", 200, &[]).body;
    let mut page = String::from(
        "# Metrics\n\nThis page is generated from a running broker (`UPDATE=1 cargo test reference`). \
         [HTTP](../guides/http.md) explains how to scrape them.\n\n| Name | Meaning |\n|---|---|\n",
    );
    for (name, help) in scrape.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' ')) {
        page += &format!("| `{name}` | {help} |\n");
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, &page).expect("the page");
    }
    assert_eq!(std::fs::read_to_string(path).ok(), Some(page), "run `UPDATE=1 cargo test reference`");
}
