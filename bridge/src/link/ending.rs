//! Why a link ends, and how to close one gracefully.

use primer_diagnostic::with_inline_hint;
use primer_mqtt::{ReasonCode, Violation};
use tokio::time::Instant;

use crate::{handshake::with_bridge_key_names, limits::DRAIN};

/// Why a link ended.
#[derive(Debug)]
pub(crate) enum LinkEnd {
    /// This side closed the link gracefully.
    Closed,
    /// The remote closed the connection or objected to a packet.
    HungUp(String),
    TimedOut(String),
    TakenOver,
    /// This broker rejected a message, which the remote will resend on the next connection.
    Stalled(String),
    Other(String),
}

/// How to close a link gracefully.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GracefulClose {
    pub(crate) until: Instant,
    /// True to send the whole backlog rather than just wait for the window to drain.
    pub(crate) sends_backlog: bool,
    pub(crate) ends_session: bool,
}

impl GracefulClose {
    pub(crate) fn soon() -> Self {
        Self { until: Instant::now() + DRAIN, sends_backlog: false, ends_session: false }
    }
}

pub(super) fn lost(error: &std::io::Error) -> LinkEnd {
    use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    match error.kind() {
        UnexpectedEof => LinkEnd::HungUp("remote closed the connection".to_owned()),
        BrokenPipe | ConnectionReset => LinkEnd::HungUp("remote reset the connection".to_owned()),
        _ => LinkEnd::Other(with_inline_hint(&with_bridge_key_names(primer_dial::reason(error)))),
    }
}

pub(super) fn violated(violation: &Violation) -> LinkEnd {
    LinkEnd::Other(format!("remote sent an invalid packet: {violation}"))
}

/// Classifies a DISCONNECT from the remote.
pub(super) fn disconnected_by_remote(reason: ReasonCode, reason_string: Option<&str>) -> LinkEnd {
    let why = format!(
        "remote disconnected: {reason}{}",
        reason_string.map(|why| format!(" ({})", why.escape_debug())).unwrap_or_default()
    );
    match reason {
        ReasonCode::SESSION_TAKEN_OVER => LinkEnd::TakenOver,
        // These codes may have been caused by a message.
        ReasonCode(0x80..=0x83 | 0x87 | 0x90 | 0x95 | 0x99..=0x9B) => LinkEnd::HungUp(why),
        _ => LinkEnd::Other(why),
    }
}
