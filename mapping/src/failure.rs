//! Failures of rule calls, as reported by counters, the log and dead letters.

use rhai::{EvalAltResult, Position};

/// Kind of a failure. Each kind has its own counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum FailureReason {
    /// Error in the script: a wrong type, a missing function, a `throw`, or a payload in an unexpected format.
    Error,
    /// More time than the limit.
    Time,
    /// More nested function calls than the limit.
    Depth,
    /// More memory than the limit: in a value, in all variables, or in the outputs.
    Size,
    /// The message has passed through too many rules.
    Hops,
    /// A function of the program panicked.
    Panic,
    /// The rule has replaced its message parameter by another value.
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

    /// Returns true if the call ended at a resource limit. Rules that reach their limits repeatedly are suspended.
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

/// Remedy for a call that needs more memory.
pub(crate) const MEMORY_ADVICE: &str = "raise `rules.memory_limit`";

/// Maximum length of a failure message in bytes. Messages may contain text from the script, and go to the log.
const MESSAGE_BYTES_MAX: usize = 1_024;

/// Failure of a call. The outputs and state changes of the call are discarded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Kind of the failure.
    pub reason: FailureReason,
    /// Line in the rule's file, starting at 1; 0 if unknown.
    pub line: usize,
    /// Column in the line, starting at 1; 0 if unknown.
    pub column: usize,
    /// Description of the failure, in one sentence.
    pub message: String,
}

impl Failure {
    pub(crate) fn new(reason: FailureReason, at: Position, message: impl Into<String>) -> Self {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Self { reason, line: at.line().unwrap_or(0), column: at.position().unwrap_or(0), message }
    }

    /// Converts an error of Rhai. Nested function calls wrap the error; the position is that of its origin.
    pub(crate) fn of(error: &EvalAltResult) -> Self {
        let mut at = error.position();
        let mut inner = error;
        while let EvalAltResult::ErrorInFunctionCall(_, _, next, _) | EvalAltResult::ErrorInModule(_, next, _) = inner {
            inner = next;
            if !inner.position().is_none() {
                at = inner.position();
            }
        }
        let (reason, message) = described(inner);
        Self::new(reason, at, message)
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.line, self.column) {
            (0, _) => write!(f, "{}: {}", self.reason, self.message),
            (line, column) => write!(f, "{line}:{column}: {}: {}", self.reason, self.message),
        }
    }
}

/// Error of a native function with its own failure kind. Scripts can catch the error, but the call still fails if the
/// function has also marked the call as failed.
#[derive(Debug, Clone)]
pub(crate) struct Fault(pub(crate) FailureReason, pub(crate) String);

impl Fault {
    /// Returns the fault of a call that has used up its time.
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

fn described(error: &EvalAltResult) -> (FailureReason, String) {
    use EvalAltResult as E;
    let without_place = || {
        let mut copy = plain(error);
        if let Some(place) = copy.rfind(" (line ") {
            copy.truncate(place);
        }
        copy
    };
    match error {
        E::ErrorTerminated(token, ..) => match token.read_lock::<Fault>() {
            Some(fault) => (fault.0, fault.1.clone()),
            None => (FailureReason::Error, without_place()),
        },
        E::ErrorFunctionNotFound(signature, _) => (FailureReason::Error, wrong_types(signature)),
        E::ErrorStackOverflow(..) => (FailureReason::Depth, "maximum call depth exceeded".into()),
        E::ErrorDataTooLarge(what, ..) => {
            (FailureReason::Size, format!("value too large: {what} (hint: {MEMORY_ADVICE})"))
        }
        E::ErrorTooManyVariables(..) => (FailureReason::Size, "too many variables".into()),
        E::ErrorRuntime(value, ..) => match value.read_lock::<Fault>() {
            Some(fault) => (fault.0, fault.1.clone()),
            None => (FailureReason::Error, value.to_string()),
        },
        E::ErrorSystem(_, inner) => (FailureReason::Error, inner.to_string()),
        _ => (FailureReason::Error, without_place()),
    }
}

/// Describes a call of a function that takes other types, with the remedy for the usual causes.
fn wrong_types(signature: &str) -> String {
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
