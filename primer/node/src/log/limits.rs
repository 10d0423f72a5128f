//! Limits and times of a node's work for logs.

use std::time::Duration;

/// Maximum number of bytes of the name of a log or a producer.
pub(super) const NAME_BYTES_MAX: usize = 200;
/// Maximum number of bytes of a record. A small disk limit lowers it.
pub(super) const RECORD_BYTES_MAX: usize = 4 << 20;
/// Number of bytes at which a request takes no further records.
pub(super) const REQUEST_BYTES: usize = 256 << 10;
/// Number of waiting requests from which publishers are read more slowly.
pub(super) const CONGESTED_REQUESTS: usize = 4;
/// Number of bytes that a record takes in memory or in a request, beside its content.
pub(super) const RECORD_OVERHEAD_BYTES: usize = 48;
/// Maximum number of bytes that wait for the head of a log, or for its files.
pub(super) const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// Maximum number of bytes of the directory. Each segment of the store begins with a copy.
pub(super) const DIRECTORY_BYTES_MAX: usize = 1 << 20;
/// Number of bytes at which a block takes no further records.
pub(super) const BLOCK_BYTES: usize = 64 << 10;
/// Number of bytes at which records move from the store to the files.
pub(super) const MOVE_BYTES: usize = 1 << 20;
/// Time after which records move, however few they are.
pub(super) const MOVE_MS: u64 = 600_000;
/// Maximum length of a file.
pub(super) const FILE_BYTES_MAX: u64 = 64 << 20;
/// Number of steps in which retention removes a whole log.
pub(super) const RETENTION_STEPS: u64 = 16;

/// Interval at which a node in a cluster looks at the other nodes.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Interval of retention, repair, commits of groups and signs of life. Also the longest wait within a query.
pub(super) const BEAT: Duration = Duration::from_secs(1);
/// Pause before a query is repeated.
pub(super) const RETRY: Duration = Duration::from_millis(20);
/// Time without a whole chain after which requests fail, or go to the outbox.
pub(super) const BLOCKED_MS: u64 = 4_000;
/// Time beyond [`BLOCKED_MS`] after which the outbox may overtake the records that only silent nodes have. A restart
/// or a short cut takes less.
pub(super) const OVERTAKE_MS: u64 = 25_000;
/// Time for which an outbox waits for its node to be a replica again, once the log is back.
pub(super) const REJOIN_PATIENCE_MS: u64 = 10_000;
/// Time after which a request fails, although all nodes answer.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);
/// Time after which a request goes to the outbox, although all nodes answer. A chain drops a stalled replica sooner.
pub(super) const OUTBOX_PATIENCE: Duration = Duration::from_secs(7);
/// Time for which a node waits for the answer to one query.
pub(super) const ANSWER_PATIENCE: Duration = Duration::from_secs(10);
/// Time after which a command that reads answers with the records that it has. Longer than [`BLOCKED_MS`], so that a
/// log that is out of reach gives an error.
pub(super) const SEARCH: Duration = Duration::from_secs(5);

/// Time in which each block is verified once.
pub(super) const SCRUB_MS: u64 = 30 * 24 * 3600 * 1000;

/// Maximum number of requests that wait for the task of a group. A consumer has two at most.
pub(super) const PULLS_MAX: usize = 1 << 16;

/// Time for which the task of a group outlives its last consumer.
pub(super) const GROUP_IDLE_MS: u64 = 60_000;

/// Maximum number of bytes of the index of a log's last records: about 130,000 topics.
pub(super) const LAST_INDEX_BYTES_MAX: usize = 16 << 20;
/// Number of bytes that a topic takes in that index, beside its name.
pub(super) const LAST_INDEX_ENTRY_BYTES: usize = 80;
/// Number of bytes at which a page of last records takes no further records.
pub(super) const LAST_PAGE_BYTES: usize = 512 << 10;

/// Time between two warnings about the duplicates of one log.
pub(super) const DUPLICATE_WARNING_MS: u64 = 60_000;
/// Time for which readers wait for an absent node that may have records for which the others had no room. A restart
/// takes less.
pub(super) const EVICTED_PATIENCE_MS: u64 = 600_000;
/// Number of [`RETENTION_STEPS`] by which the other replicas apply the retention later than the head.
pub(super) const FOLLOWER_STEPS: u64 = 2;
/// Number of requests that a provisional reader or group takes from the outbox at a time.
pub(super) const PROVISIONAL_REQUESTS: usize = 8;
/// Time for which the alarm about a history that has lost stays on.
pub(super) const DIVERGENCE_ALARM_MS: u64 = 3_600_000;
/// The year 2020. A clock that shows an earlier time has not been set.
pub(super) const CLOCK_SET_FROM_UNIX_MS: u64 = 1_577_836_800_000;
/// Time after which a clock that went far back is believed. NTP sets the clock of a box sooner after its start.
pub(super) const CLOCK_SETTLED_MS: u64 = 3_600_000;
