//! Message that a frontend publishes, and its refusal.

use primer_mqtt::{
    ReasonCode,
    codec::{packet::QoS, properties::PropertiesBuf},
};

/// Message to publish.
#[derive(Debug)]
pub struct Outgoing {
    /// Topic.
    pub topic: String,
    /// Payload.
    pub payload: Vec<u8>,
    /// QoS.
    pub qos: QoS,
    /// Retain flag.
    pub retain: bool,
    /// Time to live.
    pub expiry_s: Option<u32>,
    /// Properties for the subscribers.
    pub properties: PropertiesBuf,
}

/// Refusal of a publish. As over MQTT, some destinations may have the message all the same.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct PublishError {
    /// Reason code that a client would get.
    pub code: ReasonCode,
    /// Reason in words.
    pub text: String,
}
