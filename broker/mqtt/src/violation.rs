//! Protocol violations by a peer, with the violated clause, the reason code to respond with, and a message for the log.

use crate::reason::ReasonCode;

/// Bytes or a packet that violate the specification. The connection is closed with [`Violation::reason`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{detail} [{clause}]: {reason}")]
pub struct Violation {
    /// Number of the normative statement, such as `MQTT-3.1.2-3`, or the section, such as `MQTT5 3.3.2.3.4`,
    /// for rules without a number.
    pub clause: &'static str,
    /// The MQTT 5.0 reason code to send to the peer. For 3.x clients, the server just closes the connection.
    pub reason: ReasonCode,
    /// Description of the error for the log.
    pub detail: &'static str,
}

impl Violation {
    /// Creates a violation for a packet that cannot be parsed (0x81).
    #[must_use]
    pub const fn malformed(clause: &'static str, detail: &'static str) -> Self {
        Self { clause, reason: ReasonCode::MALFORMED_PACKET, detail }
    }

    /// Creates a violation for a well-formed packet that is not allowed (0x82).
    #[must_use]
    pub const fn protocol(clause: &'static str, detail: &'static str) -> Self {
        Self { clause, reason: ReasonCode::PROTOCOL_ERROR, detail }
    }

    /// Creates a violation with a specific reason code from the specification.
    #[must_use]
    pub const fn with(reason: ReasonCode, clause: &'static str, detail: &'static str) -> Self {
        Self { clause, reason, detail }
    }
}
