//! Results of a call: outputs and verdict.

use std::time::Duration;

use crate::message::Msg;

/// Destination of an output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Subscribers of the message's topic, and the queues bound to the topic.
    Topic,
    /// Queue of this name.
    Queue(String),
}

/// Message produced by a rule.
#[derive(Debug, Clone)]
pub struct Output {
    /// Destination of the message.
    pub target: Target,
    /// Message to send. A queue uses its priority, key, identifier and time to live.
    pub message: Msg,
    /// Delay before the message is sent.
    pub delay: Option<Duration>,
}

/// Decision of a rule about its message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Passes the message on with all changes (`ingress`), or acknowledges it (`queued`).
    Ok,
    /// Acknowledges the message and ends its processing.
    Drop,
    /// Delivers the message again after this delay (`queued`).
    Retry(Duration),
    /// Moves the message to the dead letters, with this reason in the header `primer-reason` (`queued`).
    DeadLetter(String),
    /// Refuses the publish with this MQTT 5.0 reason code (`ingress`). The text goes to the log.
    Refuse(u8, String),
}
