//! A message published by a frontend, and the error if it is rejected.

use primer::frontend::command::CommandError;
use primer_mqtt::{
    ReasonCode,
    codec::{packet::QoS, properties::PropertiesBuf},
};

/// A message to publish.
#[derive(Debug)]
pub struct ConsoleMessage {
    /// Topic to publish to.
    pub topic: String,
    /// Message payload.
    pub payload: Vec<u8>,
    /// QoS to publish with.
    pub qos: QoS,
    /// Whether to retain the message.
    pub retain: bool,
    /// Message expiry interval in seconds.
    pub expiry_s: Option<u32>,
    /// Properties to forward to subscribers.
    pub properties: PropertiesBuf,
}

/// A rejected publish. As with MQTT, some destinations may still have received the message.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct ConsolePublishError {
    /// The reason code that a client would receive.
    pub code: ReasonCode,
    /// Human-readable reason.
    pub text: String,
}

impl From<ConsolePublishError> for CommandError {
    fn from(ConsolePublishError { code, text }: ConsolePublishError) -> Self {
        let is_temporary = [ReasonCode::QUOTA_EXCEEDED, ReasonCode::IMPLEMENTATION_SPECIFIC].contains(&code);
        let error = if is_temporary { Self::unavailable(text) } else { Self::invalid(text) };
        Self { reason_code: Some(code.0), ..error }
    }
}
