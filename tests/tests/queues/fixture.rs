//! Helpers that run `primer queue` as a process against the test's broker.

use primer_harness::cli::{self, CommandOutput};
use primer_harness::{Broker, Client};
use serde_json::{Value, json};

/// Runs `primer queue` against a broker, passing `words` followed by `more`.
#[track_caller]
pub(crate) fn queue(broker: &Broker, words: &str, more: &[&str]) -> CommandOutput {
    queue_with(broker, words, more, b"")
}

/// Like [`queue`], with `input` on stdin.
#[track_caller]
pub(crate) fn queue_with(broker: &Broker, words: &str, more: &[&str], input: &[u8]) -> CommandOutput {
    let port = broker.port().to_string();
    let words: Vec<&str> = words.split_ascii_whitespace().collect();
    run(&[&words[..], more, &["-p", &port]].concat(), input)
}

/// Runs `primer queue` with these arguments.
#[track_caller]
pub(crate) fn run(arguments: &[&str], input: &[u8]) -> CommandOutput {
    cli::run(&[&["queue"], arguments].concat(), input)
}

/// Returns the `text` field of each message.
#[track_caller]
pub(crate) fn payloads(messages: &Value) -> Vec<&str> {
    let messages = messages.as_array().unwrap_or_else(|| panic!("expected an array: {messages}"));
    messages.iter().map(|message| message["text"].as_str().unwrap_or("(no text)")).collect()
}

/// Sends commands over MQTT and returns the responses.
#[track_caller]
pub(crate) fn ask(client: &mut Client, commands: &Value) -> Vec<Value> {
    assert_eq!(client.publish("$CONTROL/queue/v1", json!({"commands": commands}).to_string(), 1), 0);
    responses(client)
}

/// Receives the next batch of responses.
#[track_caller]
pub(crate) fn responses(client: &mut Client) -> Vec<Value> {
    let answer = client.recv();
    assert_eq!((&*answer.topic, answer.qos), ("$CONTROL/queue/v1/response", 0));
    let mut answer: Value = serde_json::from_slice(&answer.payload).expect("JSON");
    match answer["responses"].take() {
        Value::Array(responses) => responses,
        other => panic!("expected an array of responses: {other}"),
    }
}
