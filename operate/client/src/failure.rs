//! Errors that end a run: their messages and exit codes.

use std::io;
use std::path::PathBuf;

use primer_mqtt::{ReasonCode, Violation, codec::EncodeError};

use crate::options::Options;
use primer_dial::LinkError;
use primer_mqtt::client::PublishError;

/// Error that ends a run. The exit codes are those of libmosquitto's errors.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the message of each variant explains its fields")]
pub enum Failure {
    /// Options are missing, or do not go together.
    #[error("{0}")]
    Options(String),
    /// The time of `-W` is over.
    #[error("timed out")]
    TimedOut,
    /// The broker has refused messages.
    #[error("the broker has refused {count} of the messages: {why}")]
    NotTaken { count: usize, why: String },
    /// No connection could be opened.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The broker refused the connection in CONNACK.
    #[error("{says}")]
    Refused { code: u8, says: String },
    /// Standard output cannot be written.
    #[error("what came cannot be written to standard output: {0}")]
    Output(io::Error),
    /// The connection ended before the work was done.
    #[error("the connection to {place} was lost: {why}")]
    Lost { place: String, why: String },
    /// The broker ended the connection, and would end the next one too.
    #[error("{place} ended the connection: {says}")]
    Ended { place: String, says: String },
    /// The broker sent bytes that violate the protocol.
    #[error("{place} broke the protocol: {} [{}]", violation.detail, violation.clause)]
    Protocol { place: String, violation: Violation },
    /// The broker answered CONNECT with a TLS alert.
    #[error("{place} answers in TLS: this looks like a TLS port: give --cafile, or --tls-use-os-certs")]
    TlsPort { place: String },
    /// The broker does not accept the message.
    #[error("{error}{}", remedy(error))]
    Publish { error: PublishError },
    /// A packet cannot be encoded.
    #[error("a packet cannot be sent")]
    Encode(#[from] EncodeError),
    /// The file with the payload cannot be read.
    #[error("{}: {why}", path.display())]
    File { path: PathBuf, why: String },
    /// Standard input cannot be read.
    #[error("standard input: {0}")]
    Stdin(String),
    /// The runtime cannot wait for signals.
    #[error(transparent)]
    System(#[from] io::Error),
    /// The broker refused all subscriptions.
    #[error("the broker has refused the subscription to {0}")]
    Denied(String),
}

// With `#[from]`, the error would be a source as well, and its message would be shown twice.
impl From<PublishError> for Failure {
    fn from(error: PublishError) -> Self {
        Self::Publish { error }
    }
}

/// Returns the option that avoids an error.
fn remedy(error: &PublishError) -> String {
    match error {
        PublishError::QoS { max } => format!("; publish with -q {max}"),
        PublishError::Retain => "; publish without -r".to_owned(),
        _ => String::new(),
    }
}

impl Failure {
    /// Returns the exit code.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::TimedOut => 27,
            Self::Refused { code, .. } => *code,
            Self::Lost { .. } | Self::Ended { .. } => 7,
            Self::Protocol { .. } | Self::TlsPort { .. } => 2,
            _ => 1,
        }
    }
}

/// Describes why the broker refused the connection, with a remedy.
pub(crate) fn refused(options: &Options, code: u8, why: Option<&str>) -> Failure {
    let is_v5 = options.session.version.is_v5();
    let reason = ReasonCode(code);
    let name = match code {
        _ if is_v5 => reason.name(),
        1 => "unacceptable protocol version",
        2 => "identifier rejected",
        3 => "broker unavailable",
        4 => "bad user name or password",
        5 => "not authorised",
        _ => "unknown reason",
    };
    let who = match (&options.session.username, &options.session.password) {
        (None, None) => "It wants a user name and password: -u NAME -P PASSWORD",
        _ => "Check the user name and password (-u, -P), and the client identifier (-i)",
    };
    let hint = match (is_v5, code) {
        (false, 1) => "Try another version: -V 5, -V 31",
        (true, 0x84) => "It speaks no MQTT 5.0: try -V 311",
        (false, 2) | (true, 0x85) => "Name another client identifier: -i ID",
        (false, 4 | 5) | (true, 0x86 | 0x87) => who,
        (false, 3) | (true, 0x88 | 0x89) => "Try again later, or try another node. `primer health` says why",
        _ => "",
    };
    let mut says = format!("{} refused: {name}", options.server.place());
    if let Some(why) = why {
        says = format!("{says} ({why})");
    }
    if !hint.is_empty() {
        says = format!("{says}. {hint}");
    }
    Failure::Refused { code, says }
}
