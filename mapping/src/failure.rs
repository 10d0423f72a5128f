//! Rule call failures, as reported in counters, the log and dead letters.

use rhai::{EvalAltResult, Position};

/// The result of a native function. An error is thrown in the calling script.
pub(crate) type NativeResult<T> = Result<T, Box<EvalAltResult>>;

/// The kind of failure. Each kind has its own counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum FailureReason {
    /// A script error: a wrong type, a missing function, a `throw`, or a payload in an unexpected format.
    Error,
    /// The time limit was exceeded.
    Time,
    /// The call depth limit was exceeded.
    Depth,
    /// The memory limit was exceeded by a single value, all variables together, or the outputs.
    Size,
    /// The message has passed through too many rules.
    Hops,
    /// A function registered by the host application panicked.
    Panic,
    /// The rule overwrote its message parameter with a value that is not a message.
    Result,
    /// The rule's state is full.
    State,
}

impl FailureReason {
    /// All kinds of failure.
    pub const ALL: [Self; 8] =
        [Self::Error, Self::Time, Self::Depth, Self::Size, Self::Hops, Self::Panic, Self::Result, Self::State];

    /// Returns the name used in counters.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Time => "time",
            Self::Depth => "depth",
            Self::Size => "size",
            Self::Hops => "hops",
            Self::Panic => "panic",
            Self::Result => "result",
            Self::State => "state",
        }
    }

    /// Returns true if the call hit a resource limit. Rules that do so repeatedly are suspended.
    #[must_use]
    pub const fn is_limit(self) -> bool {
        matches!(self, Self::Time | Self::Depth | Self::Size)
    }
}

impl std::fmt::Display for FailureReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Hint for a call that ran out of memory.
pub(crate) const MEMORY_ADVICE: &str = "raise `rules.memory_limit`";

/// Maximum length of a failure message in bytes. Messages may contain text from the script and are logged.
const MESSAGE_BYTES_MAX: usize = 1_024;

/// A failed call. Its outputs and state changes are discarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallFailure {
    /// The kind of failure.
    pub reason: FailureReason,
    /// 1-based line in the rule's file, or 0 if unknown.
    pub line: usize,
    /// 1-based column, or 0 if unknown.
    pub column: usize,
    /// A one-sentence description of the failure.
    pub message: String,
}

impl CallFailure {
    pub(crate) fn new(reason: FailureReason, at: Position, message: impl Into<String>) -> Self {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Self { reason, line: at.line().unwrap_or(0), column: at.position().unwrap_or(0), message }
    }

    /// Converts a Rhai error. Nested function calls wrap the error, so the innermost position is used.
    pub(crate) fn of(error: &EvalAltResult) -> Self {
        let mut at = error.position();
        let mut inner = error;
        while let EvalAltResult::ErrorInFunctionCall(_, _, next, _) | EvalAltResult::ErrorInModule(_, next, _) = inner {
            inner = next;
            if !inner.position().is_none() {
                at = inner.position();
            }
        }
        let (reason, message) = classify_error(inner);
        Self::new(reason, at, message)
    }
}

impl std::fmt::Display for CallFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.line, self.column) {
            (0, _) => write!(f, "{}: {}", self.reason, self.message),
            (line, column) => write!(f, "{line}:{column}: {}: {}", self.reason, self.message),
        }
    }
}

/// A native function's error, with its own failure kind. Scripts can catch it, but the call still fails if the function
/// also marked the call as failed.
#[derive(Debug, Clone)]
pub(crate) struct NativeFailure(pub(crate) FailureReason, pub(crate) String);

impl NativeFailure {
    /// Returns the error for a call that exceeded its time limit.
    pub(crate) fn timeout() -> Self {
        let text = "time limit exceeded (hint: see `rules.timeout` and `rules.ingress_timeout`)";
        Self(FailureReason::Time, text.to_owned())
    }

    /// Returns an error that ends the call. Scripts cannot catch this error.
    pub(crate) fn terminate(self) -> Box<EvalAltResult> {
        EvalAltResult::ErrorTerminated(rhai::Dynamic::from(self), Position::NONE).into()
    }

    pub(crate) fn raise(self) -> Box<EvalAltResult> {
        EvalAltResult::ErrorRuntime(rhai::Dynamic::from(self), Position::NONE).into()
    }
}

fn classify_error(error: &EvalAltResult) -> (FailureReason, String) {
    use EvalAltResult as E;
    let without_place = || {
        let mut copy = plain(error);
        if let Some(place) = copy.rfind(" (line ") {
            copy.truncate(place);
        }
        copy
    };
    match error {
        E::ErrorTerminated(token, ..) => match token.read_lock::<NativeFailure>() {
            Some(fault) => (fault.0, fault.1.clone()),
            None => (FailureReason::Error, without_place()),
        },
        E::ErrorFunctionNotFound(signature, _) => (FailureReason::Error, type_mismatch_message(signature)),
        E::ErrorStackOverflow(..) => (FailureReason::Depth, "maximum call depth exceeded".into()),
        E::ErrorDataTooLarge(what, ..) => {
            (FailureReason::Size, format!("value too large: {what} (hint: {MEMORY_ADVICE})"))
        }
        E::ErrorTooManyVariables(..) => (FailureReason::Size, "too many variables".into()),
        E::ErrorRuntime(value, ..) => match value.read_lock::<NativeFailure>() {
            Some(fault) => (fault.0, fault.1.clone()),
            None => (FailureReason::Error, value.to_string()),
        },
        E::ErrorSystem(_, inner) => (FailureReason::Error, inner.to_string()),
        _ => (FailureReason::Error, without_place()),
    }
}

/// Describes a call with the wrong argument types, adding a hint for the common causes.
fn type_mismatch_message(signature: &str) -> String {
    const TEXT: &str = "&str | ImmutableString | String";
    let advice = if signature.contains(TEXT) {
        " (hint: use `to_number` to convert a string to a number)"
    } else if signature.contains("()") {
        " (hint: a missing field is `()`; provide a default with `??`)"
    } else {
        ""
    };
    format!("function not found: {}{advice}", signature.replace(TEXT, "string"))
}

fn plain(error: &EvalAltResult) -> String {
    error.to_string()
}
