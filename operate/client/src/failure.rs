//! Fatal client errors, with their messages and exit codes.

use std::io;
use std::path::PathBuf;

use primer_mqtt::{ReasonCode, Violation, codec::EncodeError};

use crate::options::ClientOptions;
use primer_core::humanize::describe_reason;
use primer_diagnostic::{Diagnostic, Hint};
use primer_dial::LinkError;
use primer_mqtt::client::ClientPublishError;

/// Hint for a client that connects to a TLS port without TLS.
pub(crate) const ENABLE_TLS: &str = "enable TLS with `--cafile` or `--tls-use-os-certs`";

/// A fatal client error. The exit codes match libmosquitto's error codes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the message of each variant explains its fields")]
pub enum ClientError {
    /// Options are missing or incompatible.
    #[error("{0}")]
    Options(Diagnostic),
    /// The `-W` timeout expired.
    #[error("timed out")]
    TimedOut,
    /// The broker rejected one or more messages.
    #[error("the broker rejected {count} {}: {why}", if *count == 1 { "message" } else { "messages" })]
    NotTaken { count: usize, why: String },
    /// The connection could not be established.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The broker rejected the connection in its CONNACK.
    #[error("{reason}")]
    Refused { code: u8, reason: Diagnostic },
    /// Writing to standard output failed.
    #[error("failed to write to standard output: {0}")]
    Output(io::Error),
    /// The connection was lost before the client finished.
    #[error("lost connection to {place}: {why}")]
    Lost { place: String, why: Diagnostic },
    /// The broker disconnected the client, and would do so again after a reconnect.
    #[error("disconnected by {place}: {reason}")]
    Ended { place: String, reason: String },
    /// The broker violated the protocol.
    #[error("protocol error from {place}: {} [{}]", violation.detail, violation.clause)]
    Protocol { place: String, violation: Violation },
    /// The broker responded to CONNECT with a TLS alert.
    #[error("{place} appears to require TLS")]
    TlsPort { place: String },
    /// The broker does not accept the message.
    #[error("{error}")]
    Publish { error: ClientPublishError },
    /// A packet could not be encoded.
    #[error("failed to encode packet")]
    Encode(#[from] EncodeError),
    /// The payload file could not be read.
    #[error("failed to read {}: {why}", path.display())]
    File { path: PathBuf, why: String },
    /// Reading from standard input failed.
    #[error("failed to read standard input: {0}")]
    Stdin(String),
    /// The payload was to be read from standard input, but it was empty.
    #[error("standard input is empty")]
    EmptyStdin,
    /// The runtime failed to listen for signals.
    #[error(transparent)]
    System(#[from] io::Error),
    /// The broker rejected at least one subscription.
    #[error("{0}")]
    Denied(Diagnostic),
}

// With `#[from]`, the error would also be the source, and its message would be shown twice.
impl From<ClientPublishError> for ClientError {
    fn from(error: ClientPublishError) -> Self {
        Self::Publish { error }
    }
}

impl Hint for ClientError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Options(error)
            | Self::Denied(error)
            | Self::Refused { reason: error, .. }
            | Self::Lost { why: error, .. } => error.hint.clone(),
            Self::Link(error) => error.hint(),
            Self::TlsPort { .. } => Some(ENABLE_TLS.to_owned()),
            Self::Publish { error: ClientPublishError::QoS { max } } => Some(format!("publish with `-q {max}`")),
            Self::Publish { error: ClientPublishError::Retain } => Some("publish without `-r`".to_owned()),
            Self::EmptyStdin => Some("use `-n` to publish an empty message".to_owned()),
            _ => None,
        }
    }
}

impl ClientError {
    /// Returns the process exit code for this error.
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

/// Returns an error if a SUBACK rejects any of the filters.
pub(crate) fn check_suback(
    options: &ClientOptions,
    filters: &[String],
    codes: &[u8],
    why: Option<&str>,
) -> Result<(), ClientError> {
    let is_v5 = options.session.version.is_v5();
    let describe = |(filter, code): (&String, &u8)| {
        if is_v5 { format!("{filter:?} ({})", why.unwrap_or(ReasonCode(*code).name())) } else { format!("{filter:?}") }
    };
    let rejected: Vec<_> = filters.iter().zip(codes).filter(|(_, code)| **code >= 0x80).map(describe).collect();
    if rejected.is_empty() {
        return Ok(());
    }
    let message = format!("the broker rejected the subscription to {}", rejected.join(", "));
    let hint = (!is_v5).then(|| {
        "the broker's ACL probably denies it, or a quota was exceeded; use `-V 5` to see the reason".to_owned()
    });
    Err(ClientError::Denied(Diagnostic { message, hint }))
}

/// Explains why the broker rejected the connection, and suggests a fix.
pub(crate) fn refused(options: &ClientOptions, code: u8, why: Option<&str>) -> ClientError {
    let is_v5 = options.session.version.is_v5();
    let reason = ReasonCode(code);
    let name = match code {
        _ if is_v5 => reason.name(),
        1 => "unacceptable protocol version",
        2 => "identifier rejected",
        3 => "broker unavailable",
        4 => "bad user name or password",
        5 => "not authorized",
        _ => "unknown reason",
    };
    let who = match (&options.session.username, &options.session.password) {
        (None, None) => "specify a user name and password with `-u NAME -P PASSWORD`",
        _ => "check the user name (`-u`), password (`-P`) and client ID (`-i`)",
    };
    let hint = match (is_v5, code) {
        (false, 1) => "try a different MQTT version with `-V 5` or `-V 31`",
        (true, 0x84) => "the broker does not support MQTT 5.0; try `-V 311`",
        (false, 2) | (true, 0x85) => "specify a different client ID with `-i ID`",
        (false, 4 | 5) | (true, 0x86 | 0x87) => who,
        (false, 3) | (true, 0x88 | 0x89) => {
            "try again later or connect to another node; run `primer health` for details"
        }
        _ => "",
    };
    let message = format!("{} refused the connection: {}", options.server.place(), describe_reason(name, why));
    let hint = (!hint.is_empty()).then(|| hint.to_owned());
    ClientError::Refused { code, reason: Diagnostic { message, hint } }
}
