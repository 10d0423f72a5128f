//! User-facing errors: what failed, why, and a separate hint.
//!
//! The three parts follow PostgreSQL's "Error Message Style Guide". A message is a short lowercase phrase without a
//! final period, such as `failed to read ca.crt: permission denied`. A hint says what to do next.
//!
//! If callers need to tell failures apart, the error is an enum that implements [`Hint`]. If they only pass the error
//! on, it is a [`Diagnostic`].
//!
//! ```
//! use primer_diagnostic::{Context, Diagnostic};
//!
//! fn parse_port(text: &str) -> Result<u16, Diagnostic> {
//!     text.parse::<u16>().with_context(|| format!("invalid port {text:?}")).hint("use a number up to 65535")
//! }
//!
//! let error = parse_port("mqtt").unwrap_err().context("failed to start listener");
//! assert_eq!(error.to_string(), r#"failed to start listener: invalid port "mqtt": invalid digit found in string"#);
//! assert_eq!(error.hint.as_deref(), Some("use a number up to 65535"));
//! ```

pub mod escape;

use std::{any::Any, error::Error, fmt};

/// An error message with an optional hint. `Display` prints the message only.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Diagnostic {
    /// What failed, followed by its causes, separated by colons.
    pub message: String,
    /// What the user can do about it.
    pub hint: Option<String>,
}

impl Diagnostic {
    /// Creates a diagnostic without a hint.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), hint: None }
    }

    /// Sets the hint, replacing any previous one.
    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Prefixes the message with the operation that failed, and keeps the hint.
    #[must_use]
    pub fn context(self, operation: impl fmt::Display) -> Self {
        Self { message: format!("{operation}: {}", self.message), ..self }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for Diagnostic {}

impl From<String> for Diagnostic {
    fn from(message: String) -> Self {
        Self::new(message)
    }
}

impl From<&str> for Diagnostic {
    fn from(message: &str) -> Self {
        Self::new(message)
    }
}

/// Formats `MESSAGE (hint: HINT)`, for places that have no separate field for the hint, such as an MQTT Reason String.
#[must_use]
pub fn with_inline_hint(Diagnostic { message, hint }: &Diagnostic) -> String {
    match hint {
        Some(hint) => format!("{message} (hint: {hint})"),
        None => message.clone(),
    }
}

/// A typed error that can advise the user. Converting it into a [`Diagnostic`] keeps the hint.
pub trait Hint: Error {
    /// Returns what the user can do about the error, if there is any advice.
    fn hint(&self) -> Option<String>;
}

impl<E: Hint> From<E> for Diagnostic {
    fn from(error: E) -> Self {
        let mut message = error.to_string();
        for cause in std::iter::successors(error.source(), |cause| (*cause).source()).map(ToString::to_string) {
            // Many errors include their source in their own message as well.
            if !message.contains(&cause) {
                message = format!("{message}: {cause}");
            }
        }
        Self { message, hint: error.hint() }
    }
}

/// Turns the error of a `Result` into a [`Diagnostic`].
///
/// The hint of a `Diagnostic` is kept. Convert a [`Hint`] error with [`Diagnostic::from`] first, to keep its hint too.
pub trait Context<T>: Sized {
    /// Prefixes the error with the operation that failed.
    ///
    /// # Errors
    /// Returns an error if `self` is `Err`.
    fn context(self, operation: impl fmt::Display) -> Result<T, Diagnostic> {
        self.with_context(|| operation)
    }

    /// Like [`context`](Self::context), but only evaluates `operation` on failure.
    ///
    /// # Errors
    /// Returns an error if `self` is `Err`.
    fn with_context<D: fmt::Display>(self, operation: impl FnOnce() -> D) -> Result<T, Diagnostic>;

    /// Sets the error's hint.
    ///
    /// # Errors
    /// Returns an error if `self` is `Err`.
    fn hint(self, hint: impl Into<String>) -> Result<T, Diagnostic>;
}

impl<T, E: fmt::Display + 'static> Context<T> for Result<T, E> {
    fn with_context<D: fmt::Display>(self, operation: impl FnOnce() -> D) -> Result<T, Diagnostic> {
        self.map_err(|error| to_diagnostic(&error).context(operation()))
    }

    fn hint(self, hint: impl Into<String>) -> Result<T, Diagnostic> {
        self.map_err(|error| to_diagnostic(&error).with_hint(hint))
    }
}

fn to_diagnostic<E: fmt::Display + 'static>(error: &E) -> Diagnostic {
    (error as &dyn Any).downcast_ref().cloned().unwrap_or_else(|| Diagnostic::new(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug)]
    struct OpenError(io::Error);

    impl fmt::Display for OpenError {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("failed to open store")
        }
    }

    impl Error for OpenError {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            Some(&self.0)
        }
    }

    impl Hint for OpenError {
        fn hint(&self) -> Option<String> {
            Some("check the disk".to_owned())
        }
    }

    #[test]
    fn context_keeps_cause_and_hint() {
        let result: Result<(), Diagnostic> = Err(OpenError(io::Error::other("bad sector")).into());
        let expected = Diagnostic::new("failed to start: failed to open store: bad sector").with_hint("check the disk");
        assert_eq!(result.context("failed to start"), Err(expected));
    }

    #[test]
    fn inline_hint_is_appended_if_present() {
        let error = Diagnostic::new("disk is full");
        assert_eq!(with_inline_hint(&error), "disk is full");
        assert_eq!(with_inline_hint(&error.with_hint("free some space")), "disk is full (hint: free some space)");
    }
}
