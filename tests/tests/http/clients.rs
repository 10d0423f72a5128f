//! Clients, subscriptions and bans, in EMQX-compatible formats.

use primer_harness::{Client, Version, eventually, http::Http, race, wire};
use serde_json::json;

use crate::http::fixture::{configured, resume, start};

#[test]
fn clients_are_filtered_and_paged() {
    let (broker, http) = start();
    let _old = Client::v311(broker.addr(), "plc/1");
    let _new = Client::v5(broker.addr(), "plc/2");
    resume(&broker, "plc/3").disconnect();
    http.poll_until_body_contains("clients/plc%2F3", &[r#""connected":false"#]);
    let page = |query: &str| http.get(&format!("clients_v2?like_clientid=plc&fields=clientid&{query}"));
    for (query, count) in [
        ("conn_state=connected", 2),
        ("proto_ver=4", 1),
        ("ip_address=127.0.0.1", 3),
        ("ip_address=10.0.0.1", 0),
        ("like_username=a", 0),
        ("gte_connected_at=2020-01-01T00:00:00Z", 3),
        ("gte_connected_at=9999999999999", 0),
    ] {
        assert_eq!(page(query)["meta"]["count"], count, "{query}");
    }
    assert_eq!(
        page("limit=2&page=2"),
        json!({"data": [{"clientid": "plc/3"}], "meta": {"page": 2, "limit": 2, "count": 3, "hasnext": false}})
    );
    let cursor = page("limit=2")["meta"]["cursor"].take();
    http.expect(r#"POST clients/kickout/bulk ["plc/1","nobody"]"#, 204, &[]);
    http.expect("GET clients/plc%2F1", 404, &["CLIENTID_NOT_FOUND"]);
    assert_eq!(page(&format!("cursor={}", cursor.as_str().expect("a cursor")))["data"], json!([{"clientid": "plc/3"}]));
    http.expect("GET clients?limit=0", 400, &["BAD_REQUEST", "limit"]);
    assert_eq!(page("limit=10000")["meta"]["limit"], 1000);
}

#[test]
fn api_subscribes_inspects_and_discards_session() {
    let (mut broker, http) = start();
    let mut client = resume(&broker, "c");
    let mut sensor = Client::v5(broker.addr(), "sensor");
    client.manual_ack();
    sensor.publish_retained("t/0", "sent", 1);
    http.expect(r#"POST clients/c/subscribe {"topic":"t/+","qos":1}"#, 200, &[]);
    assert_eq!(client.recv().text(), "sent");
    http.expect("GET clients/c/inflight_messages?payload=plain", 200, &[r#""payload":"sent""#]);
    http.expect("DELETE clients/c", 204, &[]);
    assert_eq!(client.expect_closed(), Some(0x98));
    for text in ["one", "two"] {
        sensor.publish("t/1", text, 1);
    }
    http.expect(r#"POST clients/c/subscribe {"topic":"$queue/jobs","qos":1}"#, 200, &[]);
    broker.restart();
    let http = http.to(&broker);
    let first = http.expect("GET clients/c/mqueue_messages?limit=1", 200, &["b25l", r#""count":2"#]).json();
    http.expect(
        &format!("GET clients/c/mqueue_messages?position={}", first["meta"]["position"].as_str().expect("a position")),
        200,
        &["dHdv", "end_of_data"],
    );
    for path in ["subscriptions?match_topic=t/9", "topics", "topics/t%2F%2B", "clients/c/subscriptions"] {
        http.expect(&format!("GET {path}"), 200, &[r#""topic":"t/+""#]);
    }
    http.expect(r#"POST clients/c/unsubscribe {"topic":"t/+"}"#, 204, &[]);
    http.expect("GET topics/t%2F%2B", 404, &["TOPIC_NOT_FOUND"]);
    http.expect(r#"POST publish {"topic":"$queue/jobs","payload":"job"}"#, 200, &[]);
    let mut client = resume(&broker, "c");
    assert!((0..4).any(|_| client.recv().text() == "job"));
    http.expect("DELETE clients/c?discard=true", 204, &[]);
    broker.restart();
    assert!(!resume(&broker, "c").session_present());
}

#[test]
fn api_subscription_obeys_client_restrictions() {
    let broker = configured("[access]\nacl_file = 'acl'", &[("acl", "topic readwrite $CONTROL/#\ntopic read a/#")]);
    let http = Http::as_role(&broker, "operator");
    let _client = resume(&broker, "c");
    for filter in ["b", "a/#/b", "$share/g", "$browse/q", &"a/".repeat(300)] {
        http.expect(
            &format!(r#"POST clients/c/subscribe {{"topic":"{filter}"}}"#),
            400,
            &["cannot change subscription"],
        );
    }
    assert_eq!(http.get("clients/c")["subscriptions_cnt"], 0);
}

#[test]
#[ignore = "slow"]
fn ban_disconnects_survives_restart_and_expires() {
    let (mut broker, http) = start();
    let mut pest = Client::v5(broker.addr(), "pest");
    let address = broker.addr();
    let may_connect = |id| Client::try_open(address, &wire::connect(Version::V5, id)).is_ok();
    let ban = r#"POST banned {"as":"clientid","who":"pest"}"#;
    http.expect(ban, 200, &["infinity"]);
    http.expect(ban, 400, &["ALREADY_EXISTS"]);
    assert_eq!(pest.expect_closed(), Some(0x98));
    broker.restart();
    let http = http.to(&broker);
    assert!(!may_connect("pest") && may_connect("other"));
    http.expect("GET why?client=pest", 200, &["banned"]);
    http.expect("DELETE banned/clientid/pest", 204, &[]);
    assert!(may_connect("pest"));
    race(2, |timer| {
        let outcome = timer.before_expiry(|| {
            let until = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_secs() + u64::from(timer.seconds) + 1;
            let ban = format!(r#"POST banned {{"as":"peerhost","who":"::ffff:127.0.0.1","until":{until}}}"#);
            http.expect(&ban, 200, &[]);
            assert!(!may_connect("other"));
        });
        std::thread::sleep(timer.duration());
        eventually("the ban expires", || may_connect("other"));
        outcome
    });
    assert_eq!(http.get("banned")["data"], json!([]));
}

/// Regression: the group was created only when the client reconnected, and by then other groups had finished the
/// messages.
#[test]
fn queue_keeps_messages_for_offline_client_subscribed_via_api() {
    let (broker, http) = start();
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.subscribe("$queue/q", 1);
    resume(&broker, "c").disconnect();
    http.expect(r#"POST clients/c/subscribe {"topic":"$share/audit/$queue/q","qos":1}"#, 200, &[]);
    worker.publish("$queue/q", "job", 1);
    worker.recv();
    worker.ping();
    assert_eq!(resume(&broker, "c").recv().text(), "job");
    http.expect("DELETE queues/q/groups/default", 204, &[]);
}
