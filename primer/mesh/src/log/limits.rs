//! Limits and times of logs. No time decides anything about safety (R9).

use primer_core::backoff::Backoff;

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

/// Number of the latest appenders that a log keeps at any age. A site may have been off for months, or all its clocks
/// may be wrong, when an outbox repeats its last request.
pub(super) const APPENDERS_MIN: usize = 32;

/// Time for which a log keeps the last number of any other appender. An outbox may repeat a request this late.
pub const APPENDER_KEPT_MS: u64 = 30 * PRODUCER_KEPT_MS;

/// Maximum number of batches that are not committed.
pub const TAIL_BATCHES_MAX: usize = 128;

/// Number of closed ranges in the directory. A replica that has missed more drops its uncommitted batches.
pub const CLOSED_RANGES_MAX: usize = 16;

/// Number of deleted logs that the directory names. An old image of a disk can bring back an earlier one.
pub(super) const DELETED_LOGS_MAX: usize = 64;

/// Number of earlier starts of which a node remembers the last generation.
pub const STARTS_MAX: usize = 64;

/// Distance between the first offsets of forced ranges.
pub const FORCED_OFFSET_STEP: u64 = 1_000_000_000_000;

/// Maximum number of unacknowledged records of a group.
pub const WINDOW_RECORDS_MAX: usize = 4_096;

/// Time after which an unanswered message is sent again.
pub const RESEND_MS: u64 = 1_000;

/// Pause before a node repeats a proposal that has not been decided, in milliseconds.
pub const PROPOSAL_PAUSE_MS: Backoff<u64> = Backoff { first: RESEND_MS / 8, max: 4 * RESEND_MS };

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

/// Number of bytes after which a consumer gets no more records in one dispatch.
pub(super) const DISPATCH_BYTES: usize = 256 << 10;

/// Number of records that may be delivered before the progress has to be committed again.
pub(super) const HORIZON: u64 = 4 * WINDOW_RECORDS_MAX as u64;

/// Maximum number of other incarnations that a node remembers.
pub const KNOWN_INCARNATIONS_MAX: usize = 256;

/// Interval at which a node in a cluster looks at the other nodes.
pub const TICK_MS: u64 = 100;

/// Interval of retention, repair, commits of groups and signs of life. Also the longest wait within a query.
pub const BEAT_MS: u64 = 1_000;

/// Bytes that the ranges of a log can take in the directory.
pub(super) const RANGES_BYTES: usize = 640;

/// Number of bytes that a record takes in memory or in a request, beside its content.
pub const RECORD_OVERHEAD_BYTES: usize = 48;

/// Number of bytes at which a block takes no further records.
pub const BLOCK_BYTES: usize = 64 << 10;

/// Time after which records move, however few they are.
pub const MOVE_MS: u64 = 600_000;

/// Number of steps in which retention removes a whole log.
pub const RETENTION_STEPS: u64 = 16;

/// Time without a whole chain after which requests fail, or go to the outbox.
pub const BLOCKED_MS: u64 = 4_000;

/// Time beyond [`BLOCKED_MS`] after which the outbox may overtake the records that only silent nodes have. A restart
/// or a short cut takes less.
pub(super) const OVERTAKE_MS: u64 = 25_000;

/// Time for which an outbox waits for its node to be a replica again, once the log is back.
pub(super) const REJOIN_TIMEOUT_MS: u64 = 10_000;

/// Time for which the task of a group outlives its last consumer.
pub(super) const GROUP_IDLE_MS: u64 = 60_000;

/// Time for which readers wait for an absent node that may have records for which the others had no room. A restart
/// takes less.
pub(super) const EVICTED_TIMEOUT_MS: u64 = 600_000;

/// Number of [`RETENTION_STEPS`] by which the other replicas apply the retention later than the head.
pub(super) const FOLLOWER_STEPS: u64 = 2;

/// The year 2020. A clock that shows an earlier time has not been set.
pub(super) const CLOCK_SET_FROM_UNIX_MS: u64 = 1_577_836_800_000;

/// Time after which a clock that went far back is believed. NTP sets the clock of a box sooner after its start.
pub(super) const CLOCK_SETTLED_MS: u64 = 3_600_000;

/// Time in which each block is verified once.
pub(super) const SCRUB_MS: u64 = 30 * 24 * 3600 * 1000;

/// Maximum number of bytes of the index of a log's last records: about 130,000 topics.
pub const LAST_INDEX_BYTES_MAX: usize = 16 << 20;

/// Number of bytes that a topic takes in that index, beside its name.
pub(super) const LAST_INDEX_ENTRY_BYTES: usize = 80;

/// Maximum length of a file.
pub const FILE_BYTES_MAX: u64 = 64 << 20;

/// Maximum number of bytes of the directory. Each segment of the store begins with a copy.
pub(super) const DIRECTORY_BYTES_MAX: usize = 1 << 20;

/// Number of bytes at which records move from the store to the files.
pub const MOVE_BYTES: usize = 1 << 20;
