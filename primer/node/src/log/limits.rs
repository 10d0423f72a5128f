//! Limits and times of a node's work for logs.

use std::time::Duration;

use primer_mesh::log::limits::{BEAT_MS, TICK_MS};

/// Maximum number of bytes of the name of a log or a producer.
pub(super) const NAME_BYTES_MAX: usize = 200;

/// Maximum number of bytes of a record. A small disk limit lowers it.
pub(super) const RECORD_BYTES_MAX: usize = 4 << 20;

/// Attempts to remove an abandoned group whose progress changes meanwhile. Without consumers, the changes soon end.
pub(super) const REMOVAL_ATTEMPTS: usize = 10;

/// Number of bytes at which a request takes no further records.
pub(super) const REQUEST_BYTES: usize = 256 << 10;

/// Number of waiting requests from which publishers are read more slowly.
pub(super) const CONGESTED_REQUESTS: usize = 4;

/// Maximum number of bytes that wait for the head of a log, or for its files.
pub(super) const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// [`TICK_MS`] as a duration.
pub(super) const TICK: Duration = Duration::from_millis(TICK_MS);

/// [`BEAT_MS`] as a duration.
pub(super) const BEAT: Duration = Duration::from_millis(BEAT_MS);

/// Pause before a query is repeated.
pub(super) const RETRY: Duration = Duration::from_millis(20);

/// Time after which a request fails, although all nodes answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

/// Time after which a request goes to the outbox, although all nodes answer. A chain drops a stalled replica sooner.
pub(super) const OUTBOX_TIMEOUT: Duration = Duration::from_secs(7);

/// Time for which a node waits for the answer to one query.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after which a command that reads answers with the records that it has. Longer than `BLOCKED_MS`, so that a
/// log that is out of reach gives an error.
pub(super) const SEARCH: Duration = Duration::from_secs(5);

/// Maximum number of requests that wait for the task of a group. A consumer has two at most.
pub(super) const PULLS_MAX: usize = 1 << 16;

/// Number of bytes at which a page of last records takes no further records.
pub(super) const LAST_PAGE_BYTES: usize = 512 << 10;

/// Time between two warnings about the duplicates of one log.
pub(super) const DUPLICATE_WARNING_MS: u64 = 60_000;

/// Number of requests that a provisional reader or group takes from the outbox at a time.
pub(super) const PROVISIONAL_REQUESTS: usize = 8;

/// Time for which the alarm about a history that has lost stays on.
pub(super) const DIVERGENCE_ALARM_MS: u64 = 3_600_000;

/// Time to wait for a decision of the voters, in seconds.
pub(super) const DECISION_S: u32 = 6;
