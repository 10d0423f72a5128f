//! Rule options: the map in `rule(id, source, #{...}, fn)`. An option that is unknown, or doesn't apply to the rule's
//! stage and source, causes an error that lists the allowed options.

use std::time::Duration;

use primer_core::queue::Overflow;
use rhai::{Dynamic, ImmutableString, Map};

use crate::{
    duration::{self, shown},
    message::RuleStage,
    source::RuleSource,
    timer,
};

/// A rule's delivery guarantee.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DeliveryGuarantee {
    /// Redelivers a message until the rule has processed it.
    #[default]
    AtLeastOnce,
    /// Acknowledges a message before the rule receives it.
    AtMostOnce,
}

/// What to do with a message when its call fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnError {
    /// Dead-letters the message (`queued`).
    DeadLetter,
    /// Redelivers the message up to `retries` times, then dead-letters it (`queued`).
    Retry,
    /// Acknowledges the message (`queued`), or passes it on unchanged (`ingress`).
    Pass,
    /// Rejects the publish (`ingress`).
    Refuse,
    /// Acknowledges and discards the message (`ingress`).
    Drop,
}

/// The ordering key for a rule's messages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum KeyBy {
    /// The message's topic.
    #[default]
    Topic,
    /// The publisher's client identifier.
    Publisher,
    /// No ordering: retrying a message does not delay any others.
    None,
    /// The value of the user property with this name.
    Header(String),
}

/// Where a rule starts reading a queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum QueueStart {
    /// The oldest message in the queue.
    #[default]
    Oldest,
    /// The next message to arrive.
    Now,
}

/// The options that a rule was declared with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleOptions {
    /// The stage in which the rule runs.
    pub stage: RuleStage,
    /// Delivery guarantee.
    pub mode: DeliveryGuarantee,
    /// What to do with a message when its call fails.
    pub on_error: OnError,
    /// Number of retries before a failed message is dead-lettered.
    pub retries: u32,
    /// Delay before each retry.
    pub retry_delay: Duration,
    /// Messages with the same key are processed in order.
    pub key: KeyBy,
    /// Maximum number of messages in the rule's own queue, or `None` for the node's default.
    pub max_messages: Option<u64>,
    /// Maximum size in bytes of the rule's own queue, or `None` for the node's default.
    pub max_bytes: Option<u64>,
    /// What to do when the rule's own queue is full.
    pub overflow: Option<Overflow>,
    /// Where to start reading, if the source is a queue.
    pub from: QueueStart,
    /// True if the rule is allowed to be part of a message loop.
    pub may_loop: bool,
    /// Time limit per call, or `None` for the stage's limit.
    pub timeout: Option<Duration>,
    /// Period of the rule's timer, if it has one.
    pub every: Option<Duration>,
}

/// The options as shown in the reference: name, values and description.
pub(crate) const OPTIONS: [(&str, &str, &str); 13] = [
    (
        "stage",
        "`\"queued\"`, `\"ingress\"`",
        "A `queued` rule runs after routing and reads from its own queue. An `ingress` rule runs before routing, \
         and can modify or reject the message.",
    ),
    (
        "mode",
        "`\"at_least_once\"`, `\"at_most_once\"`",
        "Whether a message is redelivered if the node stops during a call.",
    ),
    (
        "on_error",
        "`\"dead_letter\"`, `\"retry\"`, `\"pass\"`; ingress: `\"pass\"`, `\"refuse\"`, `\"drop\"`",
        "What happens to the message when the call fails.",
    ),
    ("retries", "0 to 1000, default 3", "Number of retries before a message is dead-lettered."),
    ("retry_delay", "a duration, default `\"1s\"`", "Delay before each retry."),
    (
        "key",
        "`\"topic\"`, `\"publisher\"`, `\"none\"`, or a header name",
        "Messages with the same key are processed in order. Topic sources only.",
    ),
    ("max_messages", "a number", "Maximum number of messages in the rule's queue. Topic sources only."),
    ("max_bytes", "a number", "Maximum size of the rule's queue in bytes. Topic sources only."),
    ("overflow", "`\"drop_oldest\"`, `\"dead_letter\"`, `\"reject\"`", "What happens when the rule's queue is full."),
    ("from", "`\"oldest\"`, `\"now\"`", "Where to start reading a queue or log."),
    ("may_loop", "`true`, `false`", "Allows the rule to be part of a message loop."),
    ("timeout", "a duration", "Time limit per call. Cannot exceed the limit for the stage."),
    (
        "every",
        "a duration, at least `\"100ms\"`",
        "Also runs the rule at the end of each period, aligned to the UTC clock, with `msg.tick` set.",
    ),
];

/// Options allowed for a `queued` rule on a topic.
const GROUP_TOPIC: &[&str] = &[
    "stage",
    "mode",
    "on_error",
    "retries",
    "retry_delay",
    "key",
    "max_messages",
    "max_bytes",
    "overflow",
    "may_loop",
    "timeout",
    "every",
];
/// Options allowed for a `queued` rule on a queue.
const GROUP_QUEUE: &[&str] =
    &["stage", "mode", "on_error", "retries", "retry_delay", "from", "may_loop", "timeout", "every"];
/// Options allowed for an `ingress` rule.
const INGRESS: &[&str] = &["stage", "on_error", "may_loop", "timeout"];

impl RuleOptions {
    /// Returns the default options for a stage.
    #[must_use]
    pub fn defaults_for_stage(stage: RuleStage) -> Self {
        Self {
            stage,
            mode: DeliveryGuarantee::default(),
            on_error: if stage == RuleStage::Queued { OnError::DeadLetter } else { OnError::Pass },
            retries: 3,
            retry_delay: Duration::from_secs(1),
            key: KeyBy::default(),
            max_messages: None,
            max_bytes: None,
            overflow: None,
            from: QueueStart::default(),
            may_loop: false,
            timeout: None,
            every: None,
        }
    }

    /// Parses the options from a script's map. `timeout_of` returns a stage's time limit.
    ///
    /// # Errors
    /// Fails if an option is unknown or invalid. The message names the option and the allowed values.
    pub(crate) fn read(
        map: &Map,
        source: &RuleSource,
        timeout_of: impl Fn(RuleStage) -> Duration,
    ) -> Result<Self, String> {
        let stage = match map.get("stage") {
            None => RuleStage::Queued,
            Some(value) => one_of("stage", value, &[("queued", RuleStage::Queued), ("ingress", RuleStage::Ingress)])?,
        };
        let allowed = match (stage, source) {
            (RuleStage::Ingress, RuleSource::Topics(_)) => INGRESS,
            (RuleStage::Ingress, RuleSource::Queue(_)) => {
                return Err("the source of an ingress rule must be a topic filter, not a queue or log".into());
            }
            (RuleStage::Queued, RuleSource::Topics(_)) => GROUP_TOPIC,
            (RuleStage::Queued, RuleSource::Queue(_)) => GROUP_QUEUE,
        };
        let mut options = Self::defaults_for_stage(stage);
        for (name, value) in map {
            if !allowed.contains(&name.as_str()) {
                return Err(unknown(name, stage, source, allowed));
            }
            options.set(name, value, timeout_of(stage))?;
        }
        if options.mode == DeliveryGuarantee::AtMostOnce && options.on_error == OnError::Retry {
            return Err("`on_error` must be \"dead_letter\" or \"pass\" when `mode` is \"at_most_once\"".into());
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &Dynamic, timeout_max: Duration) -> Result<(), String> {
        match name {
            "mode" => {
                let modes = [
                    ("at_least_once", DeliveryGuarantee::AtLeastOnce),
                    ("at_most_once", DeliveryGuarantee::AtMostOnce),
                ];
                self.mode = one_of(name, value, &modes)?;
            }
            "on_error" => self.on_error = on_error(self.stage, value)?,
            "retries" => self.retries = number(name, value, 0, 1_000)? as u32,
            "retry_delay" => self.retry_delay = duration::of(value).map_err(|error| format!("`{name}`: {error}"))?,
            "key" => self.key = key(value)?,
            "max_messages" => self.max_messages = Some(number(name, value, 1, i64::MAX)?),
            "max_bytes" => self.max_bytes = Some(number(name, value, 1, i64::MAX)?),
            "overflow" => {
                let all = [
                    ("dead_letter", Overflow::DeadLetter),
                    ("drop_oldest", Overflow::DropOldest),
                    ("reject", Overflow::Reject),
                ];
                self.overflow = Some(one_of(name, value, &all)?);
            }
            "from" => self.from = one_of(name, value, &[("oldest", QueueStart::Oldest), ("now", QueueStart::Now)])?,
            "may_loop" => self.may_loop = parse_bool_option(name, value)?,
            "timeout" => {
                let timeout = duration::of(value).map_err(|error| format!("`{name}`: {error}"))?;
                if timeout.is_zero() || timeout > timeout_max {
                    let most_ms = timeout_max.as_millis();
                    return Err(format!("`timeout` must be between 1 and {most_ms} ms, got {}", shown(value)));
                }
                self.timeout = Some(timeout);
            }
            "every" => self.every = Some(timer::period(value)?),
            _ => {}
        }
        Ok(())
    }
}

fn unknown(name: &str, stage: RuleStage, source: &RuleSource, allowed: &[&str]) -> String {
    let rule = match (stage, source) {
        (RuleStage::Ingress, _) => "an ingress rule",
        (RuleStage::Queued, RuleSource::Topics(_)) => "a rule on a topic",
        (RuleStage::Queued, RuleSource::Queue(_)) => "a rule on a queue",
    };
    format!("unknown option {name:?} for {rule}, expected one of: {}", allowed.join(", "))
}

fn on_error(stage: RuleStage, value: &Dynamic) -> Result<OnError, String> {
    match stage {
        RuleStage::Queued => one_of(
            "on_error",
            value,
            &[("dead_letter", OnError::DeadLetter), ("retry", OnError::Retry), ("pass", OnError::Pass)],
        ),
        RuleStage::Ingress => {
            one_of("on_error", value, &[("pass", OnError::Pass), ("refuse", OnError::Refuse), ("drop", OnError::Drop)])
        }
    }
}

fn key(value: &Dynamic) -> Result<KeyBy, String> {
    let text = value.read_lock::<ImmutableString>().map(|text| text.clone()).unwrap_or_default();
    match text.as_str() {
        "topic" => Ok(KeyBy::Topic),
        "publisher" => Ok(KeyBy::Publisher),
        "none" => Ok(KeyBy::None),
        "" => Err(format!("`key` must be \"topic\", \"publisher\", \"none\" or a header name, got {}", shown(value))),
        header => Ok(KeyBy::Header(header.to_owned())),
    }
}

fn one_of<T: Copy>(name: &str, value: &Dynamic, allowed: &[(&str, T)]) -> Result<T, String> {
    let text = value.read_lock::<ImmutableString>();
    if let Some((_, found)) = allowed.iter().find(|(word, _)| text.as_ref().is_some_and(|text| text.as_str() == *word))
    {
        return Ok(*found);
    }
    let words: Vec<String> = allowed.iter().map(|(word, _)| format!("{word:?}")).collect();
    Err(format!("`{name}` must be {}, got {}", words.join(" or "), shown(value)))
}

fn parse_bool_option(name: &str, value: &Dynamic) -> Result<bool, String> {
    value.as_bool().map_err(|_| format!("`{name}` must be true or false, got {}", shown(value)))
}

fn number(name: &str, value: &Dynamic, least: i64, most: i64) -> Result<u64, String> {
    let is_in = |number: &i64| (least..=most).contains(number);
    let number = crate::values::as_int(value).filter(is_in).and_then(|number| u64::try_from(number).ok());
    number.ok_or_else(|| match most {
        i64::MAX => format!("`{name}` must be an integer of at least {least}, got {}", shown(value)),
        _ => format!("`{name}` must be an integer between {least} and {most}, got {}", shown(value)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documented_options_match_supported_options() {
        for name in GROUP_TOPIC.iter().chain(GROUP_QUEUE).chain(INGRESS) {
            assert!(OPTIONS.iter().any(|(known, ..)| known == name), "{name}");
        }
        for (name, ..) in OPTIONS {
            assert!(GROUP_TOPIC.contains(&name) || GROUP_QUEUE.contains(&name), "{name}");
        }
    }
}
