//! Tests for message outcomes: each verdict, each kind of failure, and rejections by target queues.

use std::time::Duration;

use primer::{Definition, Full, Message};
use primer_mapping::{Host, Limits, Mapping, RuleStage};
use serde_json::json;

use super::{LONG, ask, consumer, memory, next, payloads, publish, stats, until, waiting, with_script};

#[tokio::test]
async fn failed_message_is_dead_lettered_with_script_location() {
    let node = memory().await;
    let _rules =
        with_script(&node, "rule(\"r\", \"a/+\", |msg| {\n    enqueue(\"out\", msg);\n    msg.json.x.y\n});").await;
    publish(&node, "a/1", "no json").await;
    let mut dead = consumer(&node, "$dead/rules/r");
    let letter = next(&mut dead).await;
    assert_eq!(letter.text(), Some("no json"));
    let reason = letter.envelope().header("primer-reason").unwrap_or_default().to_owned();
    assert!(reason.starts_with("test.rhai:3:") && reason.contains("JSON"), "{reason}");
    assert_eq!(waiting(&node, "out"), 0, "a failed call's outputs must be discarded");
    let stats = stats(&node, "r").await;
    assert_eq!((&stats["stats"]["failures"]["error"], &stats["stats"]["dead"]), (&json!(1), &json!(1)));
    assert!(stats["last_failure"].as_str().unwrap().contains("test.rhai:3"), "{stats}");
}

#[tokio::test]
async fn exhausted_retries_are_dead_lettered() {
    let node = memory().await;
    let script = r#"rule("r", "a/+", #{ on_error: "retry", retries: 2, retry_delay: "10ms" }, |msg| {
        enqueue("seen", `${msg.attempt}`);
        throw "no";
    });
    rule("later", "b/+", |msg| {
        if msg.attempt < 3 { return retry("10ms"); }
        enqueue("done", `after ${msg.attempt}`);
        ok
    });
    rule("no", "c/+", |msg| dead_letter("not wanted"));
    rule("pass", "d/+", #{ on_error: "pass" }, |msg| { throw "no" });"#;
    let _rules = with_script(&node, script).await;
    for topic in ["a/1", "b/1", "c/1", "d/1"] {
        publish(&node, topic, "x").await;
    }
    let letter = next(&mut consumer(&node, "$dead/rules/r")).await;
    assert_eq!(letter.envelope().dead_letter().unwrap().deliveries, 3);
    assert_eq!(payloads(&mut consumer(&node, "done"), 1).await, ["after 3"]);
    let letter = next(&mut consumer(&node, "$dead/rules/no")).await;
    assert_eq!(letter.envelope().header("primer-reason"), Some("not wanted"));
    until("it is done with", || waiting(&node, "rules/pass") == 0).await;
    assert_eq!(waiting(&node, "$dead/rules/pass"), 0);
    assert_eq!(waiting(&node, "seen"), 0, "a failed call's outputs must be discarded");
    assert_eq!(stats(&node, "r").await["stats"]["retried"], 2);
}

#[tokio::test]
async fn rule_on_queue_uses_separate_consumer_group() {
    let node = memory().await;
    let jobs = node.queue("jobs").unwrap();
    let mut others = consumer(&node, "jobs");
    jobs.push("before").await.unwrap();
    let script = r#"rule("copy", "$queue/jobs", |msg| { enqueue("copies", msg.text + "!"); ok });
        rule("new", "$queue/jobs", #{ from: "now" }, |msg| { enqueue("news", msg); ok });"#;
    let rules = with_script(&node, script).await;
    jobs.push("after").await.unwrap();
    assert_eq!(payloads(&mut consumer(&node, "copies"), 2).await, ["before!", "after!"]);
    assert_eq!(payloads(&mut consumer(&node, "news"), 1).await, ["after"]);
    assert_eq!(payloads(&mut others, 2).await, ["before", "after"]);
    // A removed rule must not keep messages in the queue.
    ask(&node, "removeScript", json!({"name": "test"})).await.unwrap();
    let groups: Vec<String> = jobs.info().groups.into_iter().map(|group| group.name).collect();
    assert_eq!(groups, ["default"]);
    jobs.push("later").await.unwrap();
    assert_eq!(payloads(&mut others, 1).await, ["later"]);
    until("nobody else wants it", || jobs.info().messages == 0).await;
    rules.stop().await;
}

#[tokio::test]
async fn output_carries_options_and_headers() {
    let node = memory().await;
    let script = r#"rule("r", "a/+", |msg| {
        msg.headers["unit"] = "C";
        enqueue("out", msg, #{ priority: 7, ttl: "1h", key: "k", delay: "50ms" });
        ok
    });"#;
    let _rules = with_script(&node, script).await;
    let message = Message::new("x").topic("a/1").header("from", "test").sent_by(Some("pump-7".into()), None);
    node.publish(message).await.unwrap();
    let out = next(&mut consumer(&node, "out")).await;
    let envelope = out.envelope();
    assert_eq!((envelope.priority(), envelope.key()), (7, Some(&b"k"[..])));
    assert_eq!(envelope.header("unit"), Some("C"));
    assert_eq!(envelope.header("from"), Some("test"));
    assert_eq!((out.message().topic(), envelope.sent().hops), ("a/1", 1));
    assert_eq!(envelope.publisher(), Some("pump-7"));
    assert!(out.message().expires_at_ms() < 3_700_000, "{}", out.message().expires_at_ms());
}

#[tokio::test]
async fn looping_message_stops_at_hop_limit() {
    let node = memory().await;
    let script = r#"rule("storm", "a/#", #{ may_loop: true }, |msg| {
        publish(msg.topic + "/x", msg);
        publish(msg.topic + "/y", msg);
        ok
    });"#;
    let host = Host::new().limits(RuleStage::Queued, Limits { hops: 8, ..Limits::QUEUED });
    let rules = Mapping::start(&node, host, None);
    rules.apply("storm", script).await.unwrap();
    publish(&node, "a", "x").await;
    // Each message produces two, so 2^8 messages reach the last hop and none go further.
    until("the storm is over", || waiting(&node, "$dead/rules/storm") == 1 << 8).await;
    until("all is done with", || waiting(&node, "rules/storm") == 0).await;
    let letter = next(&mut consumer(&node, "$dead/rules/storm")).await;
    assert!(letter.envelope().header("primer-reason").unwrap().contains("hops"));
    assert_eq!(stats(&node, "storm").await["stats"]["failures"]["hops"], 1 << 8);
}

#[tokio::test]
async fn full_target_queue_blocks_only_that_rule() {
    let node = memory().await;
    let single_slot = Definition { max_messages: 1, overflow: Full::Reject, ..Definition::default() };
    let small = node.create_queue("small", single_slot).unwrap();
    let script = r#"rule("slow", "a/+", |msg| { enqueue("small", msg); ok });
        rule("other", "a/+", |msg| { enqueue("large", msg); ok });"#;
    let _rules = with_script(&node, script).await;
    for number in 0..4 {
        publish(&node, "a/1", &number.to_string()).await;
    }
    assert_eq!(payloads(&mut consumer(&node, "large"), 4).await, ["0", "1", "2", "3"]);
    // The two rules run independently, so the other one may finish first.
    until("the rule is blocked", || (small.info().messages, waiting(&node, "rules/slow")) == (1, 3)).await;
    assert_eq!(payloads(&mut consumer(&node, "small"), 4).await, ["0", "1", "2", "3"]);
    assert!(stats(&node, "slow").await["stats"]["outputs_refused"].as_u64().unwrap() > 0);
}

#[tokio::test]
async fn at_most_once_rule_runs_and_mode_cannot_change() {
    let node = memory().await;
    let script = r#"rule("once", "a/+", #{ mode: "at_most_once" }, |msg| { enqueue("out", msg); ok });"#;
    let rules = with_script(&node, script).await;
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut consumer(&node, "out"), 1).await, ["x"]);
    until("it is done with", || waiting(&node, "rules/once") == 0).await;
    // A group's mode cannot change, or its existing messages would be delivered twice or not at all.
    let why = rules.apply("test", r#"rule("once", "a/+", |msg| ok);"#).await.unwrap_err().message;
    assert!(why.contains("test.rhai:1") && why.contains("cannot change the mode"), "{why}");
}

#[tokio::test]
async fn paused_rule_queue_resumes_in_order() {
    let node = memory().await;
    let _rules = with_script(&node, r#"rule("r", "a/+", |msg| { enqueue("out", msg); ok });"#).await;
    let own = node.find_queue("rules/r").unwrap();
    own.pause();
    for number in 0..100 {
        publish(&node, &format!("a/{}", number % 3), &number.to_string()).await;
    }
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!((own.info().messages, waiting(&node, "out")), (100, 0));
    own.resume();
    let expected: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    assert_eq!(payloads(&mut consumer(&node, "out"), 100).await, expected);
}

#[tokio::test]
async fn deleted_rule_queue_is_recreated() {
    let node = memory().await;
    let _rules = with_script(&node, r#"rule("r", "a/+", |msg| { enqueue("out", msg); ok });"#).await;
    node.delete_queue("rules/r").unwrap();
    until("it is there again", || {
        node.find_queue("rules/r")
            .is_some_and(|queue| queue.info().groups.iter().any(|group| group.stats.consumers == 1))
    })
    .await;
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut consumer(&node, "out"), 1).await, ["x"]);
}

#[tokio::test]
async fn trace_shows_call_details() {
    let node = memory().await;
    let script = r#"rule("r", "a/+", |msg| {
        let double = msg.json.n * 2;
        print(`twice is ${double}`);
        state.set("last", double);
        publish("b/" + msg.level(1), #{ n: double });
        ok
    });"#;
    let _rules = with_script(&node, script).await;
    let (traced, ()) = tokio::join!(ask(&node, "trace", json!({"rule": "r", "calls": 1, "seconds": 20})), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        publish(&node, "a/1", r#"{"n":21}"#).await;
    });
    let call = &traced.unwrap()["calls"][0];
    assert_eq!(
        (&call["rule"], &call["verdict"], &call["message"]["topic"]),
        (&json!("r"), &json!("ok"), &json!("a/1"))
    );
    assert_eq!(call["variables"]["double"], json!("42"), "{call}");
    assert_eq!((&call["prints"], &call["state"]), (&json!(["twice is 42"]), &json!(["last"])));
    assert_eq!(
        (&call["outputs"][0]["to"], &call["outputs"][0]["message"]["payload"]),
        (&json!("b/1"), &json!("{\"n\":42}"))
    );
    assert!(call["operations"].as_u64().unwrap() > 0);
    let remembered = ask(&node, "getState", json!({"rule": "r"})).await.unwrap();
    assert_eq!(remembered["entries"]["last"]["value"], 42, "{remembered}");
    assert_eq!(ask(&node, "resetState", json!({"rule": "r"})).await.unwrap(), json!({"entries": 1}));
    assert_eq!(ask(&node, "getState", json!({"rule": "r"})).await.unwrap()["entries"], json!({}));
}

/// Found by adversarial testing: with `at_most_once`, messages queued behind one whose outputs were rejected were lost.
/// With a data directory, the first of several messages took ten seconds to arrive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn at_most_once_rule_waits_for_full_queue() {
    let script = r#"rule("once", "a/+", #{ mode: "at_most_once" }, |msg| { enqueue("small", msg); ok });
        rule("again", "b/+", #{ mode: "at_most_once" }, |msg| retry());"#;
    // If the rule waits for a periodic sync, the test times out.
    let store = super::StoreOptions { sync_interval: Duration::from_secs(3600), ..super::small_store() };
    let durable = primer::Node::builder().disk(std::sync::Arc::new(super::sim::SimDisk::new())).store(store);
    for node in [memory().await, durable.start().await.unwrap()] {
        let two = Definition { max_messages: 2, overflow: Full::Reject, ..Definition::default() };
        node.create_queue("small", two).unwrap();
        let rules = with_script(&node, script).await;
        for number in 0..8 {
            publish(&node, "a/1", &number.to_string()).await;
        }
        let expected: Vec<String> = (0..8).map(|number| number.to_string()).collect();
        assert_eq!(payloads(&mut consumer(&node, "small"), 8).await, expected);
        publish(&node, "b/1", "x").await;
        let letter = next(&mut consumer(&node, "$dead/rules/again")).await;
        assert!(letter.envelope().header("primer-reason").unwrap().contains("at_most_once"));
        let why = rules.apply("x", r#"rule("x", "x", #{ mode: "at_most_once", on_error: "retry" }, |msg| ok);"#).await;
        assert!(why.unwrap_err().message.contains("`on_error` must be"));
        node.shutdown(Duration::from_secs(1)).await;
    }
}

/// Found by adversarial testing: a rule that was removed and re-added while its last batch was in progress started with
/// the state from before that batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quickly_readded_rule_keeps_its_state() {
    let node = memory().await;
    let script = r#"rule("count", "$queue/in", |msg| {
        for i in 0..2000 { }
        enqueue("out", `${state.incr("n")}`);
        ok
    });"#;
    let rules = with_script(&node, script).await;
    let source = node.queue("in").unwrap();
    let _others = source.group("others").unwrap();
    for _ in 0..10 {
        let messages: Vec<Message> = (0..100).map(|_| "x".into()).collect();
        source.push_all(&messages).await.into_iter().for_each(|receipt| assert!(receipt.is_ok()));
        ask(&node, "removeScript", json!({"name": "test"})).await.unwrap();
        rules.apply("test", script).await.unwrap();
    }
    until("all are done with", || {
        waiting(&node, "out") >= 10 && {
            let info = source.info();
            info.groups.iter().any(|group| group.name == "rule.count" && group.stats.pending == 0)
        }
    })
    .await;
    let count = waiting(&node, "out");
    let numbers = payloads(&mut consumer(&node, "out"), count).await;
    let distinct: std::collections::BTreeSet<&String> = numbers.iter().collect();
    assert_eq!(distinct.len(), numbers.len(), "duplicate number");
}

/// A retried message only delays messages with the same key, even if they were all fetched in one batch.
#[tokio::test]
async fn retry_preserves_per_key_order() {
    let node = memory().await;
    // The delay must be long enough for a busy machine to handle all of the other key's messages.
    let script = r#"rule("r", "a/+", |msg| {
        if msg.attempt == 1 && msg.text == "a/1 0" { return retry("2s"); }
        enqueue("out", msg);
        ok
    });
    rule("e", "a/+", #{ on_error: "retry", retry_delay: "2s" }, |msg| {
        if msg.attempt == 1 && msg.text == "a/1 1" { throw "not yet"; }
        enqueue("tried", msg);
        ok
    });"#;
    let _rules = with_script(&node, script).await;
    let own: Vec<primer::Queue> = ["rules/r", "rules/e"].map(|name| node.find_queue(name).unwrap()).into();
    own.iter().for_each(primer::Queue::pause);
    for number in 0..20 {
        for topic in ["a/1", "a/2"] {
            publish(&node, topic, &format!("{topic} {number}")).await;
        }
    }
    own.iter().for_each(primer::Queue::resume);
    for queue in ["out", "tried"] {
        let all = payloads(&mut consumer(&node, queue), 40).await;
        for topic in ["a/1", "a/2"] {
            let for_topic: Vec<&String> = all.iter().filter(|text| text.starts_with(topic)).collect();
            let expected: Vec<String> = (0..20).map(|number| format!("{topic} {number}")).collect();
            assert_eq!(for_topic, expected.iter().collect::<Vec<_>>(), "{queue}: {topic} is out of order");
        }
        let last = all.iter().position(|text| text == "a/2 19");
        assert!(last < all.iter().position(|text| text == "a/1 2"), "{queue}: the retry blocked another key: {all:?}");
    }
}

/// A rule that is waiting for space in a queue must not delay node shutdown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_rule_does_not_delay_shutdown() {
    for mode in ["at_least_once", "at_most_once"] {
        let node = super::on(&super::sim::SimDisk::new()).await;
        let single_slot = Definition { max_messages: 1, overflow: Full::Reject, ..Definition::default() };
        node.create_queue("small", single_slot).unwrap();
        let script = r#"rule("slow", "a/+", #{ mode: "MODE" }, |msg| { enqueue("small", msg); ok });"#;
        let rules = with_script(&node, &script.replace("MODE", mode)).await;
        for number in 0..4 {
            publish(&node, "a/1", &number.to_string()).await;
        }
        until("it is full", || waiting(&node, "small") == 1).await;
        let shutdown = tokio::time::timeout(LONG, node.shutdown(Duration::from_hours(1)));
        let report = shutdown.await.expect("shutdown must not wait for the rule");
        assert_eq!(report.unsettled, 0, "{mode}");
        rules.stop().await;
        let abandoned = if mode == "at_most_once" { 3 } else { 0 };
        assert_eq!(node.drops().get(primer::drops::Reason::Abandoned), abandoned);
    }
}

/// Regression test: a rule that failed on every message raised no alarm. The rule runs at the ingress stage so that
/// each call has finished when `publish` returns.
#[tokio::test]
async fn list_problems_reports_rule_after_consecutive_failures() {
    let node = memory().await;
    let script = r#"rule("r", "a", #{ stage: "ingress" }, |msg| { if msg.text == "bad" { throw "boom"; } ok });"#;
    let rules = with_script(&node, script).await;
    let problems_after = async |inputs: &[&str]| {
        for payload in inputs {
            publish(&node, "a", payload).await;
        }
        ask(&node, "listProblems", json!({})).await.unwrap()
    };
    let healthy = json!({"suspended": [], "failing": [], "misspelled_fields": [], "delayed": [], "paused_silence": []});
    assert_eq!(problems_after(&["bad", "bad", "good", "bad", "bad"]).await, healthy);

    let failing = &problems_after(&["bad"]).await["failing"];
    let error = &stats(&node, "r").await["last_failure"];
    assert!(error.as_str().unwrap().ends_with("boom"), "{error}");
    assert_eq!(*failing, json!([{"rule": "r", "failed": 3, "error": error}]));
    assert_eq!(problems_after(&["good"]).await, healthy, "a success clears the problem");

    assert_eq!(problems_after(&["bad"; 4]).await["failing"][0]["failed"], 4);
    rules.apply("test", &script.replace("boom", "bang")).await.unwrap();
    assert_eq!(problems_after(&[]).await, healthy, "a new version clears the problem");
}
