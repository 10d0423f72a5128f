//! Limits and timeouts for session replication.

use primer_core::backoff::Backoff;
use primer_mesh::limits::{LOST_MS, MESH_TICK_MS, QUIET_MS};

/// How long a replica waits for a missing message before asking other nodes, in milliseconds. Messages from two threads
/// often arrive slightly out of order.
pub(crate) const GAP_GRACE_MS: u64 = 50;

/// Time after which a replica continues without a message that no reachable node holds, in milliseconds. The
/// publisher's node holds an unanswered message after [`QUIET_MS`] plus one tick.
pub(crate) const GAP_TIMEOUT_MS: u64 = QUIET_MS + MESH_TICK_MS + 2 * GAP_GRACE_MS;

/// How long a replica waits for a response from a node that is not silent, in milliseconds.
pub(crate) const ASK_TIMEOUT_MS: u64 = 3_000;

/// How long a replica waits for the next requested message, in milliseconds. Many sessions share one link.
pub(crate) const FETCH_TIMEOUT_MS: u64 = 30_000;

/// Delay between offers to a holder that is missing messages, in milliseconds. A holder may be out of space for days.
pub(crate) const OFFER_PAUSE_MS: Backoff<u64> = Backoff { first: 500, max: 8_000 };

/// Memory charged for a message that is waiting for older ones, in bytes.
pub(crate) const HELD_BACK_BYTES: usize = 96;

/// Maximum number of runs of completed messages that a replica remembers. Each restart of a publisher's node adds one
/// run.
pub(crate) const DONE_RUNS_MAX: usize = 256;

/// Number of positions that a catch-up reserves for fetched messages, ahead of the first new one.
pub(crate) const PARKING_DISTANCE: u64 = 1 << 24;

/// Number of consecutive pages without a new message that a replica tolerates while its client is waiting. Any more
/// indicate that it is out of space.
pub(crate) const EMPTY_PAGES_MAX: u32 = 3;

/// Maximum number of runs per writer in a progress report or in the store. Any further runs are messages that expired
/// in the middle of a queue, which each node detects independently.
pub(crate) const RUNS_PER_WRITER_MAX: usize = 2 * DONE_RUNS_MAX;

/// Number of settled orphan lists that a session remembers. A node that reports an older list causes PUBRELs for packet
/// IDs that the client does not hold, which the client answers harmlessly.
pub(crate) const SETTLED_ORPHANS_MAX: usize = 8;

/// How long the alarm stays active in the log after the last under-replicated message, in milliseconds.
pub(crate) const UNDER_REPLICATION_ALARM_MS_MIN: u64 = 2_000;

/// Shortest node absence that gets a report, in milliseconds. Every lost node has been absent at least this long, even
/// if its silence was noticed a tick late.
pub(crate) const REPORTED_ABSENCE_MS: u64 = LOST_MS - QUIET_MS - MESH_TICK_MS;
