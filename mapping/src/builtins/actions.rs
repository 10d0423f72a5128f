//! Script functions for outputs and verdicts.

use std::time::Duration;

use primer_core::{
    address,
    address::{LOG, QUEUE, queue_topic},
    queue::name,
};
use rhai::{Dynamic, EvalAltResult, ImmutableString, Map, plugin::*};

use super::message::{bytes_of, checked_topic, cut, payload_of, priority_of, qos_of, ttl_of};
use crate::{
    call::with_call,
    duration::{self, shown},
    failure::NativeResult,
    message::{MessageContent, Msg, RuleStage},
    output::{OutputTarget, RuleVerdict},
};

/// Verdict as a script value.
#[derive(Debug, Clone)]
pub(crate) struct ScriptVerdict(pub(crate) RuleVerdict);

impl std::fmt::Display for ScriptVerdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.0 {
            RuleVerdict::Ok => f.write_str("ok"),
            RuleVerdict::Drop => f.write_str("drop"),
            RuleVerdict::Retry(delay) => write!(f, "retry({})", delay.as_millis()),
            RuleVerdict::DeadLetter(reason) => write!(f, "dead_letter({reason:?})"),
            RuleVerdict::Refuse(code, reason) => write!(f, "refuse({reason:?}, {code:#04x})"),
        }
    }
}

/// Reason codes with which a PUBACK may refuse a message.
const REFUSALS: [u8; 6] = [0x80, 0x83, 0x87, 0x90, 0x97, 0x99];
/// Reason code of a refusal without an explicit code: implementation specific error.
const REFUSAL_DEFAULT: u8 = 0x83;
/// Delay of `retry()` without an argument.
const RETRY_DEFAULT: Duration = Duration::from_secs(1);
/// Maximum number of bytes kept of a reason.
const REASON_BYTES_MAX: usize = 512;

/// Returns the message to send: the given message, or a new message with this payload and the origin of
/// the call's message.
fn message_of(ctx: &NativeCallContext<'_>, topic: Option<&ImmutableString>, value: &Dynamic) -> NativeResult<Msg> {
    if let Some(message) = value.read_lock::<Msg>() {
        let mut message = message.clone();
        if let Some(topic) = topic
            && message.content().topic != *topic
        {
            message.content_mut().topic = topic.clone();
        }
        return Ok(message);
    }
    let payload = payload_of(value)?;
    let topic = topic.cloned().unwrap_or_default();
    with_call(ctx, |call| {
        Msg::new(MessageContent { topic, payload, qos: 1, origin: call.origin.clone(), ..MessageContent::default() })
    })
}

/// Returns the target of a publish to this topic.
fn target_of(topic: &ImmutableString) -> NativeResult<OutputTarget> {
    checked_topic(topic)?;
    // The topic may be a client-supplied response topic.
    if address::TopicTarget::parse(topic, u32::MAX).is_ok_and(|target| target.address.is_for_operators()) {
        return Err(format!("cannot publish to internal queue {:?} (hint: use `enqueue` instead)", cut(topic)).into());
    }
    if let Some(queue) = topic.strip_prefix(QUEUE) {
        checked_queue(queue)?;
        return Ok(OutputTarget::Queue(queue.into()));
    }
    Ok(OutputTarget::Topic)
}

fn checked_queue(queue: &str) -> NativeResult<()> {
    name::check(queue).map_err(|error| format!("invalid queue name {:?}: {error}", cut(queue)).into())
}

fn put_publish(ctx: &NativeCallContext<'_>, message: Msg) -> NativeResult<()> {
    let target = target_of(&message.content().topic)?;
    with_call(ctx, |call| call.output(target, message, ctx.call_position()).map(|_| ()))?
}

fn put_enqueue(ctx: &NativeCallContext<'_>, queue: &str, message: Msg, delay: Option<Duration>) -> NativeResult<()> {
    checked_queue(queue)?;
    with_call(ctx, |call| {
        call.output(OutputTarget::Queue(queue.into()), message, ctx.call_position())?.delay = delay;
        Ok(())
    })?
}

/// Returns the message to put into a queue. A plain payload gets the topic `$queue/NAME`.
fn queue_message(ctx: &NativeCallContext<'_>, queue: &str, value: &Dynamic) -> NativeResult<Msg> {
    let mut message = message_of(ctx, None, value)?;
    if message.content().topic.is_empty() {
        message.content_mut().topic = queue_topic(queue).into();
    }
    Ok(message)
}

fn unknown_option(name: &str, allowed: &str) -> Box<EvalAltResult> {
    format!("unknown option {:?}, expected one of: {allowed}", cut(name)).into()
}

fn only_at(ctx: &NativeCallContext<'_>, stage: RuleStage, outcome: RuleVerdict) -> NativeResult<ScriptVerdict> {
    if with_call(ctx, |call| call.stage)? == stage {
        return Ok(ScriptVerdict(outcome));
    }
    let (is, other) = match stage {
        RuleStage::Queued => ("queued", "ingress"),
        RuleStage::Ingress => ("ingress", "queued"),
    };
    Err(format!("`{}` is only available in {is} rules, not in {other} rules", ctx.fn_name()).into())
}

fn short(reason: &str) -> String {
    reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned()
}

#[export_module]
#[expect(unreachable_pub, reason = "the macro only exports pub items")]
pub(crate) mod output_functions {
    use super::*;

    /// Publishes a message to its topic. Publishing to `$queue/NAME` adds the message to that queue.
    #[rhai_fn(name = "publish", return_raw)]
    pub fn publish_message(ctx: NativeCallContext, message: Msg) -> NativeResult<()> {
        put_publish(&ctx, message)
    }

    /// Publishes a payload (QoS 1, not retained) or a message to the given topic.
    #[rhai_fn(name = "publish", return_raw)]
    pub fn publish_payload(ctx: NativeCallContext, topic: ImmutableString, payload: Dynamic) -> NativeResult<()> {
        let message = message_of(&ctx, Some(&topic), &payload)?;
        put_publish(&ctx, message)
    }

    /// Publishes with options: `#{qos: 0, retain: true, ttl: "5m", headers: #{...}, content_type: "..."}`.
    #[rhai_fn(name = "publish", return_raw)]
    pub fn publish_with(
        ctx: NativeCallContext,
        topic: ImmutableString,
        payload: Dynamic,
        options: Map,
    ) -> NativeResult<()> {
        let mut message = message_of(&ctx, Some(&topic), &payload)?;
        for (name, value) in &options {
            match name.as_str() {
                "qos" => message.content_mut().qos = qos_of(value)?,
                "retain" => {
                    let is =
                        value.as_bool().map_err(|_| format!("`retain` must be true or false, got {}", shown(value)))?;
                    message.content_mut().retain = is;
                }
                "ttl" => message.content_mut().ttl = ttl_of(value)?,
                "headers" => {
                    let map = value.read_lock::<Map>().ok_or("`headers` must be a map")?.clone();
                    crate::builtins::properties::property_functions::set_headers(&mut message, map)?;
                }
                "content_type" => {
                    let set = crate::builtins::properties::property_functions::set_content_type;
                    set(&mut message, value.clone())?;
                }
                _ => return Err(unknown_option(name, "qos, retain, ttl, headers, content_type")),
            }
        }
        put_publish(&ctx, message)
    }

    /// Adds a message or a payload to a queue. A bare payload gets the topic `$queue/NAME`.
    #[rhai_fn(name = "enqueue", return_raw)]
    pub fn enqueue_value(ctx: NativeCallContext, queue: ImmutableString, message: Dynamic) -> NativeResult<()> {
        let message = queue_message(&ctx, &queue, &message)?;
        put_enqueue(&ctx, &queue, message, None)
    }

    /// Enqueues with options that override the message's own values: `#{delay: "5s", ttl: "1h", priority: 7, key:
    /// "pump-3", id: "order-17"}`.
    #[rhai_fn(name = "enqueue", return_raw)]
    pub fn enqueue_with(
        ctx: NativeCallContext,
        queue: ImmutableString,
        message: Dynamic,
        options: Map,
    ) -> NativeResult<()> {
        let mut message = queue_message(&ctx, &queue, &message)?;
        let mut delay = None;
        for (name, value) in &options {
            match name.as_str() {
                "delay" => delay = Some(duration::of(value)?),
                "ttl" => message.content_mut().ttl = ttl_of(value)?,
                "priority" => message.content_mut().priority = priority_of(value)?,
                "key" => message.content_mut().key = bytes_of("`key`", value)?,
                "id" => message.content_mut().id = bytes_of("`id`", value)?,
                _ => return Err(unknown_option(name, "delay, ttl, priority, key, id")),
            }
        }
        put_enqueue(&ctx, &queue, message, delay)
    }

    /// Appends a message to a log. To append a bare payload, wrap it in `message(topic, payload)`.
    #[rhai_fn(return_raw)]
    pub fn append(ctx: NativeCallContext, log: ImmutableString, message: Dynamic) -> NativeResult<()> {
        name::check(&log).map_err(|error| format!("invalid log name {:?}: {error}", cut(&log)))?;
        let message = message.try_cast::<Msg>().ok_or(
            "`append` writes to a log and requires a message (hint: create one with `message(topic, \
                payload)`, or use `+` to concatenate strings)",
        )?;
        with_call(&ctx, |call| {
            call.output(OutputTarget::Queue(format!("{LOG}{log}")), message, ctx.call_position()).map(|_| ())
        })?
    }

    // Without this overload, Rhai's built-in `append` would silently append the bytes to the log name.
    #[rhai_fn(name = "append", return_raw)]
    pub fn append_blob(ctx: NativeCallContext, log: ImmutableString, bytes: rhai::Blob) -> NativeResult<()> {
        append(ctx, log, bytes.into())
    }
}

#[export_module]
#[expect(
    unreachable_pub,
    clippy::unwrap_used,
    reason = "the macro only exports pub items and unwraps values it has already checked"
)]
pub(crate) mod verdict_functions {
    use super::*;

    /// Redelivers the message after one second. `queued` rules only.
    #[rhai_fn(name = "retry", return_raw)]
    pub fn retry_soon(ctx: NativeCallContext) -> NativeResult<ScriptVerdict> {
        only_at(&ctx, RuleStage::Queued, RuleVerdict::Retry(RETRY_DEFAULT))
    }

    /// Redelivers the message after a delay. `queued` rules only.
    #[rhai_fn(name = "retry", return_raw)]
    pub fn retry_after(ctx: NativeCallContext, delay: Dynamic) -> NativeResult<ScriptVerdict> {
        only_at(&ctx, RuleStage::Queued, RuleVerdict::Retry(duration::of(&delay)?))
    }

    /// Moves the message to the dead-letter queue and stores the reason in the `primer-reason` header. `queued` rules
    /// only.
    #[rhai_fn(return_raw)]
    pub fn dead_letter(ctx: NativeCallContext, reason: ImmutableString) -> NativeResult<ScriptVerdict> {
        only_at(&ctx, RuleStage::Queued, RuleVerdict::DeadLetter(short(&reason)))
    }

    /// Rejects the publish with reason code 0x83. MQTT 3.1.1 has no negative acknowledgment, so those clients are
    /// disconnected. `ingress` rules only.
    #[rhai_fn(name = "refuse", return_raw)]
    pub fn refuse(ctx: NativeCallContext, reason: ImmutableString) -> NativeResult<ScriptVerdict> {
        only_at(&ctx, RuleStage::Ingress, RuleVerdict::Refuse(REFUSAL_DEFAULT, short(&reason)))
    }

    /// Rejects the publish with the given reason code: 0x80 (unspecified), 0x83 (implementation specific), 0x87 (not
    /// authorized), 0x90 (topic name), 0x97 (quota) or 0x99 (payload format).
    #[rhai_fn(name = "refuse", return_raw)]
    pub fn refuse_with(ctx: NativeCallContext, reason: ImmutableString, code: i64) -> NativeResult<ScriptVerdict> {
        match u8::try_from(code).ok().filter(|code| REFUSALS.contains(code)) {
            Some(code) => only_at(&ctx, RuleStage::Ingress, RuleVerdict::Refuse(code, short(&reason))),
            None => Err(format!("reason code must be 0x80, 0x83, 0x87, 0x90, 0x97 or 0x99, got {code:#04x}").into()),
        }
    }

    /// Returns true if two verdicts are the same.
    #[rhai_fn(name = "==", pure)]
    pub fn is_same(one: &mut ScriptVerdict, other: ScriptVerdict) -> bool {
        one.0 == other.0
    }

    /// Returns the verdict as text, for `print`.
    #[rhai_fn(name = "to_string", name = "to_debug", pure)]
    pub fn shown_verdict(outcome: &mut ScriptVerdict) -> String {
        outcome.to_string()
    }
}
