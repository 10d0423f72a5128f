//! Limits for reading a configuration.

/// Maximum size of one configuration file in bytes. Enough for tens of thousands of queues.
pub const FILE_BYTES_MAX: u64 = 4 << 20;

/// Maximum number of files that one `include` adds.
pub(crate) const INCLUDED_FILES_MAX: usize = 1000;

/// Maximum number of errors shown. A file in the wrong format has an error on every line.
pub(crate) const FAULTS_SHOWN_MAX: usize = 20;

/// Maximum number of listeners. Each counts once, regardless of how many addresses it has.
pub(crate) const LISTENERS_MAX: usize = 1000;
