//! Queue management commands: human- and machine-readable output, and error messages.

use primer_harness::{Broker, Client, cli::lines};
use serde_json::json;

use crate::queues::fixture::{queue, run};

#[test]
fn queue_is_created_updated_shown_and_deleted() {
    let broker = Broker::start();
    let empty = queue(&broker, "ls", &[]);
    assert!(empty.text().contains("primer queue create"), "{empty:?}");
    let made = queue(&broker, "create jobs --max-messages 1000 --ttl 2h --overflow drop_oldest --bind a/+", &[]);
    assert_eq!(made.text(), "created queue \"jobs\"\n");
    queue(&broker, "create jobs --max-messages 1000 --ttl 2h --overflow drop_oldest --bind a/+", &[]).text();
    queue(&broker, "create jobs", &[]).failed(1, &["\"jobs\" already exists with a different definition"]);
    queue(&broker, "update jobs --ttl never --key property:unit --by-key", &[]).text();
    let info = queue(&broker, "show jobs --json", &[]).json();
    let definition = &info["definition"];
    assert_eq!(definition["max_messages"], 1000);
    assert_eq!(definition["ttl"], "never");
    assert_eq!(definition["key"], "property:unit");
    assert_eq!((&definition["by_key"], &definition["bind"]), (&json!(true), &json!(["a/+"])));
    queue(&broker, "put jobs -m one", &[]).text();
    let info = lines(queue(&broker, "show jobs", &[]).text());
    for line in ["queue jobs", "messages 1", "ttl never", "overflow drop_oldest", "key property:unit", "pushed 1"] {
        assert!(info.iter().any(|known| known == line), "no {line:?} in {info:#?}");
    }
    let list = queue(&broker, "ls", &[]);
    let list = lines(list.text());
    assert_eq!(list[0], "NAME MESSAGES SIZE OLDEST GROUPS CONSUMERS DEAD STATE");
    assert!(list[1].starts_with("jobs 1 ") && list[1].ends_with(" 0 0 0 active"), "{list:?}");
    let list = queue(&broker, "list --json", &[]).json();
    assert_eq!((&list["queues"][0]["name"], &list["queues"][0]["messages"]), (&json!("jobs"), &json!(1)));
    let stats = queue(&broker, "stats --json", &[]).json();
    assert_eq!((&stats["queues"], &stats["messages"], &stats["counts"]["pushed"]), (&json!(1), &json!(1), &json!(1)));
    assert!(lines(queue(&broker, "stats", &[]).text()).contains(&"messages 1".to_owned()));
    let other = queue(&broker, "create other --json --sync memory", &[]).json();
    assert_eq!((&other["name"], &other["definition"]["sync"]), (&json!("other"), &json!("memory")));
    assert_eq!(queue(&broker, "rm other --json", &[]).json(), json!({"name": "other", "messages": 0}));
    assert_eq!(queue(&broker, "rm jobs", &[]).text(), "deleted queue \"jobs\" (1 message)\n");
    assert_eq!(queue(&broker, "ls --json", &[]).json(), json!({"queues": []}));
}

#[test]
fn pause_stops_delivery_and_purge_empties_queue() {
    let broker = Broker::start();
    queue(&broker, "put jobs -m one -m two", &[]).text();
    queue(&broker, "pause jobs", &[]).text();
    assert!(queue(&broker, "ls", &[]).text().contains("paused"));
    queue(&broker, "get jobs --wait 200ms", &[]).failed(1, &["no message received within 200 ms"]);
    assert_eq!(queue(&broker, "resume jobs --json", &[]).json(), json!({"name": "jobs", "is_paused": false}));
    assert_eq!(queue(&broker, "get jobs", &[]).text(), "one\n");
    assert_eq!(queue(&broker, "purge jobs", &[]).text(), "purged 1 message from queue \"jobs\"\n");
    assert_eq!(queue(&broker, "purge jobs --json", &[]).json(), json!({"name": "jobs", "messages": 0}));
}

#[test]
fn groups_are_listed_and_removed() {
    let broker = Broker::start();
    assert!(queue(&broker, "create jobs", &[]).code == Some(0));
    assert!(queue(&broker, "group ls jobs", &[]).text().contains("no consumer groups"));
    for group in ["audit", "work"] {
        queue(&broker, "get jobs --wait 10ms -g", &[group]).failed(1, &["no message"]);
    }
    queue(&broker, "put jobs -m one -m two", &[]).text();
    assert_eq!(queue(&broker, "get jobs -g audit", &[]).text(), "one\n");
    assert_eq!(queue(&broker, "get jobs -g work -n 2", &[]).text(), "one\ntwo\n");
    let groups = lines(queue(&broker, "group ls jobs", &[]).text());
    assert_eq!(groups[1..], ["audit 1 0 0 0 at least once", "work 0 0 0 0 at least once"]);
    let groups = queue(&broker, "group ls jobs --json", &[]).json();
    assert_eq!(groups["groups"][0]["pending"], 1);
    queue(&broker, "group rm jobs nobody", &[]).failed(1, &["group \"nobody\" not found in queue \"jobs\""]);
    queue(&broker, "group rm jobs audit", &[]).text();
    assert_eq!(lines(queue(&broker, "group ls jobs", &[]).text()).len(), 2);
}

#[test]
fn errors_state_problem_and_allowed_values() {
    let broker = Broker::start();
    for command in ["show", "rm", "purge", "pause", "resume", "browse", "group ls", "update --ttl 5"] {
        queue(&broker, &format!("{command} nothing"), &[]).failed(1, &["queue \"nothing\" not found"]);
    }
    queue(&broker, "create", &["a//b"]).failed(1, &["invalid queue name \"a//b\"", "or contain \"//\""]);
    queue(&broker, "create a --priority 10", &[]).failed(1, &["priority: must be between 0 and 9"]);
    queue(&broker, "create a --bind a/#/b", &[]).failed(1, &["a/#/b"]);
    queue(&broker, "create a --max-age 1", &[]).failed(2, &["error: unknown option `--max-age`\nhint: use `--ttl`"]);
    queue(&broker, "update a", &[]).failed(1, &["must contain at least one setting"]);
    queue(&broker, "create a --ttl 5x", &[]).failed(2, &["5x", "500ms"]);
    queue(&broker, "create a --overflow drop", &[]).failed(2, &["drop_oldest"]);
    queue(&broker, "put a -m x --priority 10", &[]).failed(2, &["10", "0..=9"]);
    queue(&broker, "get", &[]).failed(2, &["QUEUE"]);
    queue(&broker, "move a", &[]).failed(1, &["queue \"a\" not found"]);
    queue(&broker, "put a -m x", &[]).text();
    queue(&broker, "move a", &[]).failed(1, &["`to` is required", "not a dead-letter queue"]);
    queue(&broker, "move a a", &[]).failed(1, &["to itself"]);
    queue(&broker, "move a b", &[]).failed(1, &["queue \"b\" not found"]);
    assert_eq!(queue(&broker, "ls --json", &[]).json()["queues"].as_array().map(Vec::len), Some(1));
}

#[test]
fn unreachable_broker_error_includes_address() {
    let port = primer_harness::port::free_port().to_string();
    run(&["ls", "-p", &port], b"")
        .failed(1, &["failed to connect to 127.0.0.1", &port, "hint: start the broker", "primer serve"]);
    run(&["ls", "-h", "no such host", "-p", &port], b"").failed(1, &["no such host", "-h"]);
}

#[test]
fn commands_authenticate_with_password() {
    let broker = Broker::with_args(&["--user", "ada:lovelace"]);
    primer_harness::cli::against(&broker, "acl create --user ada write $CONTROL/#").assert_stderr(0, &[]);
    queue(&broker, "ls -h 127.0.0.1", &[]).failed(1, &["not authorized", "-u NAME -P PASSWORD"]);
    queue(&broker, "ls -u ada -P wrong", &[]).failed(1, &["bad user name or password"]);
    queue(&broker, "ls -u ada -P lovelace", &[]).text();
}

#[test]
fn every_subcommand_has_help() {
    let help = run(&["--help"], b"");
    for word in ["ls", "show", "create", "update", "rm", "put", "get", "browse", "purge", "move", "pause", "resume"] {
        assert!(help.text().contains(&format!("  {word} ")), "{word}: {help:?}");
        let own = run(&[word, "--help"], b"");
        assert!(own.text().contains("--port"), "{word}: {own:?}");
    }
}

/// Regression: `queue show` reported both settings, but the group of an already subscribed worker ignored them.
#[test]
fn update_applies_to_subscribed_worker_or_is_rejected() {
    let broker = Broker::start();
    queue(&broker, "create jobs --bind t/+", &[]).text();
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.subscribe("$share/g/$ack/+/$queue/jobs", 1);
    queue(&broker, "update jobs --at-most-once", &[]).failed(1, &["existing consumer group \"g\"", "hint:"]);
    queue(&broker, "update jobs --key topic", &[]).text();
    queue(&broker, "update jobs --group g --by-key --prefetch 10", &[]).text();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for (topic, text) in [("t/a", "a1"), ("t/a", "a2"), ("t/b", "b1")] {
        assert_eq!(publisher.publish(topic, text, 1), 0);
    }
    assert_eq!([worker.recv().payload, worker.recv().payload], [b"a1", b"b1"]);
    queue(&broker, "update jobs --key publisher", &[]).failed(1, &["while the queue has messages", "hint:"]);
}
