//! The end of a link: its reasons, and the ways to close it in good order.

use primer_diagnostic::with_inline_hint;
use primer_mqtt::{ReasonCode, Violation};
use tokio::time::Instant;

use crate::{handshake::in_keys, limits::DRAIN};

/// Reason for the end of a link.
#[derive(Debug)]
pub(crate) enum Ending {
    /// This side has closed the link in good order.
    Closed,
    /// The remote has closed the connection, or has complained about a packet.
    HungUp(String),
    TimedOut(String),
    TakenOver,
    /// This broker has refused a message, which the remote sends again on the next connection.
    Stalled(String),
    Other(String),
}

/// Way to close a link in good order.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Closing {
    pub(crate) until: Instant,
    /// True to send the whole backlog, and not only to wait for the window.
    pub(crate) sends_backlog: bool,
    pub(crate) ends_session: bool,
}

impl Closing {
    pub(crate) fn soon() -> Self {
        Self { until: Instant::now() + DRAIN, sends_backlog: false, ends_session: false }
    }
}

pub(super) fn lost(error: &std::io::Error) -> Ending {
    use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    match error.kind() {
        UnexpectedEof => Ending::HungUp("remote closed the connection".to_owned()),
        BrokenPipe | ConnectionReset => Ending::HungUp("remote reset the connection".to_owned()),
        _ => Ending::Other(with_inline_hint(&in_keys(primer_dial::reason(error)))),
    }
}

pub(super) fn violated(violation: &Violation) -> Ending {
    Ending::Other(format!("remote sent an invalid packet: {violation}"))
}

/// Returns the ending for a DISCONNECT of the remote.
pub(super) fn told(reason: ReasonCode, said: Option<&str>) -> Ending {
    let why = format!(
        "remote disconnected: {reason}{}",
        said.map(|why| format!(" ({})", why.escape_debug())).unwrap_or_default()
    );
    match reason {
        ReasonCode::SESSION_TAKEN_OVER => Ending::TakenOver,
        // A message may be the cause.
        ReasonCode(0x80..=0x83 | 0x87 | 0x90 | 0x95 | 0x99..=0x9B) => Ending::HungUp(why),
        _ => Ending::Other(why),
    }
}
