//! Bridges over REST and in the metrics, with a second broker as the remote.

use primer_harness::{Broker, Client, http::Http};
use serde_json::{Value, json};

use crate::http::fixture::{bridge_to_nowhere, configured, start};

#[track_caller]
fn create(http: &Http, name: &str, definition: &Value) -> String {
    http.expect(&format!("POST bridges {}", json!({"name": name, "definition": definition})), 201, &[]).body
}

#[test]
fn bridge_backlog_is_reported_and_drains_after_resume() {
    let (broker, http) = start();
    let remote = Broker::start();
    let mut here = Client::v5(broker.addr(), "here");
    let mut there = Client::v5(remote.addr(), "there");
    there.subscribe("site/#", 1);
    assert_eq!(http.get("bridges"), json!([]));
    let out = json!([{"topic": "t/#", "to": "site/#"}]);
    create(&http, "office", &json!({"address": format!("mqtt://{}", remote.addr()), "out": out}));
    http.poll_until_body_contains("bridges", &[r#""status":"connected""#]);
    http.expect("POST bridges/office/test", 200, &[r#""is_ok":true"#, "bridge is already connected"]);

    http.expect("POST bridges/office/pause", 204, &[]);
    http.poll_until_body_contains("bridges", &[r#""status":"stopped""#, r#""state":"paused""#]);
    for at in 0..3 {
        here.publish_retained("t/a", at.to_string(), 1);
    }
    assert!(http.get("bridges/office")["oldest_ms"].is_u64());
    assert_eq!(http.get("bridges/mqtt:office/metrics")["metrics"]["queuing"], 3);
    let series = |name: &str, value: u64| format!("\nprimer_bridge_{name}{{bridge=\"office\"}} {value}\n");
    http.poll_until_body_contains("/metrics", &[&series("messages", 3), &series("paused", 1), &series("down", 0)]);

    http.expect("POST bridges/office/resume", 204, &[]);
    assert_eq!([(); 3].map(|()| there.recv().text()), ["0", "1", "2"]);
    http.expect("POST bridges/office/sync", 200, &[r#"{"queued":1}"#]);
    assert_eq!(there.recv().text(), "2");
    http.poll_until_body_contains(
        "/metrics",
        &[&series("messages", 0), &series("acked_total", 4), &series("connected", 1)],
    );
    http.expect("GET incidents", 200, &["POST /bridges office", "POST /bridges/office/pause"]);

    http.expect("DELETE bridges/office", 204, &[]);
    for request in ["GET bridges/office", "DELETE bridges/office", "PUT bridges/office {}", "POST bridges/office/test"]
    {
        http.expect(request, 404, &["NOT_FOUND", r#"bridge \"office\" not found"#]);
    }
}

#[test]
#[ignore = "slow"]
fn unreachable_remote_and_full_outbox_raise_alarms() {
    let (broker, http) = start();
    let alarm = |name: &str, value: u64| format!("primer_alarm{{name=\"bridge_{name}\"}} {value}\n");
    http.poll_until_body_contains(
        "/metrics",
        &[&alarm("refused", 0), &alarm("loop", 0), &alarm("down", 0), &alarm("full", 0)],
    );
    bridge_to_nowhere(&http);
    http.expect(r#"PUT bridges/x {"max_messages":10}"#, 200, &[r#""max_messages":10"#]);
    http.expect(r#"PUT bridges/x {"rate":"fast"}"#, 400, &["rate: "]);
    http.expect("POST bridges/x/test", 200, &[r#""is_ok":false"#]);
    http.expect("POST bridges/x/retry?dead_letters=true", 200, &[r#"{"moved":0}"#]);
    http.poll_until_body_contains("/metrics", &[&alarm("down", 1), "primer_bridge_down{bridge=\"x\"} 1\n"]);
    let mut client = Client::v5(broker.addr(), "c");
    for _ in 0..50 {
        client.publish("x", "", 1);
    }
    http.poll_until_body_contains(
        "alarms",
        &[r#"bridge \"x\" has been disconnected"#, r#"outbox of bridge \"x\" is full"#],
    );
    http.poll_until_body_contains("/metrics", &[&alarm("full", 1), "primer_bridge_full_seconds{bridge=\"x\"} 0"]);
    let metrics = &http.get("bridges/x/metrics")["metrics"];
    assert_eq!(metrics["queuing"].as_u64().zip(metrics["dropped"].as_u64()).map(|(kept, lost)| kept + lost), Some(50));
}

#[test]
fn responses_never_reveal_bridge_secrets() {
    let file = "[bridges.file]\naddress = 'mqtt://127.0.0.1:1'\nusername = 'van'\npassword = 'hush'\n\
                out = [{ topic = 'x' }]";
    let broker = configured(file, &[]);
    let [http, operator] = ["administrator", "operator"].map(|role| Http::as_role(&broker, role));
    let out = json!([{"topic": "x"}]);
    let headers = json!({"Authorization": "Token hush"});
    let proxy = "http://me:hush@127.0.0.1:1";
    let mut answers = vec![
        create(&http, "web", &json!({"address": "http://127.0.0.1:1/hush?key=hush", "headers": headers, "out": out})),
        create(&http, "url", &json!({"address": "mqtt://127.0.0.1:1", "proxy": proxy, "out": out})),
    ];
    Client::v5(broker.addr(), "c").publish("x", "", 1);
    for name in ["file", "web", "url"] {
        http.poll_until_body_contains(&format!("bridges/{name}"), &[r#""error":""#]);
        answers.push(http.expect(&format!("POST bridges/{name}/test"), 200, &[]).body);
        answers.push(http.get(&format!("bridges/{name}")).to_string());
        assert_eq!(operator.get(&format!("bridges/{name}"))["definition"], json!({"out": out}));
    }
    answers.push(http.expect(r#"PUT bridges/url {"address":"odd://van:hush@host"}"#, 400, &[]).body);
    answers.push(http.expect("GET bridges", 200, &[r#""type":"http""#]).body);
    for path in ["config", "overview", "alarms", "incidents", "queues", "/metrics"] {
        answers.push(http.expect(&format!("GET {path}"), 200, &[]).body);
    }
    answers.push(broker.stderr());
    assert_eq!(answers.iter().find(|answer| answer.contains("hush")), None);
    http.expect("DELETE bridges/file", 400, &["is defined in", "primer.toml"]);
}
