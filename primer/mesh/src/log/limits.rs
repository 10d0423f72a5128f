//! Limits and timeouts for logs. Safety never depends on timing (R9).

use primer_core::backoff::Backoff;

/// Maximum number of logs.
pub const LOGS_MAX: usize = 1_000;

/// Maximum number of groups per log.
pub const GROUPS_MAX: usize = 64;

/// Maximum number of producers whose last sequence number a log tracks.
pub const PRODUCERS_MAX: usize = 10_000;

/// How long a log keeps a producer's last sequence number.
pub const PRODUCER_KEPT_MS: u64 = 24 * 3600 * 1000;

/// Maximum number of appenders whose last sequence number a log tracks. Each node start creates at most two.
pub const APPENDERS_MAX: usize = 500;

/// Number of most recent appenders that a log keeps regardless of age. By the time an outbox retries its last request,
/// the site may have been off for months, or all of its clocks may be wrong.
pub(super) const APPENDERS_MIN: usize = 32;

/// How long a log keeps any other appender's last sequence number. An outbox may retry a request this late.
pub const APPENDER_KEPT_MS: u64 = 30 * PRODUCER_KEPT_MS;

/// Maximum number of uncommitted batches.
pub const TAIL_BATCHES_MAX: usize = 128;

/// Number of closed ranges kept in the directory. A replica that has missed more than this drops its uncommitted
/// batches.
pub const CLOSED_RANGES_MAX: usize = 16;

/// Number of deleted logs that the directory lists. An old disk image can resurrect a log that was deleted before
/// those.
pub(super) const DELETED_LOGS_MAX: usize = 64;

/// Number of earlier starts for which a node keeps the final generation.
pub const STARTS_MAX: usize = 64;

/// Distance between the first offsets of forced ranges.
pub const FORCED_OFFSET_STEP: u64 = 1_000_000_000_000;

/// Maximum number of unacknowledged records per group.
pub const WINDOW_RECORDS_MAX: usize = 4_096;

/// Time after which an unanswered message is resent.
pub const RESEND_MS: u64 = 1_000;

/// Backoff before a node retries an undecided proposal, in milliseconds.
pub const PROPOSAL_PAUSE_MS: Backoff<u64> = Backoff { first: RESEND_MS / 8, max: 4 * RESEND_MS };

/// Time without progress after which a replica is considered failed even though its node is responsive.
pub const STALL_MS: u64 = 5_000;

/// How long such a replica is excluded from chains.
pub const SHUN_MS: u64 = 30_000;

/// Minimum age of a range before a roll that is not caused by a failure. Also a sealer's head start over the next
/// replica.
pub const ROLL_PAUSE_MS: u64 = 2_000;

/// How long a node keeps proposing an amendment.
pub const AMENDMENT_MS: u64 = 5_000;

/// How long a consumer may be silent before it loses its leases.
pub const CONSUMER_SILENT_MS: u64 = 4_000;

/// Interval, in log time, at which old producers are purged.
pub(super) const SWEEP_MS: u64 = 3_600_000;

/// Maximum total size of the records in the window, in bytes.
pub(super) const WINDOW_BYTES_MAX: usize = 4 << 20;

/// Number of bytes after which a consumer receives no more records in a single dispatch.
pub(super) const DISPATCH_BYTES: usize = 256 << 10;

/// Number of records that may be delivered before the progress must be committed again.
pub(super) const HORIZON: u64 = 4 * WINDOW_RECORDS_MAX as u64;

/// Maximum number of other incarnations that a node remembers.
pub const KNOWN_INCARNATIONS_MAX: usize = 256;

/// Interval at which a cluster node checks on the other nodes.
pub const TICK_MS: u64 = 100;

/// Interval for retention, repair, group commits and keepalives. Also the longest that a query waits.
pub const BEAT_MS: u64 = 1_000;

/// Maximum number of bytes that a log's ranges occupy in the directory.
pub(super) const RANGES_BYTES: usize = 640;

/// Per-record overhead in memory or in a request, in bytes.
pub const RECORD_OVERHEAD_BYTES: usize = 48;

/// Size in bytes at which a block stops accepting records.
pub const BLOCK_BYTES: usize = 64 << 10;

/// Time after which records are moved, no matter how few there are.
pub const MOVE_MS: u64 = 600_000;

/// Number of steps in which retention removes a whole log.
pub const RETENTION_STEPS: u64 = 16;

/// Time without a complete chain after which requests fail or go to the outbox.
pub const BLOCKED_MS: u64 = 4_000;

/// Time beyond [`BLOCKED_MS`] after which the outbox may overtake records that only silent nodes have. This is longer
/// than a restart or a brief partition.
pub(super) const OVERTAKE_MS: u64 = 25_000;

/// How long an outbox waits for its node to become a replica again once the log is available.
pub(super) const REJOIN_TIMEOUT_MS: u64 = 10_000;

/// How long a group's task outlives its last consumer.
pub(super) const GROUP_IDLE_MS: u64 = 60_000;

/// How long readers wait for an absent node that may hold records the others had no space for. This is longer than a
/// restart.
pub(super) const EVICTED_TIMEOUT_MS: u64 = 600_000;

/// Number of [`RETENTION_STEPS`] by which retention on the other replicas lags behind the head.
pub(super) const FOLLOWER_STEPS: u64 = 2;

/// The start of 2020. A clock that shows an earlier time has not been set.
pub(super) const CLOCK_SET_FROM_UNIX_MS: u64 = 1_577_836_800_000;

/// Time after which a clock that jumped far back is trusted. NTP sets a machine's clock sooner than this after boot.
pub(super) const CLOCK_SETTLED_MS: u64 = 3_600_000;

/// Period over which every block is verified once.
pub(super) const SCRUB_MS: u64 = 30 * 24 * 3600 * 1000;

/// Maximum size in bytes of a log's index of latest records, which is enough for about 130,000 topics.
pub const LAST_INDEX_BYTES_MAX: usize = 16 << 20;

/// Per-topic overhead in that index, in bytes, excluding the topic name.
pub(super) const LAST_INDEX_ENTRY_BYTES: usize = 80;

/// Maximum file size.
pub const FILE_BYTES_MAX: u64 = 64 << 20;

/// Maximum size of the directory, in bytes. Every store segment starts with a copy of it.
pub(super) const DIRECTORY_BYTES_MAX: usize = 1 << 20;

/// Size in bytes at which records are moved from the store to the files.
pub const MOVE_BYTES: usize = 1 << 20;
