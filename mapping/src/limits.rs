//! Resource limits for scripts. Exceeding a limit only aborts the call for that message, and is counted by reason.
//!
//! Each call is bounded in time and memory. Rhai limits every value that an operation produces to a fraction of the
//! memory limit. This crate measures the variables of all functions on the call stack as the call runs
//! (`memory_usage`), and totals what its own functions produce: payloads, JSON, CBOR and outputs. The host
//! application's functions must limit their own allocations.

use std::time::Duration;

/// Maximum size of a rule file in bytes.
pub const SCRIPT_BYTES_MAX: usize = 256 << 10;
/// Maximum number of rules in a file. Larger files should be split.
pub const RULES_PER_FILE_MAX: usize = 256;
/// Maximum number of script functions in a file, including closures.
pub(crate) const FUNCTIONS_PER_FILE_MAX: usize = 1_024;
/// Maximum number of errors reported per file. Longer lists are rarely read.
pub(crate) const ERRORS_PER_FILE_MAX: usize = 20;
/// Maximum number of `print` and `debug` lines kept per call.
pub(crate) const PRINTS_MAX: usize = 32;
/// Time limit for evaluating a file at load time.
pub(crate) const LOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Memory overhead of an output, excluding its topic and payload, in bytes.
pub(crate) const OUTPUT_BYTES: usize = 512;

/// Resource limits for a rule's calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Maximum CPU time per call.
    pub timeout: Duration,
    /// Maximum depth of nested function calls.
    pub call_depth: usize,
    /// Maximum depth of nested expressions, checked when the script is loaded.
    pub expression_depth: usize,
    /// Maximum number of live variables across all functions on the call stack.
    pub variables: usize,
    /// Maximum bytes held by variables at any time. The same limit applies separately to the bytes that this crate's
    /// functions produce in one call: payloads, JSON, CBOR and outputs.
    pub memory_bytes: usize,
    /// Maximum number of rules that a message may pass through.
    pub hops: u8,
    /// Maximum number of entries in a rule's state. One user's messages may account for up to four fifths of the
    /// entries, and of the bytes.
    pub state_keys: usize,
    /// Maximum size of a rule's state in bytes.
    pub state_bytes: usize,
}

impl Limits {
    /// Default limits for `queued` rules.
    pub const QUEUED: Self = Self {
        timeout: Duration::from_secs(1),
        call_depth: 24,
        expression_depth: 64,
        variables: 128,
        memory_bytes: 32 << 20,
        hops: 16,
        state_keys: 12_500,
        state_bytes: 1_280 << 10,
    };

    /// Default limits for `ingress` rules, which block the client's connection and others on the same thread.
    pub const INGRESS: Self = Self { timeout: Duration::from_millis(20), ..Self::QUEUED };

    /// Returns the maximum size in bytes of a string, or of all strings in an array or map combined.
    pub(crate) const fn string_bytes(&self) -> usize {
        self.memory_bytes / 4
    }

    /// Returns the maximum number of elements in an array, including nested arrays, or of bytes in a blob.
    pub(crate) const fn array_len(&self) -> usize {
        self.memory_bytes / size_of::<rhai::Dynamic>()
    }

    /// Returns the maximum number of entries in a map, including nested maps.
    pub(crate) const fn map_len(&self) -> usize {
        self.memory_bytes / 128
    }
}
