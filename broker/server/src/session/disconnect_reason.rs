//! Reasons for the end of a connection.

use primer_mqtt::ReasonCode;

/// Reason for the end of a connection, and its consequences.
#[derive(Debug)]
pub(crate) struct Ending {
    pub(crate) will_action: WillAction,
    /// Reason code and detail for an MQTT 5.0 client, sent before the connection is closed.
    pub(crate) tell: Option<(ReasonCode, Option<String>)>,
    /// Reason for the log and the event.
    pub(crate) why: String,
    /// Session expiry set by the client's DISCONNECT.
    pub(crate) session_expiry_s: Option<u32>,
}

impl Ending {
    /// Creates the ending of a connection whose socket was closed or has failed.
    pub(crate) fn lost(why: impl Into<String>) -> Self {
        Self { will_action: WillAction::WithWill, tell: None, why: why.into(), session_expiry_s: None }
    }

    /// Creates the ending of a connection that the broker closes. An MQTT 5.0 client receives the reason.
    pub(crate) fn told(reason: ReasonCode, detail: Option<String>) -> Self {
        let why = detail.clone().unwrap_or_else(|| reason.name().to_owned());
        Self { will_action: WillAction::WithWill, tell: Some((reason, detail)), why, session_expiry_s: None }
    }
}

/// Effect of the end of a connection on the will.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WillAction {
    /// The client has disconnected cleanly, and the will is dropped.
    Clean,
    /// The connection has ended in any other way, and the will is due.
    WithWill,
}
