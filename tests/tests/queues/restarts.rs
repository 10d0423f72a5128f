//! Queue state that survives kill -9 on a broker with a data directory.

use primer_harness::Broker;
use serde_json::json;

use crate::queues::fixture::{payloads, queue, queue_with};

/// Starts a broker with a data directory.
fn broker() -> Broker {
    // The path is relative to the process's own working directory.
    Broker::with_args(&["--data", "data", "--set", "node.drain_timeout=0"])
}

#[test]
fn queue_and_its_settings_survive_kill() {
    let mut broker = broker();
    queue(&broker, "create jobs --max-messages 50 --bind a/+", &[]).text();
    queue(&broker, "put jobs -m one -m two -m three", &[]).text();
    queue(&broker, "put jobs -m shown --topic plant/7 --priority 1", &[]).text();
    assert_eq!(queue(&broker, "get jobs", &[]).text(), "one\n");
    queue(&broker, "update jobs --max-messages 60", &[]).text();
    queue(&broker, "pause jobs", &[]).text();
    queue(&broker, "create gone", &[]).text();
    queue(&broker, "rm gone", &[]).text();
    broker.restart();
    let list = queue(&broker, "ls --json", &[]).json();
    assert_eq!(list["queues"].as_array().map(Vec::len), Some(1), "{list}");
    let info = queue(&broker, "show jobs --json", &[]).json();
    assert_eq!((&info["definition"]["max_messages"], &info["definition"]["bind"]), (&json!(60), &json!(["a/+"])));
    assert_eq!((&info["is_paused"], &info["is_durable"], &info["messages"]), (&json!(true), &json!(true), &json!(3)));
    let seen = queue(&broker, "browse jobs --json", &[]).json();
    assert_eq!(payloads(&seen["messages"]), ["two", "three", "shown"]);
    assert_eq!(seen["messages"][2]["topic"], "plant/7");
    queue(&broker, "resume jobs", &[]).text();
    assert_eq!(queue(&broker, "get jobs -n 3", &[]).text(), "two\nthree\nshown\n");
}

/// Regression: a message that existed only on disk had no age.
#[test]
fn oldest_message_age_survives_restart() {
    let mut broker = broker();
    queue(&broker, "put jobs -m one -m two", &[]).text();
    let published = queue(&broker, "browse jobs --json", &[]).json()["messages"][0]["time_unix_ms"].clone();
    assert!(published.is_u64());
    broker.restart();
    assert_eq!(queue(&broker, "ls --json", &[]).json()["queues"][0]["oldest_unix_ms"], published);
    assert_eq!(queue(&broker, "show jobs --json", &[]).json()["oldest_unix_ms"], published);
}

#[test]
fn moved_messages_survive_restart() {
    let mut broker = broker();
    let many: String = (0..300).map(|number| format!("{number}\n")).collect();
    queue_with(&broker, "put jobs --lines", &[], many.as_bytes()).text();
    assert_eq!(queue(&broker, "get jobs -n 200 --reject", &[]).code, Some(0));
    let moved = queue(&broker, "move --dead jobs -n 150 --json", &[]).json();
    assert_eq!(moved["moved"], 150);
    broker.restart();
    let list = queue(&broker, "ls --json", &[]).json();
    let messages = |index: usize| (list["queues"][index]["name"].clone(), list["queues"][index]["messages"].clone());
    assert_eq!(messages(0), (json!("$dead/jobs"), json!(50)));
    assert_eq!(messages(1), (json!("jobs"), json!(250)));
    assert_eq!(queue(&broker, "move --dead jobs --json", &[]).json()["moved"], 50);
    assert_eq!(queue(&broker, "show jobs --json", &[]).json()["messages"], 300);
    let got = queue(&broker, "get jobs -n 300 --wait 1m --json", &[]).json();
    let mut numbers: Vec<u32> = payloads(&got).iter().map(|text| text.parse().expect("a number")).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..300).collect::<Vec<u32>>(), "each message must appear exactly once");
}
