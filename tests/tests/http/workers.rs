//! Workers that pull over HTTP, and filtered log reads.

use primer_harness::{Client, cli::against, http::Http};
use serde_json::Value;

use crate::http::fixture::start;

#[track_caller]
fn pull(http: &Http, source: &str, body: &str) -> Vec<Value> {
    let page = http.expect(&format!("POST {source}/pull {body}"), 200, &[]).json();
    page["data"].as_array().expect("messages").clone()
}

#[track_caller]
fn answer(http: &Http, message: &Value, words: &str, status: u16) {
    http.expect(&format!("POST leases/{}/{words}", message["token"].as_str().expect("a token")), status, &[]);
}

#[test]
#[ignore = "slow"]
fn pulled_messages_support_ack_nack_reject_and_extend() {
    let (broker, http) = start();
    let other = Http::as_role(&broker, "operator");
    for kind in ["queue", "log"] {
        let source = format!("{kind}s/x");
        against(&broker, &format!("{kind} create x --bind {kind}/# --lease 2s")).text();
        let mut publisher = Client::v5(broker.addr(), "");
        ["good", "fails", "bad", "long"]
            .iter()
            .for_each(|text| assert_eq!(publisher.publish(&format!("{kind}/7"), text, 1), 0));
        let jobs = pull(&http, &source, r#"{"max": 9, "wait_ms": 10000}"#);
        let payloads: Vec<&Value> = jobs.iter().map(|job| &job["text"]).collect();
        assert_eq!(
            (payloads, &jobs[0]["topic"]),
            (vec![&"good".into(), &"fails".into(), &"bad".into(), &"long".into()], &format!("{kind}/7").into())
        );
        answer(&other, &jobs[0], "ack", 404);
        answer(&http, &jobs[3], r#"extend {"lease_ms": 3600000}"#, 204);
        answer(&http, &jobs[0], "ack", 204);
        answer(&http, &jobs[0], "nack", 404);
        answer(&http, &jobs[1], r#"nack {"delay": 5}"#, 400);
        answer(&http, &jobs[1], r#"nack {"delay_ms": 5}"#, 204);
        answer(&http, &jobs[2], r#"reject {"reason": "no such pump"}"#, 204);
        // The second pull is never acknowledged, so its lease expires. The long job's lease doesn't.
        for attempt in [2, 3] {
            let again = pull(&other, &source, r#"{"max": 9, "wait_ms": 10000}"#);
            assert_eq!((again.len(), &again[0]["text"], &again[0]["attempt"]), (1, &"fails".into(), &attempt.into()));
        }
        answer(&http, &jobs[3], "ack", 204);
        let dead = if kind == "log" { "$dead%2F$log%2Fx" } else { "$dead%2Fx" };
        http.poll_until_body_contains(&format!("queues/{dead}/messages"), &["no such pump"]);
    }
    http.expect("POST logs/none/pull", 404, &[r#"log \"none\" not found"#]);
    http.expect(r#"POST queues/x/pull {"max": 0}"#, 400, &["between 1 and 1000"]);
}

#[test]
fn log_is_filtered_by_topic_and_exported_as_csv() {
    let (broker, http) = start();
    against(&broker, "log create l --bind p/#").text();
    let mut publisher = Client::v5(broker.addr(), "");
    for (topic, payload) in [("p/8", r#"{"c":1}"#), ("p/7", r#"{"c":2,"d":"x"}"#), ("p/8", r#"{"c":3}"#)] {
        assert_eq!(publisher.publish(topic, payload, 1), 0);
    }
    let offsets = |page: Value| {
        page["records"].as_array().into_iter().flatten().map(|record| record["offset"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(offsets(http.get("logs/l/records?topic=p/8")), [0, 2]);
    assert_eq!(offsets(http.get("logs/l/last")), [1, 2]);
    assert_eq!(offsets(http.get("logs/l/last?after=p/7&limit=1")), [2]);
    assert_eq!(http.get("logs/l/last?after=p/8")["is_complete"], true);
    let csv = http.expect("GET logs/l/csv", 200, &["text/csv", "offset,time,topic,c,d,payload\n", ",p/7,2,x,\n"]);
    assert_eq!(csv.body.lines().count(), 4);
    assert_eq!(http.expect("GET logs/l/csv?from=last&topic=p/8", 200, &[",p/8,3,\n"]).body.lines().count(), 2);
    http.expect("GET logs/l/csv?topic=%23/a", 400, &["invalid topic filter"]);
}

/// Regression: a worker needed a role that could also purge every queue.
#[test]
fn worker_role_is_limited_to_pull_and_ack() {
    let broker = primer_harness::Broker::start();
    let [worker, publisher] = ["worker", "publisher"].map(|role| Http::as_role(&broker, role));
    publisher.expect(r#"POST publish {"topic":"$queue/jobs","payload":"a"}"#, 200, &[]);
    answer(&worker, &pull(&worker, "queues/jobs", "{}")[0], "ack", 204);
    worker.expect("POST queues/jobs/purge", 403, &[]);
    worker.expect("POST queues/bridge%2Fup/pull", 403, &[]);
    worker.expect(r#"POST queues/jobs/pull {"group":"rule.r"}"#, 400, &["reserved for rules"]);
    publisher.expect(r#"POST publish {"topic":"$queue/bridge/up","payload":"a"}"#, 400, &["135"]);
}
