//! Reasons why a connection ends.

use primer_mqtt::ReasonCode;

/// Why a connection ended, and what happens as a result.
#[derive(Debug)]
pub(crate) struct ConnectionEnd {
    pub(crate) will_action: WillAction,
    /// Reason code and detail for an MQTT 5.0 client, sent before the connection is closed.
    pub(crate) notice: Option<(ReasonCode, Option<String>)>,
    /// Reason for the log and the event.
    pub(crate) why: String,
    /// Session expiry set by the client's DISCONNECT.
    pub(crate) session_expiry_s: Option<u32>,
}

impl ConnectionEnd {
    /// Creates the ending for a connection whose socket was closed or failed.
    pub(crate) fn lost(why: impl Into<String>) -> Self {
        Self { will_action: WillAction::WithWill, notice: None, why: why.into(), session_expiry_s: None }
    }

    /// Creates the ending for a connection that the broker closes. An MQTT 5.0 client is sent the reason.
    pub(crate) fn by_broker(reason: ReasonCode, detail: Option<String>) -> Self {
        let why = detail.clone().unwrap_or_else(|| reason.name().to_owned());
        Self { will_action: WillAction::WithWill, notice: Some((reason, detail)), why, session_expiry_s: None }
    }
}

/// What happens to the will when a connection ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WillAction {
    /// The client disconnected cleanly, so the will is dropped.
    Clean,
    /// The connection ended in any other way, so the will is due.
    WithWill,
}
