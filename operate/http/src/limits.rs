//! HTTP server limits and timeouts.

use std::time::Duration;

/// Maximum open connections, and maximum concurrent requests. A browser opens up to six connections.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// With this many connections open, keep-alive is disabled so that idle connections do not use up the limit.
pub(crate) const KEPT_ALIVE_MAX: usize = 32;
/// Maximum concurrent publishes. They can block for a long time, so they must leave connections for other requests.
pub(crate) const PUBLISHES_MAX: usize = 40;
/// Maximum concurrent pulls and exports. Both can run for a long time, so they must leave connections for other
/// requests.
pub(crate) const PULLS_MAX: usize = 16;
/// Default and maximum time that a pull waits for a message.
pub(crate) const PULL_WAIT: Duration = Duration::from_secs(1);
pub(crate) const PULL_WAIT_MAX: Duration = Duration::from_secs(20);
pub(crate) const CSV_CHUNK_BYTES: usize = 64 << 10;
/// Under contention, how long an unauthenticated peer may keep its connection, and how long a publish waits for its
/// turn.
pub(crate) const GRACE: Duration = Duration::from_secs(1);
/// Grace period for an unauthenticated peer during a flood.
pub(crate) const GRACE_MIN: Duration = Duration::from_millis(10);
/// Maximum length of the error for an invalid publish body, which may quote the body.
pub(crate) const PARSE_ERROR_BYTES_MAX: usize = 1_024;
/// Maximum open event streams.
pub(crate) const LIVE_VIEWS_MAX: usize = 16;
/// Maximum size of a request head.
pub(crate) const HEAD_BYTES_MAX: usize = 16 << 10;
/// Timeout for the TLS handshake, for each request head, and for the body of a modifying request.
pub(crate) const HEAD_TIME: Duration = Duration::from_secs(10);
/// Maximum size of a request body (except for publishes), and of the messages in a response.
pub(crate) const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum body size for an unauthenticated request.
pub(crate) const OPEN_BODY_BYTES_MAX: usize = 8 << 10;
/// Timeout for producing a response, and for a peer that stops reading.
pub(crate) const ANSWER_TIME: Duration = Duration::from_secs(30);
/// Maximum rows per page, and maximum items per bulk request.
pub(crate) const ROWS_MAX: usize = 1_000;
/// Maximum number of names from a bulk request to record in the audit log.
pub(crate) const AUDITED_NAMES_MAX: usize = 10;
/// Maximum size of a server-sent event.
pub(crate) const FRAME_BYTES_MAX: usize = 16_000;
/// Maximum number of queues, and of rules, that get their own metric series.
pub(crate) const LABELS_MAX: usize = 100;
/// Maximum number of queues, logs, bridges and rules (each) that get a chart point per interval. The busiest are kept.
pub(crate) const CHARTS_MAX: usize = 100;
/// Daily flash write budget for saving charts, alarms and incidents.
pub(crate) const HISTORY_DAILY_BYTES_MAX: u64 = 4_800_000;
/// Maximum bytes read from the history file, and maximum size of a decompressed record.
pub(crate) const HISTORY_READ_BYTES_MAX: u64 = 64 << 20;
/// Maximum incidents of each kind per save, so that a flood does not delay the next save for long. The newest are kept.
pub(crate) const INCIDENTS_APPENDED_MAX: usize = 50;
/// Maximum incidents of each kind kept when a running broker rewrites the file. All are saved at shutdown.
pub(crate) const INCIDENTS_REWRITTEN_MAX: usize = 250;
/// How long shutdown waits for the final save.
pub(crate) const LAST_SAVE_TIME: Duration = Duration::from_secs(3);
/// Lifetime of a sign-in link.
pub(crate) const LINK_TIME: Duration = Duration::from_secs(15 * 60);
/// Idle timeout for a session.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(12 * 3600);
/// Maximum sessions per user, and maximum unused links. The least recently used is evicted.
pub(crate) const TOKENS_MAX: usize = 64;

/// Interval at which credentials are checked between requests.
pub(crate) const REVOCATION_INTERVAL: Duration = Duration::from_secs(1);
