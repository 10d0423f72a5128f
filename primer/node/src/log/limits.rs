//! Limits and timeouts for a node's log handling.

use std::time::Duration;

use primer_mesh::log::limits::{BEAT_MS, TICK_MS};

/// Maximum length of a log or producer name, in bytes.
pub(super) const NAME_BYTES_MAX: usize = 200;

/// Maximum record size in bytes. A small disk limit lowers it.
pub(super) const RECORD_BYTES_MAX: usize = 4 << 20;

/// Number of attempts to remove an abandoned group whose progress keeps changing. With no consumers, the changes soon
/// stop.
pub(super) const REMOVAL_ATTEMPTS: usize = 10;

/// Size in bytes at which a request stops accepting records.
pub(super) const REQUEST_BYTES: usize = 256 << 10;

/// Number of queued requests at which publishers are throttled.
pub(super) const CONGESTED_REQUESTS: usize = 4;

/// Maximum number of bytes queued for a log's head or its files.
pub(super) const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// [`TICK_MS`] as a duration.
pub(super) const TICK: Duration = Duration::from_millis(TICK_MS);

/// [`BEAT_MS`] as a duration.
pub(super) const BEAT: Duration = Duration::from_millis(BEAT_MS);

/// Delay before a query is retried.
pub(super) const RETRY: Duration = Duration::from_millis(20);

/// Time after which a request fails even though all nodes are responsive.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

/// Time after which a request goes to the outbox even though all nodes are responsive. A chain drops a stalled replica
/// sooner than this.
pub(super) const OUTBOX_TIMEOUT: Duration = Duration::from_secs(7);

/// How long a node waits for the answer to one query.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after which a read command returns the records that it has so far. This is longer than `BLOCKED_MS`, so that an
/// unreachable log produces an error.
pub(super) const SEARCH: Duration = Duration::from_secs(5);

/// Maximum number of requests queued for a group's task. A consumer has at most two.
pub(super) const PULLS_MAX: usize = 1 << 16;

/// Size in bytes at which a page of last records stops accepting records.
pub(super) const LAST_PAGE_BYTES: usize = 512 << 10;

/// Minimum interval between warnings about one log's duplicates.
pub(super) const DUPLICATE_WARNING_MS: u64 = 60_000;

/// Number of requests that a provisional reader or group takes from the outbox at a time.
pub(super) const PROVISIONAL_REQUESTS: usize = 8;

/// How long the alarm for a diverged history stays raised.
pub(super) const DIVERGENCE_ALARM_MS: u64 = 3_600_000;

/// How long to wait for the voters to reach a decision, in seconds.
pub(super) const DECISION_S: u32 = 6;
