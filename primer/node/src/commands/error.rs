//! The error type of all commands. Frontends choose their status from the [`ErrorCode`], never from the message.

use primer_diagnostic::{Diagnostic, Hint};
use serde::{Deserialize, Serialize};

/// Error returned by a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct CommandError {
    /// The machine-readable kind of error.
    pub code: ErrorCode,
    /// What failed, and why.
    pub message: String,
    /// What the user can do about it.
    pub hint: Option<String>,
    /// The frontend protocol's reason code, if the command failed because a publish was rejected.
    pub reason_code: Option<u8>,
}

/// The kind of a [`CommandError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorCode {
    /// The command is invalid, or is not allowed in the current state.
    BadRequest,
    /// The command refers to something that does not exist. Nothing has changed.
    NotFound,
    /// The name is already in use. Nothing has changed.
    AlreadyExists,
    /// A disk or another node is not responding, or the node is shutting down. The change may have been applied.
    Unavailable,
}

impl ErrorCode {
    /// Returns the stable name of the code, as in EMQX's REST API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::BadRequest => "BAD_REQUEST",
            Self::NotFound => "NOT_FOUND",
            Self::AlreadyExists => "ALREADY_EXISTS",
            Self::Unavailable => "SERVICE_UNAVAILABLE",
        }
    }
}

impl CommandError {
    /// Creates an error from a string, a [`Diagnostic`], or a typed error that implements [`Hint`].
    pub fn new(code: ErrorCode, error: impl Into<Diagnostic>) -> Self {
        let Diagnostic { message, hint } = error.into();
        Self { code, message, hint, reason_code: None }
    }

    /// Creates an error with [`ErrorCode::BadRequest`].
    pub fn invalid(error: impl Into<Diagnostic>) -> Self {
        Self::new(ErrorCode::BadRequest, error)
    }

    /// Creates an error with [`ErrorCode::NotFound`].
    pub fn not_found(error: impl Into<Diagnostic>) -> Self {
        Self::new(ErrorCode::NotFound, error)
    }

    /// Creates an error with [`ErrorCode::AlreadyExists`].
    pub fn exists(error: impl Into<Diagnostic>) -> Self {
        Self::new(ErrorCode::AlreadyExists, error)
    }

    /// Creates an error with [`ErrorCode::Unavailable`].
    pub fn unavailable(error: impl Into<Diagnostic>) -> Self {
        Self::new(ErrorCode::Unavailable, error)
    }

    /// Creates the error for a command that arrives during shutdown.
    #[must_use]
    pub fn stopping() -> Self {
        Self::unavailable("the broker is shutting down")
    }

    /// Creates the error for a change that was applied in memory only.
    #[must_use]
    pub fn not_stored() -> Self {
        Self::unavailable("the change was applied but could not be written to disk, so a restart may undo it")
            .with_hint("check the disk, then repeat the command")
    }

    /// Sets the hint, replacing any previous one.
    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}

impl Hint for CommandError {
    fn hint(&self) -> Option<String> {
        self.hint.clone()
    }
}

impl From<Diagnostic> for CommandError {
    fn from(error: Diagnostic) -> Self {
        Self::invalid(error)
    }
}

impl From<String> for CommandError {
    fn from(message: String) -> Self {
        Self::invalid(message)
    }
}

impl From<&str> for CommandError {
    fn from(message: &str) -> Self {
        Self::invalid(message)
    }
}
