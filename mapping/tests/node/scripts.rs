//! Tests for applying, rolling back and removing scripts, and for invalid scripts.

use std::time::Duration;

use primer::Node;
use primer_mapping::{Host, Mapping};
use primer_scratch::ScratchDir;
use serde_json::{Value, json};

use super::{ask, consumer, memory, on, payloads, publish, sim::SimDisk, until, waiting, with_script};

fn script(word: &str) -> String {
    format!("rule(\"r\", \"a/+\", |msg| {{ enqueue(\"out\", `{word} ${{msg.text}}`); ok }});")
}

async fn shown(node: &Node) -> Value {
    ask(node, "listRules", json!({})).await.unwrap()
}

#[tokio::test]
async fn script_can_be_applied_rolled_back_and_removed() {
    let node = memory().await;
    let rules = with_script(&node, &script("one")).await;
    let mut out = consumer(&node, "out");
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut out, 1).await, ["one x"]);
    let applied = ask(&node, "applyScript", json!({"name": "test.rhai", "text": script("two")})).await.unwrap();
    assert_eq!(applied, json!({"version": 2, "rules": ["r"], "warnings": []}));
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut out, 1).await, ["two x"]);
    assert_eq!(ask(&node, "rollbackScript", json!({"name": "test"})).await.unwrap(), json!({"version": 1}));
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut out, 1).await, ["one x"]);
    let why = ask(&node, "rollbackScript", json!({"name": "test"})).await.unwrap_err();
    assert!(why.contains("no earlier version"), "{why}");
    assert_eq!(
        ask(&node, "rollbackScript", json!({"name": "test", "version": 2})).await.unwrap(),
        json!({"version": 2})
    );
    let text = ask(&node, "getScript", json!({"name": "test", "version": 1})).await.unwrap();
    assert_eq!(text["text"], script("one"));
    ask(&node, "removeScript", json!({"name": "test"})).await.unwrap();
    assert!(node.find_queue("rules/r").is_none(), "a rule's empty queue must be deleted with the rule");
    let shared = node.shared_table("rules/active").get("test.rhai");
    assert!(
        shared.is_some_and(|text| text.is_empty()),
        "the removal must be recorded for backups and future cluster nodes"
    );
    publish(&node, "a/1", "x").await;
    assert_eq!(shown(&node).await["rules"], json!([]));
    assert_eq!(ask(&node, "rollbackScript", json!({"name": "test", "version": 1})).await.unwrap()["version"], 1);
    publish(&node, "a/1", "y").await;
    assert_eq!(payloads(&mut out, 1).await, ["one y"]);
    drop(rules);
}

#[tokio::test]
async fn invalid_script_is_rejected_with_location() {
    let node = memory().await;
    let rules = with_script(&node, &script("one")).await;
    for (text, words) in [
        ("rule(\"r\", \"a/+\", |msg| {\n    enqeue(\"out\", msg);\n    ok\n});", ["test.rhai:2:5", "enqeue"]),
        ("rule(\"r\", \"a/+\", |msg| {\n    let x = ;\n});", ["test.rhai:2:13", "let x = ;"]),
        ("rule(\"r\", \"a/+/#/b\", |msg| ok);", ["test.rhai:1:1", "a/+/#/b"]),
        ("rule(\"r\", \"a/+\", #{ mod: 1 }, |msg| ok);", ["test.rhai:1:1", "expected one of: stage"]),
        ("rule(\"r\", \"a/+\", |msg| { publish(\"a/b\", msg); ok });", ["test.rhai:1:1", "message loop"]),
        ("rule(\"r\", \"$reply/#\", |msg| ok);", ["test.rhai:1", "cannot bind"]),
    ] {
        let why = rules.apply("test", text).await.unwrap_err().message;
        assert!(words.iter().all(|word| why.contains(word)), "{why}");
        let why = ask(&node, "applyScript", json!({"name": "test", "text": text, "check": true})).await.unwrap_err();
        assert!(words.iter().all(|word| why.contains(word)), "{why}");
    }
    // Another file already contains the rule.
    let why = rules.apply("other", &script("two")).await.unwrap_err().message;
    assert!(why.contains("\"r\" is already defined"), "{why}");
    let why = rules.apply("../x", &script("two")).await.unwrap_err().message;
    assert!(why.contains("invalid script name"), "{why}");
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut consumer(&node, "out"), 1).await, ["one x"]);
    let checked =
        ask(&node, "applyScript", json!({"name": "test", "text": script("two"), "check": true})).await.unwrap();
    assert_eq!(checked, json!({"version": null, "rules": ["r"], "warnings": []}));
    let scripts = &shown(&node).await["scripts"];
    assert_eq!((&scripts[0]["active"], scripts.as_array().unwrap().len()), (&json!(1), 1), "{scripts}");
}

#[tokio::test]
async fn invalid_commands_return_descriptive_errors() {
    let node = memory().await;
    let _rules = with_script(&node, &script("one")).await;
    for (command, fields, words) in [
        ("lsRules", json!({}), "unknown command \"lsRules\""),
        ("stats", json!({"rule": "nobody"}), "rule \"nobody\" not found\nhint: available rules: r"),
        ("stats", json!({"rules": "r"}), "`rules`"),
        ("getScript", json!({"name": "nothing"}), "script \"nothing.rhai\" not found"),
        ("getScript", json!({"name": "test", "version": 9}), "version 9 of script \"test.rhai\" not found"),
        ("removeScript", json!({"name": "nothing"}), "script \"nothing.rhai\" not found"),
        ("applyScript", json!({"name": "x"}), "missing field `text`"),
        ("trace", json!({"topic": "a/#/b"}), "invalid topic filter"),
        ("trace", json!({"calls": 1000}), "between 1 and 100"),
        ("reload", json!({}), "--rules DIR"),
    ] {
        let why = ask(&node, command, fields).await.unwrap_err();
        assert!(why.contains(words), "{command}: {why}");
    }
}

/// Scripts, state, pending messages and queue positions survive a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_state_and_messages_survive_restart() {
    let disk = SimDisk::new();
    let node = on(&disk).await;
    let counting = r#"rule("count", "a/+", |msg| {
        let n = state.get("n", 0) + 1;
        state.set("n", n);
        enqueue("out", `${n} ${msg.text}`);
        ok
    });"#;
    let rules = with_script(&node, counting).await;
    publish(&node, "a/1", "x").await;
    publish(&node, "a/1", "y").await;
    until("both are done", || waiting(&node, "out") == 2).await;
    rules.stop().await;
    publish(&node, "a/1", "while it was stopped").await;
    node.shutdown(Duration::from_secs(5)).await;
    drop((rules, node));

    let node = on(&disk).await;
    let rules = Mapping::start(&node, Host::new(), None);
    publish(&node, "a/1", "z").await;
    let all = payloads(&mut consumer(&node, "out"), 4).await;
    assert_eq!(all, ["1 x", "2 y", "3 while it was stopped", "4 z"]);
    rules.apply("test", &counting.replace("`${n}", "`v2 ${n}")).await.unwrap();
    publish(&node, "a/1", "a").await;
    assert_eq!(payloads(&mut consumer(&node, "out"), 1).await, ["v2 5 a"]);
    node.shutdown(Duration::from_secs(5)).await;
    drop((rules, node));

    let node = on(&disk).await;
    let _rules = Mapping::start(&node, Host::new(), None);
    assert_eq!(ask(&node, "rollbackScript", json!({"name": "test"})).await.unwrap(), json!({"version": 1}));
    publish(&node, "a/1", "b").await;
    assert_eq!(payloads(&mut consumer(&node, "out"), 1).await, ["6 b"]);
    node.shutdown(Duration::from_secs(5)).await;
}

/// After an upgrade, two stored scripts no longer loaded. Each one's error then rejected every change to the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_scripts_do_not_block_changes_to_others() {
    let calling = |id: &str, call: &str| format!(r#"rule("{id}", "{id}", |msg| {{ enqueue("out", {call}); ok }});"#);
    let disk = SimDisk::new();
    let node = on(&disk).await;
    let host = Host::new().register(|engine| {
        engine.register_fn("former", || "former");
    });
    let rules = Mapping::start(&node, host, None);
    for id in ["fixed", "removed", "left"] {
        rules.apply(id, &calling(id, "former()")).await.unwrap();
    }
    node.shutdown(Duration::from_secs(5)).await;
    drop((rules, node));

    let node = on(&disk).await;
    let rules = Mapping::start(&node, Host::new(), None);
    publish(&node, "fixed", "waiting").await;
    rules.apply("fixed", &calling("fixed", "former()")).await.unwrap_err();
    rules.apply("fixed", &calling("fixed", "msg")).await.unwrap();
    ask(&node, "removeScript", json!({"name": "removed"})).await.unwrap();
    rules.apply("new", &calling("new", "msg")).await.unwrap();
    let mut out = consumer(&node, "out");
    assert_eq!(payloads(&mut out, 1).await, ["waiting"]);
    publish(&node, "new", "later").await;
    assert_eq!(payloads(&mut out, 1).await, ["later"]);
    node.shutdown(Duration::from_secs(5)).await;
}

/// The stored script versions stay bounded no matter what is applied.
#[tokio::test]
#[ignore = "slow"]
async fn old_script_versions_are_evicted() {
    let node = memory().await;
    let rules = Mapping::start(&node, Host::new(), None);
    let long = format!("//{}", "x".repeat(250 << 10));
    for number in 0..45 {
        let name = format!("script{}", number % 5);
        let text = format!("rule(\"{name}\", \"a/{number}\", |msg| ok);\n{long}");
        rules.apply(&name, &text).await.unwrap_or_else(|why| panic!("{number}: {why}"));
    }
    let scripts = shown(&node).await["scripts"].clone();
    for script in scripts.as_array().unwrap() {
        assert_eq!(script["active"], 9, "{scripts}");
        assert!(script["versions"].as_array().unwrap().len() >= 2, "{scripts}");
    }
    let too_long = format!("rule(\"r\", \"a\", |msg| ok);\n{long}{long}");
    let why = rules.apply("long", &too_long).await.unwrap_err().message;
    assert!(why.contains("bytes"), "{why}");
}

/// Failing to store a script is an error, because a successful command's effect must survive a restart.
#[tokio::test]
async fn failure_to_store_script_is_reported() {
    let node = memory().await;
    let rules = Mapping::start(&node, Host::new(), None);
    let table = node.table("rules");
    for bytes in [primer::limits::TABLE_VALUE_BYTES_MAX, 1_000, 1] {
        let filling = vec![0; bytes];
        let fits = |number: &usize| table.set(&format!("other/{bytes}/{number}"), Some(&filling)).is_ok();
        assert!((0..).take_while(fits).count() > 0);
    }
    let why = rules.apply("test", &script("one")).await.unwrap_err().message;
    assert!(why.contains("will be lost on restart") && why.contains("is full"), "{why}");
    publish(&node, "a/1", "x").await;
    assert_eq!(payloads(&mut consumer(&node, "out"), 1).await, ["one x"]);
}

#[tokio::test]
async fn dropping_node_and_rules_releases_data_directory() {
    let directory = ScratchDir::new("drop");
    for _ in 0..2 {
        let node = Node::builder().data_dir(&directory).start().await.unwrap();
        let rules = Mapping::start(&node, Host::new(), None);
        rules.apply("test", &script("one")).await.unwrap();
        publish(&node, "a/1", "x").await;
        node.shutdown(Duration::from_secs(5)).await;
        drop((node, rules));
        // The data directory is released once the last task has exited.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
