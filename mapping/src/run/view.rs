//! Formats calls and messages for commands and for `primer rule`.

use std::time::Duration;

use primer_core::{
    address::queue_topic,
    properties::{MessageProperty, PropertyIter},
};
use serde_json::{Map, Value, json};

use crate::{
    commands::{RuleCall, RuleOutput},
    executor::{CallResult, CallTrace},
    message::{Msg, RuleStage},
    output::{EmittedMessage, OutputTarget, RuleVerdict},
    rule::Rule,
    source::RuleSource,
};

/// Maximum number of payload bytes shown.
const PAYLOAD_BYTES_MAX: usize = 4_096;

/// Returns a payload as text, or in hexadecimal if it is not UTF-8.
fn payload(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.len() <= PAYLOAD_BYTES_MAX => json!(text),
        Ok(text) => {
            json!(format!("{}... ({} bytes)", &text[..text.floor_char_boundary(PAYLOAD_BYTES_MAX)], bytes.len()))
        }
        Err(_) => {
            let hex: String = bytes.iter().take(256).map(|byte| format!("{byte:02x}")).collect();
            json!({"hex": hex, "bytes": bytes.len()})
        }
    }
}

/// Returns a message as JSON.
#[must_use]
pub fn message(message: &Msg) -> Value {
    let content = message.content();
    let mut all = Map::from_iter([
        ("topic".to_owned(), json!(content.topic.as_str())),
        ("payload".to_owned(), payload(&content.payload)),
        ("qos".to_owned(), json!(content.qos)),
        ("retain".to_owned(), json!(content.retain)),
    ]);
    let mut headers = Map::new();
    for property in PropertyIter::of(&content.properties) {
        match property {
            MessageProperty::User(name, value) => drop(headers.insert(name.to_owned(), json!(value))),
            MessageProperty::ContentType(text) => drop(all.insert("content_type".to_owned(), json!(text))),
            MessageProperty::ResponseTopic(text) => drop(all.insert("response_topic".to_owned(), json!(text))),
            _ => {}
        }
    }
    if !headers.is_empty() {
        all.insert("headers".to_owned(), Value::Object(headers));
    }
    let mut text = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            all.insert(name.to_owned(), json!(value));
        }
    };
    let lossy_string = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    text("key", content.key.as_deref().map(lossy_string));
    text("id", content.id.as_deref().map(lossy_string));
    text("client", content.origin.client.as_deref().map(str::to_owned));
    text("user", content.origin.user.as_deref().map(str::to_owned));
    text("queue", content.origin.queue.as_deref().map(str::to_owned));
    text("ttl", content.ttl.map(|ttl| format!("{ttl:?}")));
    if let Some(priority) = content.priority {
        all.insert("priority".to_owned(), json!(priority));
    }
    all.insert("time".to_owned(), json!(content.origin.time_unix_ms));
    all.insert("hops".to_owned(), json!(content.origin.hops));
    Value::Object(all)
}

fn output(output: &EmittedMessage, show: fn(&Msg) -> Value) -> RuleOutput {
    let to = match &output.target {
        OutputTarget::Topic => output.message.content().topic.to_string(),
        OutputTarget::Queue(queue) => queue_topic(queue),
    };
    RuleOutput { to, delay_ms: output.delay.map(millis), message: show(&output.message) }
}

/// Formats a call's verdict or failure as a short string.
fn verdict(called: &CallResult) -> String {
    match &called.result {
        Ok(RuleVerdict::Ok) => "ok".to_owned(),
        Ok(RuleVerdict::Drop) => "drop".to_owned(),
        Ok(RuleVerdict::Retry(delay)) => format!("retry after {delay:?}"),
        Ok(RuleVerdict::DeadLetter(why)) => format!("dead_letter: {why}"),
        Ok(RuleVerdict::Refuse(code, why)) => format!("refuse 0x{code:02x}: {why}"),
        Err(failure) => format!("failed: {failure}"),
    }
}

/// Describes a call in detail. `show` converts a message to JSON.
#[must_use]
pub fn call(
    rule: &str,
    given: &Msg,
    called: &CallResult,
    trace: Option<&CallTrace>,
    took: Duration,
    show: fn(&Msg) -> Value,
) -> RuleCall {
    RuleCall {
        rule: rule.to_owned(),
        message: show(given),
        verdict: verdict(called),
        changed: (!called.message.is_same(given)).then(|| show(&called.message)),
        outputs: called.outputs.iter().map(|produced| output(produced, show)).collect(),
        state: called.changes.iter().map(|change| change.key.clone()).collect(),
        variables: trace.map(|trace| trace.variables.iter().cloned().collect()),
        prints: trace.map(|trace| trace.prints.clone()),
        operations: called.operations,
        micros: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
    }
}

/// Returns the queue that a `queued` rule consumes from.
pub(crate) fn queue_of(rule: &Rule) -> Option<String> {
    match (rule.stage(), rule.source()) {
        (RuleStage::Ingress, _) => None,
        (RuleStage::Queued, RuleSource::Queue(queue)) if rule.source().log().is_none() => Some(queue.clone()),
        (RuleStage::Queued, _) => Some(format!("{}{}", super::OWN_QUEUES, rule.id())),
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
