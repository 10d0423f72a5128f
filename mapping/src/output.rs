//! What a call produces: outputs and a verdict.

use std::time::Duration;

use crate::message::Msg;

/// The destination of an output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutputTarget {
    /// The subscribers to the message's topic, and the queues bound to it.
    Topic,
    /// The queue with this name.
    Queue(String),
}

/// A message produced by a rule.
#[derive(Debug, Clone)]
pub struct EmittedMessage {
    /// Where to send the message.
    pub target: OutputTarget,
    /// The message to send. Queues use its priority, key, identifier and time to live.
    pub message: Msg,
    /// Delay before the message is sent.
    pub delay: Option<Duration>,
}

/// A rule's decision about its message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuleVerdict {
    /// Passes the message on with any changes (`ingress`), or acknowledges it (`queued`).
    Ok,
    /// Acknowledges the message and stops processing it.
    Drop,
    /// Redelivers the message after this delay (`queued`).
    Retry(Duration),
    /// Dead-letters the message, with this reason in the `primer-reason` header (`queued`).
    DeadLetter(String),
    /// Rejects the publish with this MQTT 5.0 reason code (`ingress`). The string is logged.
    Refuse(u8, String),
}
