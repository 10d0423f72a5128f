//! Resource limits of scripts. Exceeding a limit ends only the call for that message, and is counted by reason.
//!
//! The work of a call is bounded by time and by memory. Rhai limits the size of each value that an operation produces,
//! to a share of the memory. This crate measures the variables of all functions on the call stack while the call runs
//! (`memory_usage`), and adds up what its own functions produce: payloads, JSON, CBOR and outputs. Functions of the
//! program must limit their own allocations.

use std::time::Duration;

/// Maximum size of a rule file in bytes.
pub const SCRIPT_BYTES_MAX: usize = 256 << 10;
/// Maximum number of rules in a file. Larger files should be split.
pub const RULES_PER_FILE_MAX: usize = 256;
/// Maximum number of script functions in a file, closures included.
pub(crate) const FUNCTIONS_PER_FILE_MAX: usize = 1_024;
/// Maximum number of errors reported for a file. Longer lists are seldom read.
pub(crate) const ERRORS_PER_FILE_MAX: usize = 20;
/// Maximum number of `print` and `debug` lines kept for a call.
pub(crate) const PRINTS_MAX: usize = 32;
/// Maximum time for evaluating a file when it is loaded.
pub(crate) const LOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Memory of an output beside its topic and payload, in bytes.
pub(crate) const OUTPUT_BYTES: usize = 512;

/// Limits for the calls of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Processor time per call.
    pub timeout: Duration,
    /// Depth of nested function calls.
    pub call_depth: usize,
    /// Depth of nested expressions, checked when the script is loaded.
    pub expression_depth: usize,
    /// Variables at any time, in all functions on the call stack.
    pub variables: usize,
    /// Bytes held by the variables at any time, and separately the bytes produced by this crate's functions in one
    /// call: payloads, JSON, CBOR, outputs.
    pub memory_bytes: usize,
    /// Rules through which a message may pass.
    pub hops: u8,
    /// Entries of a rule's state. The messages of one user may make four fifths of them, and of the bytes.
    pub state_keys: usize,
    /// Bytes of a rule's state.
    pub state_bytes: usize,
}

impl Limits {
    /// Default limits for rules of stage `queued`.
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

    /// Default limits for rules of stage `ingress`, which block the client's connection and others on the same thread.
    pub const INGRESS: Self = Self { timeout: Duration::from_millis(20), ..Self::QUEUED };

    /// Returns the maximum bytes of a text, or of all texts in an array or a map together.
    pub(crate) const fn string_bytes(&self) -> usize {
        self.memory_bytes / 4
    }

    /// Returns the maximum elements of an array including nested arrays, or bytes of a blob.
    pub(crate) const fn array_len(&self) -> usize {
        self.memory_bytes / size_of::<rhai::Dynamic>()
    }

    /// Returns the maximum entries of a map, including nested maps.
    pub(crate) const fn map_len(&self) -> usize {
        self.memory_bytes / 128
    }
}
