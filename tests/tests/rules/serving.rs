//! A broker with a rules directory, and helpers that query it.

use std::time::{Duration, Instant};

use primer_harness::{Broker, Client, Launch, TIMEOUT};
use serde_json::{Value, json};

use crate::rules::fixture::TestDir;

/// Starts an in-memory broker with the rules in `folder`.
pub(crate) fn serve(folder: &TestDir) -> Broker {
    Launch::new().args(&["--rules", folder.path()]).start()
}

/// Returns a rule's statistics.
#[track_caller]
pub(crate) fn stats(client: &mut Client, rule: &str) -> Value {
    let answer = ask(client, &json!({"command": "stats", "rule": rule}));
    answer["data"]["rules"][rule].clone()
}

/// Sends one rule command and returns the response.
#[track_caller]
pub(crate) fn ask(client: &mut Client, command: &Value) -> Value {
    assert_eq!(client.publish("$CONTROL/rules/v1", json!({"commands": [command]}).to_string(), 1), 0);
    let answer = client.recv();
    assert_eq!(answer.topic, "$CONTROL/rules/v1/response");
    let answer: Value = serde_json::from_slice(&answer.payload).expect("JSON");
    answer["responses"][0].clone()
}

/// Polls until a condition is true.
#[track_caller]
pub(crate) fn until(what: &str, condition: impl FnMut() -> bool) {
    until_within(TIMEOUT, what, condition);
}

/// Like [`until`], with a different timeout.
#[track_caller]
pub(crate) fn until_within(timeout: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < timeout, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Consumes from a queue until nothing has arrived for two seconds. Returns the payloads.
pub(crate) fn drain(broker: &Broker, queue: &str) -> Vec<String> {
    let mut client = Client::v5(broker.addr(), &format!("drain-{queue}"));
    assert!(client.subscribe(&format!("$queue/{queue}"), 1) < 0x80);
    let mut payloads = Vec::new();
    while let Some(message) = client.recv_publish(Duration::from_secs(2)) {
        payloads.push(message.text());
    }
    client.disconnect();
    payloads
}
