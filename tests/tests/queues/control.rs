//! Queue commands over MQTT, which any client can send.

use std::net::{SocketAddr, UdpSocket};

use primer_harness::wire::prop;
use primer_harness::{Broker, Client, SILENCE, Version};
use serde_json::{Value, json};

use crate::queues::fixture::{ask, payloads, responses, run};

const TOPIC: &str = "$CONTROL/queue/v1";

#[test]
fn batched_commands_are_answered_in_order_and_independently() {
    let broker = Broker::start();
    for version in Version::BOTH {
        let mut client = Client::connect_with(broker.addr(), version, "c", |c| c);
        let name = format!("jobs-{}", version.level());
        let all = ask(
            &mut client,
            &json!([
                {"command": "createQueue", "name": name, "definition": {"max_messages": 7}, "correlationData": 17},
                {"command": "getQueue", "name": "nothing", "correlationData": ["x"]},
                {"command": "getQueue", "name": name},
                {"command": "getQueue"},
                {"command": "fly"},
            ]),
        );
        assert_eq!(all.len(), 5);
        assert_eq!((&all[0]["command"], &all[0]["correlationData"]), (&json!("createQueue"), &json!(17)));
        assert_eq!(all[0]["data"]["definition"]["max_messages"], 7);
        assert_eq!(all[1]["error"], "queue \"nothing\" not found");
        assert_eq!(all[1]["correlationData"], json!(["x"]));
        assert_eq!(all[2]["data"]["name"], json!(name));
        assert!(all[3]["error"].as_str().is_some_and(|why| why.contains("missing field `name`")), "{all:?}");
        assert_eq!(all[4]["error"], "unknown command \"fly\"");
        assert!(all[4]["hint"].as_str().is_some_and(|hint| hint.contains("listQueues")), "{all:?}");
        client.disconnect();
    }
}

#[test]
fn invalid_fields_are_reported_with_allowed_values() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), "c");
    let browse = |field: &str, value: Value| json!({"command": "browse", "name": "a", field: value});
    for (command, words) in [
        (json!({"command": "getQueues"}), ["unknown command \"getQueues\"", "getQueue, createQueue"]),
        (json!({"command": "getQueue", "name": 7}), ["`name`", "`7`, expected a string"]),
        (json!({"command": "getQueue", "name": "a", "nam": 1}), ["`nam`", "expected `name`"]),
        (json!({"command": "stats", "name": "a"}), ["`name`", "expected `node`"]),
        (json!({"command": "listQueues", "limit": 0}), ["`limit`", "between 1 and 1000, got 0"]),
        (json!({"command": "listQueues", "limit": "7"}), ["`limit`", "string \"7\""]),
        (json!({"command": "updateQueue", "name": "a"}), ["`definition`", "missing"]),
        (json!({"command": "createQueue", "name": "a", "definition": []}), ["`definition`", "expected a map"]),
        (json!({"command": "moveMessages", "from": "a", "max": -1}), ["`max`", "`-1`"]),
        (json!({"command": "moveMessages", "from": "a", "max": 0}), ["`max`", "at least 1"]),
        (browse("from", json!("first")), ["`from`", "\"oldest\", \"newest\", a position"]),
        (browse("topic", json!("a/#/b")), ["`topic`", "a/#/b"]),
        (browse("header", json!({"value": "x"})), ["`header`", "missing field `name`"]),
        (browse("payload_max", json!(65_537)), ["`payload_max`", "between 0 and 65536"]),
    ] {
        let answer = ask(&mut client, &json!([command])).remove(0);
        let hint = answer["hint"].as_str().unwrap_or_default();
        let why = format!("{} {hint}", answer["error"].as_str().expect("an error"));
        assert!(words.iter().all(|word| why.contains(word)), "{command}: {why}");
        assert_eq!(answer["code"], "BAD_REQUEST");
    }
}

#[test]
fn browse_resumes_from_cursor() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), "c");
    (0..3).for_each(|number| assert_eq!(client.publish("$queue/a", number.to_string(), 1), 0));
    for (from, wanted, next) in [
        (json!("oldest"), &["0", "1"][..], json!(2)),
        (json!(2), &["2"], json!(null)),
        (json!(1), &["1", "2"], json!(null)),
        (json!("newest"), &["2", "1"], json!({"before": 1})),
        (json!({"before": 1}), &["0"], json!(null)),
    ] {
        let answers = ask(&mut client, &json!([{"command": "browse", "name": "a", "from": from, "max": 2}]));
        assert_eq!(payloads(&answers[0]["data"]["messages"]), wanted);
        assert_eq!(answers[0]["data"]["next"], next, "from {from}");
    }
}

#[test]
fn any_qos_is_accepted_and_malformed_requests_get_errors() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), "c");
    for qos in 0..=2 {
        assert_eq!(client.publish(TOPIC, json!({"commands": [{"command": "stats"}]}).to_string(), qos), 0);
        assert_eq!(responses(&mut client)[0]["data"]["queues"], 0);
    }
    for (body, word) in [
        ("", "not valid JSON"),
        ("{\"commands\":[]}", "empty"),
        (&*"[".repeat(60_000), "not valid JSON"),
        (&*"x".repeat(70_000), "70000 bytes (limit 65536)"),
    ] {
        client.publish(TOPIC, body, 1);
        let all = responses(&mut client);
        assert!(all[0]["error"].as_str().is_some_and(|why| why.contains(word)), "{all:?}");
    }
    client.disconnect();
}

#[test]
fn response_uses_response_topic_and_correlation_data() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), "c");
    let props = [prop::response_topic("answers/c"), prop::correlation_data(b"\0\x01")];
    let body = json!({"commands": [{"command": "listQueues"}]}).to_string();
    assert_eq!(client.publish_with(TOPIC, body, 1, &props), 0);
    let answer = client.recv();
    assert_eq!(answer.topic, "answers/c");
    assert!(answer.props.contains(&prop::correlation_data(b"\0\x01")), "{answer:?}");
    let answer: Value = serde_json::from_slice(&answer.payload).expect("JSON");
    assert_eq!(answer["responses"][0]["data"], json!({"queues": [], "next": null}));
    client.disconnect();
}

#[test]
fn commands_are_neither_forwarded_nor_retained() {
    let broker = Broker::start();
    let mut listener = Client::v5(broker.addr(), "listener");
    for filter in ["#", "+/#", "$CONTROL/#", "$CONTROL/queue/v1", "$CONTROL/queue/v1/response", "answers/#"] {
        listener.subscribe(filter, 1);
    }
    let mut client = Client::v5(broker.addr(), "c");
    client.subscribe("$CONTROL/queue/v1/response", 1);
    let body = json!({"commands": [{"command": "stats"}]}).to_string();
    client.publish_retained(TOPIC, &body, 1);
    assert_eq!(responses(&mut client).len(), 1);
    client.publish_with(TOPIC, &body, 0, &[prop::response_topic("answers/c")]);
    assert_eq!(client.recv().topic, "answers/c");
    client.expect_no_publish(SILENCE / 4);
    listener.expect_no_publish_before_ping();
    let mut late = Client::v5(broker.addr(), "late");
    late.subscribe("$CONTROL/#", 1);
    late.expect_no_publish_before_ping();
    // The commands can't be reached through other topics either.
    assert_eq!(client.publish("$delayed/0/$CONTROL/queue/v1", &body, 1), 0x90);
    assert_eq!(client.publish("$CONTROL/dynamic-security/v1", &body, 1), 0x90);
    client.expect_no_publish(SILENCE / 4);
}

#[test]
fn oversized_response_is_replaced_by_short_error() {
    let broker = Broker::start();
    let small = prop::maximum_packet_size(400);
    let mut client = Client::v5_with(broker.addr(), "c", |c| c.props(&[small]));
    let all = ask(&mut client, &json!([{"command": "createQueue", "name": "jobs"}]));
    let why = all[0]["error"].as_str().expect("an error");
    assert!(why.contains("maximum packet size (400 bytes)") && why.contains("was executed"), "{why}");
    assert_eq!(ask(&mut client, &json!([{"command": "purgeQueue", "name": "jobs"}]))[0]["data"]["messages"], 0);
    client.disconnect();
}

#[test]
fn queue_list_is_paginated() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), "c");
    let make = |number: u32| json!({"command": "createQueue", "name": format!("q/{number:02}")});
    ask(&mut client, &Value::Array((0..25).map(make).collect()));
    let mut after = Value::Null;
    let mut names = Vec::new();
    loop {
        let all = ask(&mut client, &json!([{"command": "listQueues", "after": after, "limit": 10}]));
        let page = &all[0]["data"];
        names.extend(page["queues"].as_array().expect("queues").iter().map(|queue| queue["name"].clone()));
        after = page["next"].clone();
        if after.is_null() {
            break;
        }
    }
    assert_eq!(names, (0..25).map(|number| json!(format!("q/{number:02}"))).collect::<Vec<_>>());
}

/// Only clients on the loopback interface may send commands.
#[test]
#[ignore = "needs a network address beside the loopback"]
fn remote_client_commands_are_rejected() {
    let outward = || -> Option<SocketAddr> {
        let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
        socket.connect("192.0.2.1:9").ok()?; // nothing is sent
        socket.local_addr().ok().filter(|own| !own.ip().is_loopback() && !own.ip().is_unspecified())
    };
    let own = outward().expect("this machine must have a routable address");
    let ip = own.ip().to_string();
    let broker = Broker::with_args(&["--bind", &own.ip().to_string()]);
    let port = broker.port().to_string();
    let refused = run(&["ls", "-h", &ip, "-p", &port], b"");
    refused.failed(1, &["permission denied to manage", "on the broker's machine", "not authorized"]);
    // Any client can still publish and consume messages.
    assert_eq!(run(&["put", "q", "-m", "x", "-h", &ip, "-p", &port], b"").code, Some(0));
    assert_eq!(run(&["get", "q", "-h", &ip, "-p", &port], b"").text(), "x\n");
    assert_eq!(run(&["ls", "-p", &port], b"").code, Some(0));
}
