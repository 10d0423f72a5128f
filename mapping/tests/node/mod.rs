//! Tests for rules running on a node: message outcomes and script management.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod crash;
mod directory;
mod outcomes;
mod scripts;
mod silence;

#[path = "../../../storage/tests/sim/mod.rs"]
mod sim;

use std::{sync::Arc, time::Duration};

use primer::{
    Consumer, Delivery, Message, Node, StoreOptions,
    frontend::{command::CommandContext, storage},
};
use primer_mapping::{Host, Mapping};
use serde_json::{Value, json};

const LONG: Duration = Duration::from_secs(20);

async fn memory() -> Node {
    Node::builder().start().await.unwrap()
}

fn small_store() -> StoreOptions {
    StoreOptions { budget_bytes: storage::BUDGET_BYTES_MIN, ..StoreOptions::default() }
}

async fn on(disk: &sim::SimDisk) -> Node {
    Node::builder().disk(Arc::new(disk.clone())).store(small_store()).start().await.unwrap()
}

/// Starts the rules on a node, with one script.
async fn with_script(node: &Node, text: &str) -> Mapping {
    let mapping = Mapping::start(node, Host::new(), None);
    mapping.apply("test", text).await.unwrap_or_else(|why| panic!("{why}"));
    mapping
}

fn consumer(node: &Node, queue: &str) -> Consumer {
    node.queue(queue).unwrap().consume(100).unwrap()
}

async fn next(consumer: &mut Consumer) -> Delivery {
    tokio::time::timeout(LONG, consumer.next()).await.expect("in time").expect("the node is running")
}

/// Acknowledges the next `count` messages and returns their payloads as strings.
async fn payloads(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let mut payloads = Vec::new();
    while payloads.len() < count {
        let delivery = next(consumer).await;
        payloads.push(delivery.text().unwrap().to_owned());
        delivery.ack().unwrap();
    }
    payloads
}

/// Waits until a condition is true.
async fn until(what: &str, condition: impl Fn() -> bool) {
    let begun = tokio::time::Instant::now();
    while !condition() {
        assert!(begun.elapsed() < LONG, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Runs a rule command as if it had been received over MQTT.
async fn ask(node: &Node, command: &str, fields: Value) -> Result<Value, String> {
    let Value::Object(fields) = fields else { panic!("expected a JSON object, got {fields}") };
    node.backend()
        .commands(primer_mapping::COMMANDS)
        .unwrap()
        .perform(command, fields, CommandContext { caller: None, response_bytes_max: 1 << 20 })
        .await
        .map_err(|error| match error.hint {
            Some(hint) => format!("{}\nhint: {hint}", error.message),
            None => error.message,
        })
}

async fn stats(node: &Node, rule: &str) -> Value {
    ask(node, "stats", json!({"rule": rule})).await.unwrap()["rules"][rule].clone()
}

async fn publish(node: &Node, topic: &str, payload: &str) {
    node.publish(Message::new(payload.as_bytes().to_vec()).topic(topic)).await.unwrap();
}

fn waiting(node: &Node, queue: &str) -> usize {
    node.find_queue(queue).map_or(0, |queue| queue.info().messages)
}
