//! Limits of the HTTP server.

use std::time::Duration;

/// Open connections, and running requests. A browser opens up to six connections.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// Open connections from which on an answer closes its connection, so that idle connections leave room.
pub(crate) const KEPT_ALIVE_MAX: usize = 32;
/// Running publishes. Publishes can wait for long, and have to leave connections for other requests.
pub(crate) const PUBLISHES_MAX: usize = 40;
/// Running pulls, and running exports. Both can take long, and have to leave connections for other requests.
pub(crate) const PULLS_MAX: usize = 16;
/// Time for which a pull waits for a message, by default and at most.
pub(crate) const PULL_WAIT: Duration = Duration::from_secs(1);
pub(crate) const PULL_WAIT_MAX: Duration = Duration::from_secs(20);
/// Size of a piece of an export.
pub(crate) const CSV_CHUNK_BYTES: usize = 64 << 10;
/// Time for which a stranger keeps a connection, and a publish waits for its turn, although others wait.
pub(crate) const GRACE: Duration = Duration::from_secs(1);
/// Time for a stranger during a flood.
pub(crate) const GRACE_MIN: Duration = Duration::from_millis(10);
/// Size of a name or a topic in a list. Clients choose names of up to 64 KiB.
pub(crate) const NAME_BYTES_MAX: usize = 1_024;
/// Open streams of events.
pub(crate) const LIVE_VIEWS_MAX: usize = 16;
/// Size of the head of a request.
pub(crate) const HEAD_BYTES_MAX: usize = 16 << 10;
/// Time for the TLS handshake, for each head, and for the body of a change.
pub(crate) const HEAD_TIME: Duration = Duration::from_secs(10);
/// Size of a body, except for publishes, and of the messages in an answer.
pub(crate) const BODY_BYTES_MAX: usize = 1 << 20;
/// Size of a body from a stranger.
pub(crate) const OPEN_BODY_BYTES_MAX: usize = 8 << 10;
/// Time for an answer, and for a peer that does not read.
pub(crate) const ANSWER_TIME: Duration = Duration::from_secs(30);
/// Rows of a page, and items of a bulk request.
pub(crate) const ROWS_MAX: usize = 1_000;
/// Names of a bulk request in the log of changes.
pub(crate) const AUDITED_NAMES_MAX: usize = 10;
/// Size of an event.
pub(crate) const FRAME_BYTES_MAX: usize = 16_000;
/// Queues, and rules, with series of their own.
pub(crate) const LABELS_MAX: usize = 100;
/// Queues, logs, bridges and rules, each, that have a point of their charts for an interval. The busiest ones win.
pub(crate) const CHARTS_MAX: usize = 100;
/// Bytes that the saves of charts, alarms and incidents may cost a card in a day.
pub(crate) const HISTORY_DAILY_BYTES_MAX: u64 = 4_800_000;
/// Bytes that are read of the saved history, and of one record after decompression.
pub(crate) const HISTORY_READ_BYTES_MAX: u64 = 64 << 20;
/// Incidents of each kind in one save, so that a flood does not delay the next save for long. The newest ones win.
pub(crate) const INCIDENTS_APPENDED_MAX: usize = 50;
/// Incidents of each kind that stay in the file when a running broker rewrites it. A stop saves all.
pub(crate) const INCIDENTS_REWRITTEN_MAX: usize = 250;
/// Time for which a stop waits for the last save.
pub(crate) const LAST_SAVE_TIME: Duration = Duration::from_secs(3);
/// Life of a sign-in link.
pub(crate) const LINK_TIME: Duration = Duration::from_secs(15 * 60);
/// Life of an unused session.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(12 * 3600);
/// Sessions of one user, and unused links. The least recently used gives way.
pub(crate) const TOKENS_MAX: usize = 64;

/// Interval at which credentials are checked between requests.
pub(crate) const REVOCATION_INTERVAL: Duration = Duration::from_secs(1);
