//! Publishes, retained messages, queues and rules.

use primer_harness::{Broker, Client, http::Http, wire::prop};
use serde_json::json;

use crate::http::fixture::{apply, fill, resume, start};

#[test]
fn publish_is_durable_before_response() {
    let mut broker = Broker::with_args(&["--data", "data", "--set", "storage.commit_delay=500ms"]);
    let http = Http::as_role(&broker, "publisher");
    let mut client = resume(&broker, "c");
    client.subscribe("t", 2);
    client.disconnect();
    let properties = json!({"user_properties": {"unit": "°C"}});
    let first =
        json!({"topic": "t", "qos": 2, "payload": "AP8=", "payload_encoding": "base64", "properties": properties});
    http.expect(&format!(r#"POST publish/bulk [{first},{{"topic":"t","qos":2,"payload":"2"}}]"#), 200, &["id"]);
    broker.restart();
    let got = resume(&broker, "c").recv_publishes(2);
    assert_eq!(
        (&got[0].payload[..], prop::user_properties(&got[0].props), &*got[1].text()),
        (&[0, 255][..], vec![("unit", "°C")], "2")
    );
}

#[test]
fn rejected_publish_reports_reason_code() {
    let (_broker, http) = start();
    apply(&http, r#"rule("x", "locked", #{ stage: "ingress" }, |msg| refuse("no", 0x99));"#);
    http.expect(r#"POST queues {"name":"q","definition":{"max_messages":1}}"#, 201, &[]);
    for (topic, status, word) in [
        ("nobody", 202, r#""reason_code":16"#),
        ("$queue/q", 200, r#""id""#),
        ("$queue/q", 503, ":151"),
        ("locked", 400, ":153"),
        ("a/#", 400, ":144"),
        ("$SYS/x", 400, ":135"),
        ("$CONTROL/http/v1", 400, ":135"),
        ("$delayed/1/$CONTROL/http/v1", 400, "reason_code"),
    ] {
        http.expect(&format!(r#"POST publish {{"topic":"{topic}","payload":"x"}}"#), status, &[word]);
    }
    http.expect(r#"POST publish/bulk [{"topic":"locked","payload":""}]"#, 202, &[":153"]);
    http.expect(r#"POST publish {"topic":"t","payload":1}"#, 400, &["BAD_REQUEST", "payload"]);
}

#[test]
fn retained_message_keeps_publisher_and_is_deleted_silently() {
    let (mut broker, http) = start();
    let mut app = Client::v5(broker.addr(), "app");
    for topic in ["a/b", "a/b/c", "a/b/d", "a/b-", "a/b0", "a//x", "b"] {
        app.publish_retained(topic, "on", 1);
    }
    let before = http.get("mqtt/retainer/message/a%2Fb");
    broker.restart();
    let http = http.to(&broker);
    assert!(before["from_clientid"] == "app" && before["publish_at"].is_string());
    assert_eq!(http.get("mqtt/retainer/message/a%2Fb"), before);
    let level = http.get("mqtt/retainer/tree?prefix=a/");
    assert_eq!((&level["prefixes"], level["messages"].as_array().map(Vec::len)), (&json!(["a//", "a/b/"]), Some(3)));
    let mut lamp = Client::v5(broker.addr(), "lamp");
    lamp.subscribe("b", 1);
    lamp.recv();
    http.expect("DELETE mqtt/retainer/message/b", 204, &[]);
    lamp.expect_no_publish_before_ping();
    broker.restart();
    assert_eq!(http.to(&broker).get("mqtt/retainer/messages")["meta"]["count"], 6);
}

#[test]
fn api_manages_queues_and_rules() {
    let (broker, http) = start();
    let _client = fill(&broker, &http);
    let dry_run = format!("POST scripts/x/dry-run {}", json!({"text": r#"rule("x", "x", |msg| drop);"#}));
    for (request, status, word) in [
        ("GET queues/x/messages?from=newest", 200, "secret"),
        (r#"PUT queues/x {"max_messages":7}"#, 200, r#""max_messages":7"#),
        (r#"PUT queues/x {"size":7}"#, 400, "`size`: unknown setting"),
        ("POST queues/x/pause", 204, ""),
        ("GET queues", 200, r#""is_paused":true"#),
        ("POST queues/x/resume", 204, ""),
        (r#"POST queues {"name":"y"}"#, 201, ""),
        (r#"POST queues/x/move {"to":"y"}"#, 200, r#""moved":1"#),
        ("DELETE queues/y", 200, r#""messages":1"#),
        ("GET queues/y", 404, "NOT_FOUND"),
        ("GET queues/rules%2Fx/groups/rule", 200, r#""consumers":1"#),
        ("DELETE queues/x/groups/none", 404, ""),
        ("GET rules/x/state", 200, "secret"),
        ("DELETE rules/x/state", 204, ""),
        ("GET rules/x/state", 200, r#""entries":{}"#),
        ("GET rules/x/history", 200, "secret"),
        ("GET rules/x/trace?seconds=1", 200, "calls"),
        ("GET rules/y/history", 404, ""),
        (&dry_run, 200, r#"{"name":"Output to $queue/x","before":1,"after":0}"#),
        (r#"PUT scripts/x?check {"text":"rule("}"#, 400, "x.rhai:1"),
        (r#"PUT scripts/x?check {"text":""}"#, 200, ""),
        ("GET scripts/x/versions", 200, r#""active":1"#),
        ("DELETE scripts/x", 204, ""),
        ("GET rules/x", 404, ""),
        ("GET scripts/y", 404, ""),
    ] {
        http.expect(request, status, &[word]);
    }
    let changes = http.expect("GET incidents?kind=change", 200, &["DELETE /queues/y"]).body;
    assert!(!changes.contains("check") && !changes.contains("dry-run"), "{changes}");
}

#[test]
fn alarms_activate_and_deactivate() {
    let (broker, http) = start();
    let mut client = Client::v5(broker.addr(), "c");
    apply(&http, r#"rule("x", "x", #{ stage: "ingress" }, |msg| { loop {} });"#);
    http.expect(r#"POST queues {"name":"q","definition":{"max_messages":1}}"#, 201, &[]);
    client.publish("$queue/q", "x", 1);
    http.poll_until_body_contains("alarms", &[r#"queue \"q\" is full"#]);
    http.expect("POST queues/q/purge", 200, &[]);
    http.poll_until_body_contains("alarms?activated=false", &["queue_full", "deactivate_at"]);
    assert!((0..1_000).any(|_| {
        client.publish("x", "", 1);
        http.get("rules/x")["is_resting"] == true
    }));
    http.poll_until_body_contains("overview", &["rule_suspended"]);
}

#[test]
fn sample_includes_rejection_reason() {
    let (broker, http) = start();
    let mut client = Client::v5(broker.addr(), "c");
    http.expect(r#"POST queues {"name":"q","definition":{"max_messages":1}}"#, 201, &[]);
    let _sampling = http.get("overview");
    assert_eq!(["first", "second"].map(|text| client.publish("$queue/q", text, 1)), [0, 0x97]);
    http.poll_until_body_contains("overview", &[r#""refusal":"queue_full""#, r#""refusal":null"#]);
}

/// Regression: records in transit to a log's files were counted as growth that would fill the disk.
#[test]
#[ignore = "slow"]
fn disk_forecast_ignores_logs_but_not_queues() {
    let (broker, http) = start();
    http.expect(r#"POST logs {"name":"l","definition":{"bind":["plant/#"],"max_bytes":16777216}}"#, 201, &[]);
    let mut client = Client::v5(broker.addr(), "c");
    // A forecast needs samples that are at least five seconds apart.
    let mut forecast_after_publishing_to = |topic: &str| {
        for _ in 0..80 {
            assert!(client.publish(topic, "x".repeat(1_000), 1) < 0x80);
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        http.get("overview")["store"]["full_in_ms"].as_u64()
    };
    // 10 kB per second would fill the disk within days. The store's own bookkeeping also grows slightly.
    let month_ms = 30 * 24 * 3_600_000;
    assert!(forecast_after_publishing_to("plant/1").is_none_or(|full_in_ms| full_in_ms > month_ms));
    assert_eq!(http.get("logs/l")["messages"], 80);
    assert!(forecast_after_publishing_to("$queue/q").is_some_and(|full_in_ms| full_in_ms < month_ms));
}

/// Regression: a scrape right after a census saw no growth and cleared the alarm.
#[test]
#[ignore = "slow"]
fn slowly_growing_queue_alarm_stays_active() {
    let (broker, http) = start();
    let mut client = Client::v5(broker.addr(), "c");
    http.expect(r#"POST queues {"name":"q","definition":{"max_messages":100}}"#, 201, &[]);
    for turn in 0..110 {
        if turn % 7 == 0 {
            client.publish("$queue/q", "x", 1);
        }
        assert_eq!(http.get("alarms?activated=false")["data"], json!([]));
        std::thread::sleep(primer_harness::SILENCE);
    }
    http.poll_until_body_contains("alarms", &["queue_filling"]);
}
