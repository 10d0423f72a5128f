//! Rules with multiple sources, and ordering and cost on the main path.

use primer_harness::{Broker, Client, SILENCE, cli::against, eventually, sys::await_sys, wire};

use crate::rules::{fixture::TestDir, serving::serve};

#[test]
fn multi_source_rules_receive_topics_presence_and_alarms() {
    let script = r#"
        rule("total", ["solar/power", "meter/power"], |msg| {
            state.set(msg.level(0), msg.json);
            publish("out/total", state.get("solar", 0) + state.get("meter", 0));
            ok
        });
        rule("news", ["$device/+/presence", "$SYS/brokers/+/alarms/#"], |msg| { publish("out/news", msg.topic); ok });
        rule("broken", "broken", #{ timeout: 1 }, |msg| { loop { } });"#;
    let folder = TestDir::with("r.rhai", script);
    let broker = serve(&folder);
    // A client with an assigned ID has no presence event, which could otherwise arrive before the pump's.
    let mut client = Client::v5(broker.addr(), "");
    client.subscribe("out/total", 1);
    for (topic, watts, total) in [("solar/power", "600", "600"), ("meter/power", "-150.5", "449.5")] {
        client.publish(topic, watts, 1);
        assert_eq!(client.recv().text(), total);
    }
    client.subscribe("out/news", 1);
    let _pump = Client::v5(broker.addr(), "pump");
    assert_eq!(client.recv().text(), "$device/pump/presence");
    for _ in 0..20 {
        client.publish("broken", "", 1);
    }
    assert!(client.recv().text().contains("/alarms/"));
}

#[test]
fn per_topic_order_is_preserved_across_retries() {
    for retry in ["", "if msg.json % 100 == 7 && msg.attempt == 1 { return retry(5); }"] {
        let folder =
            TestDir::with("r.rhai", &format!(r#"rule("r", "a", |msg| {{ {retry} enqueue("out", msg); ok }});"#));
        let broker = serve(&folder);
        let mut client = Client::v5(broker.addr(), "client");
        let burst =
            (0..1_000).map(|number| wire::publish(client.version(), "a", number.to_string().as_bytes()).build());
        client.send(&burst.collect::<Vec<_>>().concat());
        client.subscribe("$queue/out", 1);
        (0..1_000).for_each(|number| assert_eq!(client.recv().text(), number.to_string(), "{retry}"));
    }
}

#[test]
#[ignore = "slow"]
fn qos_0_rule_output_to_prompt_worker_is_not_written() {
    let script = r#"rule("r", "a", |msg| { if msg.text.len() > 5 { enqueue("out", msg); } ok });"#;
    let folder = TestDir::with("r.rhai", script);
    let broker = Broker::with_args(&["--data", "data", "--rules", folder.path(), "--set", "sys.interval=1"]);
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.subscribe("$queue/out", 1);
    let written = || {
        std::thread::sleep(12 * SILENCE); // longer than a message waits unwritten
        await_sys(&broker, "store/bytes/written", |_| true)
    };
    // On a busy disk, the writes from startup can end after the first reading, so wait for two equal ones.
    let mut last = written();
    let stable = (0..10).map(|_| written()).find(|now| std::mem::replace(&mut last, *now) == *now);
    let before = stable.expect("an idle broker must stop writing");
    let mut sensor = Client::v5(broker.addr(), "sensor");
    for number in 0..100 {
        sensor.publish("a", format!("{number:1000}"), 0);
        assert_eq!(worker.recv().text().trim(), number.to_string());
        std::thread::sleep(SILENCE / 10);
    }
    let written = written() - before;
    assert!(written < 10_000, "{written} bytes written for 100,000 bytes of payload");
}

/// Regression: the QoS that a script had set was mistaken for the guarantee given to the publisher.
#[test]
fn acked_publish_output_survives_kill_despite_lowered_qos() {
    let script = r#"rule("lower", "a", #{ stage: "ingress" }, |msg| { msg.qos = 0; ok });
        rule("first", "a", |msg| { publish("b", msg.text, #{ qos: 0 }); ok });
        rule("second", "b", |msg| { enqueue("bridge/up", msg); ok });"#;
    let folder = TestDir::with("r.rhai", script);
    let mut broker = Broker::with_args(&["--data", "data", "--rules", folder.path()]);
    against(&broker, "bridge create up --address mqtt://127.0.0.1:1").text();
    let mut sensor = Client::v5(broker.addr(), "sensor");
    (0..20).for_each(|number| assert_eq!(sensor.publish("a", number.to_string(), 1), 0));
    broker.restart();
    eventually("all messages are in the outbox", || against(&broker, "bridge show up --json").json()["backlog"] == 20);
}
