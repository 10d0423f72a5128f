//! Resource limits of scripts. Exceeding a limit ends only the call for that message, and is counted by reason.
//!
//! Memory: Rhai limits the size of each value produced by an operation, and the number of variables in a function. This
//! crate limits the variables of all functions on the call stack together, and measures their size while the call runs
//! (`footprint`). The data produced by this crate's own functions (payloads, JSON, CBOR, outputs) is added up over the
//! whole call. `memory_bytes` limits both. Functions of the program must limit their own allocations.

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
/// Maximum number of operations for evaluating a file when it is loaded.
pub(crate) const LOAD_OPERATIONS: u64 = 1_000_000;
/// Maximum time for evaluating a file when it is loaded.
pub(crate) const LOAD_WALL: Duration = Duration::from_secs(2);

/// Limits for the calls of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Rhai operations per call.
    pub operations: u64,
    /// Time per call. The time for which other threads keep the call from running hardly counts.
    pub wall: Duration,
    /// Depth of nested function calls.
    pub call_depth: usize,
    /// Depth of nested expressions, checked when the script is loaded.
    pub expression_depth: usize,
    /// Variables at any time, in all functions on the call stack.
    pub variables: usize,
    /// Bytes of a text, or of all texts in an array or map together.
    pub string_bytes: usize,
    /// Elements of an array including nested arrays, or bytes of a blob.
    pub array_len: usize,
    /// Entries of a map, including nested maps.
    pub map_len: usize,
    /// Bytes held by the variables at any time, and separately the bytes produced by this crate's functions in one
    /// call: payloads, JSON, CBOR, outputs.
    pub memory_bytes: usize,
    /// Outputs per call.
    pub fan_out: usize,
    /// Rules through which a message may pass.
    pub hops: u8,
    /// Entries of a rule's state. The messages of one user may make four fifths of them, and of the bytes.
    pub state_keys: usize,
    /// Bytes of a rule's state.
    pub state_bytes: usize,
}

impl Limits {
    /// Default limits for rules of stage `group`.
    pub const GROUP: Self = Self {
        operations: 500_000,
        wall: Duration::from_millis(250),
        call_depth: 24,
        expression_depth: 64,
        variables: 128,
        string_bytes: 1 << 20,
        array_len: 1 << 20,
        map_len: 16_384,
        memory_bytes: 32 << 20,
        fan_out: 100,
        hops: 16,
        state_keys: 12_500,
        state_bytes: 1_280 << 10,
    };

    /// Default limits for rules of stage `ingress`, which block the client's connection and others on the same thread.
    pub const INGRESS: Self = Self { operations: 50_000, wall: Duration::from_millis(20), ..Self::GROUP };
}
