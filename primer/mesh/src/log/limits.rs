//! Limits and times of logs. No time decides anything about safety (R9).

/// Maximum number of logs.
pub const LOGS_MAX: usize = 1_000;
/// Maximum number of groups of a log.
pub const GROUPS_MAX: usize = 64;
/// Maximum number of producers whose last number a log keeps.
pub const PRODUCERS_MAX: usize = 10_000;
/// Time for which a log keeps the last number of a producer.
pub const PRODUCER_KEPT_MS: u64 = 24 * 3600 * 1000;
/// Maximum number of appenders whose last number a log keeps. Each start of a node makes two at most.
pub const APPENDERS_MAX: usize = 500;
/// Time for which a log keeps the last number of an appender. An outbox may repeat a request this late.
pub const APPENDER_KEPT_MS: u64 = 30 * PRODUCER_KEPT_MS;
/// Maximum number of batches that are not committed.
pub const TAIL_BATCHES_MAX: usize = 128;
/// Number of closed ranges in the directory. A replica that has missed more drops its uncommitted batches.
pub const CLOSED_RANGES_MAX: usize = 16;
/// Number of earlier starts of which a node remembers the last generation.
pub const STARTS_MAX: usize = 64;
/// Distance between the first offsets of forced ranges.
pub const FORCED_OFFSET_STEP: u64 = 1_000_000_000_000;
/// Maximum number of unacknowledged records of a group.
pub const WINDOW_RECORDS_MAX: usize = 4_096;

/// Time after which an unanswered message is sent again.
pub const RESEND_MS: u64 = 1_000;
/// Time without progress after which a replica counts as failed, although its node answers.
pub const STALL_MS: u64 = 5_000;
/// Time for which such a replica is left out of chains.
pub const SHUN_MS: u64 = 30_000;
/// Age of a range before a roll that no failure demands. Also the head start of a sealer over the next replica.
pub const ROLL_PAUSE_MS: u64 = 2_000;
/// Time for which an amendment is proposed.
pub const AMENDMENT_MS: u64 = 5_000;
/// Silence after which a consumer loses its leases.
pub const CONSUMER_SILENT_MS: u64 = 4_000;

/// Interval of the log's time at which old producers are forgotten.
pub(super) const SWEEP_MS: u64 = 3_600_000;

/// Maximum number of bytes of the records in the window.
pub(super) const WINDOW_BYTES_MAX: usize = 4 << 20;

/// Number of bytes after which a consumer gets no more records in one deal.
pub(super) const DEAL_BYTES: usize = 256 << 10;

/// Number of records that may be delivered before the progress has to be committed again.
pub(super) const HORIZON: u64 = 4 * WINDOW_RECORDS_MAX as u64;

/// Delay before the third delivery of a record that fails. The delay grows with the square of the failures.
pub(super) const RETRY_STEP_MS: u64 = 20;

/// Longest such delay.
pub(super) const RETRY_DELAY_MS_MAX: u64 = 10_000;

/// Maximum number of other lives that a node remembers.
pub const KNOWN_LIVES_MAX: usize = 256;
