//! Script functions for messages: topic, payload formats, origin and queue properties.

use std::{sync::Arc, time::Duration};

use primer_core::{
    address::{ACK, BROWSE, CONTROL, DELAYED, SHARE, SYS},
    topic,
};
use rhai::{Array, Blob, Dynamic, EvalAltResult, ImmutableString, Map, plugin::*};

use crate::{
    call::{charge, observe_payload},
    duration::{self, shown},
    failure::NativeResult,
    message::{MessageContent, MessageOrigin, Msg},
    values,
};

/// Converts a script value to the bytes of a payload.
///
/// # Errors
/// The value cannot be a payload.
pub(super) fn payload_of(value: &Dynamic) -> NativeResult<Arc<[u8]>> {
    if let Some(text) = value.read_lock::<ImmutableString>() {
        return Ok(text.as_bytes().into());
    }
    if let Some(blob) = value.read_lock::<Blob>() {
        return Ok(blob.as_slice().into());
    }
    if let Some(message) = value.read_lock::<Msg>() {
        return Ok(Arc::clone(&message.content().payload));
    }
    if value.is_map() || value.is_array() {
        return Ok(values::to_json(value)
            .map_err(|error| format!("failed to encode payload as JSON: {error}"))?
            .into());
    }
    if let Some(text) = values::scalar_text(value) {
        return Ok(text.into_bytes().into());
    }
    Err(format!("payload must be a string, blob, map, array, number or boolean, got {}", shown(value)).into())
}

/// Checks that rules may publish to a topic.
///
/// # Errors
/// The topic is invalid or reserved for the node. The message contains the topic.
pub(super) fn checked_topic(name: &ImmutableString) -> NativeResult<()> {
    topic::check_topic(name).map_err(|error| format!("invalid topic {:?}: {error}", cut(name)))?;
    // This also applies to the target topic of a delayed publish.
    let own = |topic: &str| {
        let is_own = |prefix: &&str| topic.starts_with(*prefix) || *topic == prefix[..prefix.len() - 1];
        [SYS, CONTROL, SHARE, BROWSE, ACK].into_iter().find(|prefix| is_own(prefix))
    };
    let later = name.strip_prefix(DELAYED).and_then(|rest| rest.split_once('/')).map(|(_, topic)| topic);
    match own(name).or_else(|| later.and_then(own)) {
        Some(prefix) => Err(format!("cannot publish to {:?}: the {prefix} prefix is reserved", cut(name)).into()),
        None => Ok(()),
    }
}

/// Returns the part of a string shown in an error.
pub(super) fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(200)]
}

/// Converts a script value to a key or an identifier. `()` stands for none.
///
/// # Errors
/// The value is not a string, a blob or a number.
pub(super) fn bytes_of(what: &str, value: &Dynamic) -> NativeResult<Option<Arc<[u8]>>> {
    if value.is_unit() {
        return Ok(None);
    }
    if let Some(text) = value.read_lock::<ImmutableString>() {
        return Ok(Some(text.as_bytes().into()));
    }
    if let Some(blob) = value.read_lock::<Blob>() {
        return Ok(Some(blob.as_slice().into()));
    }
    if let Some(digits) = values::number_text(value) {
        return Ok(Some(digits.into_bytes().into()));
    }
    Err(format!("{what} must be a string, blob or number, got {}", shown(value)).into())
}

fn text_or_blob(bytes: Option<&Arc<[u8]>>) -> Dynamic {
    match bytes {
        None => Dynamic::UNIT,
        Some(bytes) => std::str::from_utf8(bytes).map_or_else(|_| Dynamic::from_blob(bytes.to_vec()), text_value),
    }
}

fn text_value(text: &str) -> Dynamic {
    text.into()
}

pub(super) fn priority_of(value: &Dynamic) -> NativeResult<Option<u8>> {
    if value.is_unit() {
        return Ok(None);
    }
    match values::as_int(value).and_then(|priority| u8::try_from(priority).ok()) {
        Some(priority @ 0..=9) => Ok(Some(priority)),
        _ => Err(format!("priority must be between 0 and 9, got {}", shown(value)).into()),
    }
}

pub(super) fn qos_of(value: &Dynamic) -> NativeResult<u8> {
    match values::as_int(value) {
        Some(qos @ 0..=2) => Ok(qos as u8),
        _ => Err(format!("QoS must be 0, 1 or 2, got {}", shown(value)).into()),
    }
}

pub(super) fn ttl_of(value: &Dynamic) -> NativeResult<Option<Duration>> {
    if value.is_unit() { Ok(None) } else { Ok(Some(duration::of(value)?)) }
}

fn optional(text: Option<&Arc<str>>) -> Dynamic {
    text.map_or(Dynamic::UNIT, |text| Dynamic::from(ImmutableString::from(&**text)))
}

/// Returns the range of a level in the topic. A negative index counts from the end.
fn level_range(topic: &str, index: i64) -> Option<std::ops::Range<usize>> {
    let at = match usize::try_from(index) {
        Ok(at) => at,
        Err(_) => {
            let back = usize::try_from(index.unsigned_abs()).ok()?;
            (topic.split('/').count()).checked_sub(back)?
        }
    };
    let level = topic.split('/').nth(at)?;
    let start = level.as_ptr() as usize - topic.as_ptr() as usize;
    Some(start..start + level.len())
}

/// Returns true if every parser reads the payload as `encoded`: it has no leniencies such as `nan`, and no duplicate
/// key.
fn is_strict_json(payload: &[u8], encoded: &[u8]) -> bool {
    let members = |json: &[u8]| {
        let (mut count, mut is_in_string, mut is_escaped) = (0, false, false);
        for byte in json {
            is_in_string ^= *byte == b'"' && !is_escaped;
            is_escaped = *byte == b'\\' && !is_escaped;
            count += usize::from(*byte == b':' && !is_in_string);
        }
        count
    };
    serde_json::from_slice::<serde::de::IgnoredAny>(payload).is_ok() && members(payload) == members(encoded)
}

/// Replaces the payload, unless `encoded` is merely another spelling of its value.
///
/// Rhai writes a property back after most method calls on it, even after `msg.json.keys()`. That must not reorder keys
/// or reformat numbers in a payload that the script has only read.
fn set_encoded(
    ctx: &NativeCallContext<'_>,
    msg: &mut Msg,
    encoded: Vec<u8>,
    encode_again: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
) -> Result<(), Box<EvalAltResult>> {
    let payload = &msg.content().payload;
    charge(ctx, encoded.len() + payload.len())?;
    if encode_again(payload).as_ref() != Some(&encoded) {
        msg.content_mut().payload = encoded.into();
    }
    Ok(())
}

#[export_module]
#[expect(
    unreachable_pub,
    clippy::unwrap_used,
    reason = "the macro only exports pub items and unwraps values it has already checked"
)]
pub(crate) mod message_functions {
    use super::*;

    /// Creates a message with QoS 1, no retain flag and no properties. It inherits the client, user and time of the
    /// current message.
    #[rhai_fn(return_raw)]
    pub fn message(ctx: NativeCallContext, topic: ImmutableString, payload: Dynamic) -> NativeResult<Msg> {
        checked_topic(&topic)?;
        let payload = payload_of(&payload)?;
        charge(&ctx, payload.len())?;
        let origin = match ctx.tag().and_then(Dynamic::read_lock::<crate::call::CallHandle>) {
            Some(_) => crate::call::with_call(&ctx, |call| Arc::clone(&call.origin))?,
            None => Arc::new(MessageOrigin::default()),
        };
        Ok(Msg::new(MessageContent { topic, payload, qos: 1, origin, ..MessageContent::default() }))
    }

    /// The topic. Writable.
    #[rhai_fn(get = "topic", pure)]
    pub fn topic(msg: &mut Msg) -> ImmutableString {
        msg.content().topic.clone()
    }

    #[rhai_fn(set = "topic", return_raw)]
    pub fn set_topic(msg: &mut Msg, topic: ImmutableString) -> NativeResult<()> {
        checked_topic(&topic)?;
        msg.content_mut().topic = topic;
        Ok(())
    }

    /// The topic levels, as an array of strings. Writable, including single elements: `msg.levels[1] = "x"`.
    #[rhai_fn(get = "levels", pure)]
    pub fn levels(msg: &mut Msg) -> Array {
        msg.content().topic.split('/').map(text_value).collect()
    }

    #[rhai_fn(set = "levels", return_raw)]
    pub fn set_levels(msg: &mut Msg, levels: Array) -> NativeResult<()> {
        let mut topic = String::new();
        for (at, level) in levels.iter().enumerate() {
            if at > 0 {
                topic.push('/');
            }
            match level.read_lock::<ImmutableString>() {
                Some(level) => topic.push_str(&level),
                None => {
                    let wrong = || format!("topic level must be a string or number, got {}", shown(level));
                    topic.push_str(&values::number_text(level).ok_or_else(wrong)?);
                }
            }
        }
        set_topic(msg, topic.into())
    }

    /// Returns one topic level, or `()` if the index is out of range. The first level is 0, and the last is -1.
    #[rhai_fn(pure)]
    pub fn level(msg: &mut Msg, index: i64) -> Dynamic {
        let topic = &msg.content().topic;
        level_range(topic, index).map_or(Dynamic::UNIT, |range| topic[range].into())
    }

    /// Replaces one topic level. The replacement can be empty or contain several levels.
    #[rhai_fn(return_raw)]
    pub fn set_level(msg: &mut Msg, index: i64, text: ImmutableString) -> NativeResult<()> {
        let topic = &msg.content().topic;
        let Some(range) = level_range(topic, index) else {
            return Err(format!("topic {:?} has no level {index}", cut(topic)).into());
        };
        let mut changed = String::with_capacity(topic.len() + text.len());
        changed.push_str(&topic[..range.start]);
        changed.push_str(&text);
        changed.push_str(&topic[range.end..]);
        set_topic(msg, changed.into())
    }

    /// The payload as a blob. Writable; also accepts a string.
    #[rhai_fn(get = "payload", pure, return_raw)]
    pub fn payload(ctx: NativeCallContext, msg: &mut Msg) -> NativeResult<Blob> {
        charge(&ctx, msg.content().payload.len())?;
        Ok(msg.content().payload.to_vec())
    }

    #[rhai_fn(set = "payload", return_raw)]
    pub fn set_payload(ctx: NativeCallContext, msg: &mut Msg, payload: Dynamic) -> NativeResult<()> {
        let payload = payload_of(&payload)?;
        charge(&ctx, payload.len())?;
        msg.content_mut().payload = payload;
        Ok(())
    }

    /// The payload as a string, without trailing NUL bytes. Fails if it is not valid UTF-8. Writable.
    #[rhai_fn(get = "text", pure, return_raw)]
    pub fn text(ctx: NativeCallContext, msg: &mut Msg) -> NativeResult<ImmutableString> {
        let payload = &msg.content().payload;
        charge(&ctx, payload.len())?;
        match std::str::from_utf8(payload) {
            Ok(text) => Ok(text.trim_end_matches('\0').into()),
            Err(error) => {
                let at = error.valid_up_to();
                Err(format!(
                    "payload is not valid UTF-8 at byte {at} (0x{:02x}) (hint: use `msg.payload` for binary data)",
                    payload[at]
                )
                .into())
            }
        }
    }

    #[rhai_fn(set = "text", return_raw)]
    pub fn set_text(ctx: NativeCallContext, msg: &mut Msg, text: ImmutableString) -> NativeResult<()> {
        charge(&ctx, text.len())?;
        msg.content_mut().payload = text.as_bytes().into();
        Ok(())
    }

    /// The payload parsed as JSON. Fails if it is not valid JSON. Every access parses it again, so store the result in
    /// a variable. Writable, including single fields: `msg.json.unit = "C"`.
    #[rhai_fn(get = "json", pure, return_raw)]
    pub fn json(ctx: NativeCallContext, msg: &mut Msg) -> NativeResult<Dynamic> {
        let payload = &msg.content().payload;
        charge(&ctx, payload.len())?;
        values::from_json(payload)
            .inspect(|value| observe_payload(&ctx, value))
            .map_err(|error| format!("failed to parse payload: {error}").into())
    }

    /// Returns the payload parsed as JSON, or `default` if it is not valid JSON.
    #[rhai_fn(pure, return_raw)]
    pub fn json_or(ctx: NativeCallContext, msg: &mut Msg, default: Dynamic) -> NativeResult<Dynamic> {
        let payload = &msg.content().payload;
        charge(&ctx, payload.len())?;
        Ok(values::from_json(payload).inspect(|value| observe_payload(&ctx, value)).unwrap_or(default))
    }

    #[rhai_fn(set = "json", return_raw)]
    pub fn set_json(ctx: NativeCallContext, msg: &mut Msg, value: Dynamic) -> NativeResult<()> {
        let json = values::to_json(&value).map_err(|error| format!("failed to encode payload as JSON: {error}"))?;
        set_encoded(&ctx, msg, json, |payload| {
            let again = values::to_json(&values::from_json(payload).ok()?).ok()?;
            is_strict_json(payload, &again).then_some(again)
        })
    }

    /// The payload decoded as CBOR. Fails if it is not valid CBOR. Writable, including single fields.
    #[rhai_fn(get = "cbor", pure, return_raw)]
    pub fn cbor(ctx: NativeCallContext, msg: &mut Msg) -> NativeResult<Dynamic> {
        let payload = &msg.content().payload;
        charge(&ctx, payload.len())?;
        values::from_cbor(payload)
            .inspect(|value| observe_payload(&ctx, value))
            .map_err(|error| format!("failed to parse payload: {error}").into())
    }

    #[rhai_fn(set = "cbor", return_raw)]
    pub fn set_cbor(ctx: NativeCallContext, msg: &mut Msg, value: Dynamic) -> NativeResult<()> {
        let cbor = values::to_cbor(&value).map_err(|error| format!("failed to encode payload as CBOR: {error}"))?;
        set_encoded(&ctx, msg, cbor, |payload| values::to_cbor(&values::from_cbor(payload).ok()?).ok())
    }

    /// The payload size in bytes.
    #[rhai_fn(get = "size", pure)]
    pub fn size(msg: &mut Msg) -> i64 {
        msg.content().payload.len() as i64
    }

    /// The QoS level, 0 to 2. Writable.
    #[rhai_fn(get = "qos", pure)]
    pub fn qos(msg: &mut Msg) -> i64 {
        i64::from(msg.content().qos)
    }

    #[rhai_fn(set = "qos", return_raw)]
    pub fn set_qos(msg: &mut Msg, qos: Dynamic) -> NativeResult<()> {
        msg.content_mut().qos = qos_of(&qos)?;
        Ok(())
    }

    /// The retain flag. Writable.
    #[rhai_fn(get = "retain", pure)]
    pub fn retain(msg: &mut Msg) -> bool {
        msg.content().retain
    }

    #[rhai_fn(set = "retain")]
    pub fn set_retain(msg: &mut Msg, retain: bool) {
        msg.content_mut().retain = retain;
    }

    /// The publisher's client ID, or `()`.
    #[rhai_fn(get = "client", pure)]
    pub fn client(msg: &mut Msg) -> Dynamic {
        optional(msg.content().origin.client.as_ref())
    }

    /// The publisher's username, or `()`.
    #[rhai_fn(get = "user", pure)]
    pub fn user(msg: &mut Msg) -> Dynamic {
        optional(msg.content().origin.user.as_ref())
    }

    /// In a `silence` rule, `true` if the topic has gone silent, in which case `msg` is its last message. `false` for a
    /// new message.
    #[rhai_fn(get = "silent", pure)]
    pub fn silent(msg: &mut Msg) -> bool {
        msg.content().origin.is_silent
    }

    /// `true` if the call was triggered by the rule's timer (see the `every` option). `msg` is then empty, and
    /// `msg.time` is the end of the period.
    #[rhai_fn(get = "tick", pure)]
    pub fn tick(msg: &mut Msg) -> bool {
        msg.content().origin.is_tick
    }

    /// The publish time, in milliseconds since the Unix epoch.
    #[rhai_fn(get = "time", pure)]
    pub fn time(msg: &mut Msg) -> i64 {
        i64::try_from(msg.content().origin.time_unix_ms).unwrap_or(i64::MAX)
    }

    /// The queue that the message came from, or `()`.
    #[rhai_fn(get = "queue", pure)]
    pub fn queue(msg: &mut Msg) -> Dynamic {
        optional(msg.content().origin.queue.as_ref())
    }

    /// The message's position in its queue. In an `ingress` rule, a running count of publishes. In a rule on a log, the
    /// record's offset, or a number from 2^62 up for a provisional record.
    #[rhai_fn(get = "position", pure)]
    pub fn position(msg: &mut Msg) -> i64 {
        i64::try_from(msg.content().origin.position).unwrap_or(i64::MAX)
    }

    /// The number of times the message has been delivered to this rule, starting at 1.
    #[rhai_fn(get = "attempt", pure)]
    pub fn attempt(msg: &mut Msg) -> i64 {
        i64::from(msg.content().origin.attempt)
    }

    /// The number of rules that the message has passed through.
    #[rhai_fn(get = "hops", pure)]
    pub fn hops(msg: &mut Msg) -> i64 {
        i64::from(msg.content().origin.hops)
    }

    /// For a dead letter, `#{queue, reason, deliveries}`. Otherwise `()`.
    #[rhai_fn(get = "dead", pure)]
    pub fn dead(msg: &mut Msg) -> Dynamic {
        let Some((queue, reason, deliveries)) = &msg.content().origin.dead else {
            return Dynamic::UNIT;
        };
        let mut map = Map::new();
        map.insert("queue".into(), text_value(queue));
        map.insert("reason".into(), text_value(reason));
        map.insert("deliveries".into(), i64::from(*deliveries).into());
        map.into()
    }

    /// The queue priority, 0 to 9 (highest first), or `()`. Writable.
    #[rhai_fn(get = "priority", pure)]
    pub fn priority(msg: &mut Msg) -> Dynamic {
        msg.content().priority.map_or(Dynamic::UNIT, |priority| i64::from(priority).into())
    }

    #[rhai_fn(set = "priority", return_raw)]
    pub fn set_priority(msg: &mut Msg, priority: Dynamic) -> NativeResult<()> {
        msg.content_mut().priority = priority_of(&priority)?;
        Ok(())
    }

    /// The ordering key used by queues, or `()`. A string, or a blob if it is not valid UTF-8. Writable.
    #[rhai_fn(get = "key", pure)]
    pub fn key(msg: &mut Msg) -> Dynamic {
        text_or_blob(msg.content().key.as_ref())
    }

    #[rhai_fn(set = "key", return_raw)]
    pub fn set_key(msg: &mut Msg, key: Dynamic) -> NativeResult<()> {
        msg.content_mut().key = bytes_of("`key`", &key)?;
        Ok(())
    }

    /// The deduplication ID used by queues, or `()`. A string, or a blob if it is not valid UTF-8. Writable.
    #[rhai_fn(get = "id", pure)]
    pub fn id(msg: &mut Msg) -> Dynamic {
        text_or_blob(msg.content().id.as_ref())
    }

    #[rhai_fn(set = "id", return_raw)]
    pub fn set_id(msg: &mut Msg, id: Dynamic) -> NativeResult<()> {
        msg.content_mut().id = bytes_of("`id`", &id)?;
        Ok(())
    }

    /// The remaining time to live in milliseconds, or `()`. Writable; also accepts a duration such as `"5m"`.
    #[rhai_fn(get = "ttl", pure)]
    pub fn ttl(msg: &mut Msg) -> Dynamic {
        msg.content().ttl.map_or(Dynamic::UNIT, |ttl| i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX).into())
    }

    #[rhai_fn(set = "ttl", return_raw)]
    pub fn set_ttl(msg: &mut Msg, ttl: Dynamic) -> NativeResult<()> {
        msg.content_mut().ttl = ttl_of(&ttl)?;
        Ok(())
    }

    /// Returns the message as one line of text, for `print`.
    #[rhai_fn(name = "to_string", name = "to_debug", pure)]
    pub fn shown_message(msg: &mut Msg) -> String {
        msg.to_string()
    }
}
