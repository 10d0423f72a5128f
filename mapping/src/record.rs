//! Lossless conversion of messages to JSON objects and back, for dry runs and tests.
//!
//! ```json
//! {"topic": "plant/7/temp", "payload": "{\"celsius\":21.5}", "qos": 1, "retain": false, "time": 1795900000000}
//! ```
//! Non-UTF-8 data is stored in a field with the `_base64` suffix. A record requires `topic` and a payload. Unknown
//! fields are rejected, because a message with a misspelled header field would otherwise be tested without the header.
//! TTLs are in whole milliseconds.

mod members;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use primer_core::{
    properties::{MessageProperty, PropertyIter, put},
    topic::check_topic,
};
use serde_json::{Map, Value, json};

pub use self::members::RecordError;
use self::members::{RecordFields, bad};
use crate::message::{MessageContent, MessageOrigin, Msg};

/// All record fields. Also listed in the error for an unknown field.
const MEMBERS: [&str; 24] = [
    "topic",
    "payload",
    "payload_base64",
    "qos",
    "retain",
    "properties_base64",
    "headers",
    "content_type",
    "response_topic",
    "key",
    "key_base64",
    "id",
    "id_base64",
    "priority",
    "ttl_ms",
    "client",
    "user",
    "time",
    "queue",
    "position",
    "attempt",
    "hops",
    "dead",
    "correlation_base64",
];

/// The fields of `dead`.
const DEAD_MEMBERS: [&str; 3] = ["queue", "reason", "deliveries"];

/// Dead letter reasons: the allowed values of `reason` in `dead`.
pub const REASONS: [&str; 4] = ["rejected", "max_deliveries", "overflow", "rule"];

/// Converts a message to JSON.
#[must_use]
pub fn to_json(message: &Msg) -> Value {
    let MessageContent { topic, payload, qos, retain, properties, ttl, priority, key, id, origin } = message.content();
    // Only incoming messages are recorded, not the replayed last messages of silent topics.
    let MessageOrigin { client, user, time_unix_ms, queue, position, attempt, hops, dead, .. } = &**origin;
    let mut all = Map::new();
    let mut add = |name: &str, value: Value| drop(all.insert(name.to_owned(), value));
    add("topic", json!(topic.as_str()));
    for (name, bytes) in [("payload", Some(payload)), ("key", key.as_ref()), ("id", id.as_ref())] {
        match bytes.map(|bytes| (bytes, std::str::from_utf8(bytes))) {
            None => {}
            Some((_, Ok(text))) => add(name, json!(text)),
            Some((bytes, Err(_))) => add(&format!("{name}_base64"), json!(STANDARD.encode(bytes))),
        }
    }
    add("qos", json!(qos));
    add("retain", json!(retain));
    if !properties.is_empty() {
        add("properties_base64", json!(STANDARD.encode(properties)));
    }
    for (name, value) in [
        ("priority", priority.map(|priority| json!(priority))),
        ("ttl_ms", ttl.map(|ttl| json!(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)))),
        ("client", client.as_deref().map(|client| json!(client))),
        ("user", user.as_deref().map(|user| json!(user))),
        ("queue", queue.as_deref().map(|queue| json!(queue))),
        (
            "dead",
            dead.as_ref().map(
                |(queue, reason, deliveries)| json!({"queue": &**queue, "reason": reason, "deliveries": deliveries}),
            ),
        ),
    ] {
        if let Some(value) = value {
            add(name, value);
        }
    }
    add("time", json!(time_unix_ms));
    add("position", json!(position));
    add("attempt", json!(attempt));
    add("hops", json!(hops));
    Value::Object(all)
}

/// Parses a message from JSON. Missing fields default to those of a first publish: QoS 0, not retained, published at
/// the Unix epoch, first attempt. The payload may also be an object, array, number or boolean, in which case its JSON
/// text is used.
///
/// # Errors
/// Fails if a field is missing, unknown or invalid. The message names the field and the allowed values.
pub fn from_json(value: &Value) -> Result<Msg, RecordError> {
    let all = RecordFields::of(value, &MEMBERS)?;
    let topic = all.text("topic")?.ok_or(RecordError::Missing("topic"))?;
    if let Err(error) = check_topic(topic) {
        return Err(bad("topic", &json!(topic), format!("a valid publish topic ({error})")));
    }
    let payload = match all.get("payload") {
        Some(Value::Object(_) | Value::Array(_) | Value::Number(_) | Value::Bool(_))
            if all.get("payload_base64").is_none() =>
        {
            Some(all.get("payload").map(Value::to_string).unwrap_or_default().into_bytes())
        }
        Some(null @ Value::Null) => {
            return Err(bad("payload", null, "a string, object, array, number or boolean"));
        }
        _ => all.bytes("payload", "payload_base64")?,
    };
    let origin = MessageOrigin {
        client: all.text("client")?.map(Into::into),
        user: all.text("user")?.map(Into::into),
        time_unix_ms: all.number("time", 0, u64::MAX)?.unwrap_or(0),
        queue: all.queue("queue")?,
        position: all.number("position", 0, u64::MAX)?.unwrap_or(0),
        attempt: all.number("attempt", 0, u64::from(u32::MAX))?.map_or(1, |attempt| attempt as u32),
        hops: all.number("hops", 0, 255)?.map_or(0, |hops| hops as u8),
        dead: all.get("dead").map(dead).transpose()?,
        ..MessageOrigin::default()
    };
    Ok(Msg::new(MessageContent {
        topic: topic.into(),
        payload: payload.ok_or(RecordError::Missing("payload"))?.into(),
        qos: all.number("qos", 0, 2)?.map_or(0, |qos| qos as u8),
        retain: match all.get("retain") {
            None => false,
            Some(Value::Bool(retain)) => *retain,
            Some(other) => return Err(bad("retain", other, "true or false")),
        },
        properties: properties(&all)?.into(),
        ttl: all.number("ttl_ms", 0, u64::MAX)?.map(Duration::from_millis),
        priority: all.number("priority", 0, 9)?.map(|priority| priority as u8),
        key: all.bytes("key", "key_base64")?.map(Into::into),
        id: all.bytes("id", "id_base64")?.map(Into::into),
        origin: Arc::new(origin),
    }))
}

fn dead(value: &Value) -> Result<(Arc<str>, &'static str, u32), RecordError> {
    let Value::Object(_) = value else {
        return Err(bad("dead", value, "{\"queue\":NAME,\"reason\":REASON,\"deliveries\":N}"));
    };
    let all = RecordFields::of(value, &DEAD_MEMBERS)?;
    let reason = all.text("reason")?.ok_or(RecordError::Missing("reason"))?;
    let known = REASONS.iter().find(|known| **known == reason);
    Ok((
        all.queue("queue")?.ok_or(RecordError::Missing("queue"))?,
        known.ok_or_else(|| bad("reason", &json!(reason), format!("one of {}", REASONS.join(", "))))?,
        all.number("deliveries", 0, u64::from(u32::MAX))?.map_or(0, |deliveries| deliveries as u32),
    ))
}

/// Returns the encoded properties, either from `properties_base64` or from the individual property fields.
fn properties(all: &RecordFields<'_>) -> Result<Vec<u8>, RecordError> {
    let mut encoded = Vec::new();
    if let Some(whole) = all.base64("properties_base64")? {
        let all_encoded = PropertyIter::of(&whole).all(|property| put(&mut encoded, property));
        let named = ["headers", "content_type", "response_topic", "correlation_base64"];
        if let Some(other) = named.iter().find(|name| all.get(name).is_some()) {
            return Err(RecordError::Conflict(other, "properties_base64"));
        }
        if !all_encoded || encoded.len() != whole.len() {
            return Err(bad("properties_base64", &json!(STANDARD.encode(&whole)), "encoded MQTT 5.0 properties"));
        }
        return Ok(whole);
    }
    let mut add = |member: &'static str, property: MessageProperty<'_>| {
        let long = || RecordError::TooLong(member);
        if put(&mut encoded, property) { Ok(()) } else { Err(long()) }
    };
    if let Some(text) = all.text("content_type")? {
        add("content_type", MessageProperty::ContentType(text))?;
    }
    if let Some(text) = all.text("response_topic")? {
        add("response_topic", MessageProperty::ResponseTopic(text))?;
    }
    if let Some(bytes) = all.base64("correlation_base64")? {
        add("correlation_base64", MessageProperty::CorrelationData(&bytes))?;
    }
    let wrong = |value: &Value| bad("headers", value, "an object whose values are strings or arrays of strings");
    match all.get("headers") {
        None => {}
        Some(Value::Object(headers)) => {
            for (name, value) in headers {
                let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
                for item in values {
                    let text = item.as_str().ok_or_else(|| wrong(&json!({name.as_str(): item})))?;
                    add("headers", MessageProperty::User(name, text))?;
                }
            }
        }
        Some(other) => return Err(wrong(other)),
    }
    Ok(encoded)
}
