//! Backup limits and timeouts.

use std::time::Duration;

/// Maximum concurrent backups per node. Each holds a copy of the store's state in memory.
pub(super) const BACKUPS_MAX: usize = 4;

/// Maximum file bytes per response. Other traffic on the same connection may be delayed by this much data.
pub(super) const CHUNK_BYTES: usize = 128 << 10;

/// Chunks that a node produces ahead of the reader.
pub(super) const CHUNKS_AHEAD: usize = 2;

/// How long a read waits for data. Well below the timeout for calls between nodes.
pub(super) const CHUNK_WAIT: Duration = Duration::from_millis(500);

/// A backup is abandoned after this long without a read, so that the deleted files it holds can be freed.
pub(super) const READER_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between keep-alives sent to nodes that are still waiting for their turn.
pub(super) const KEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum time a store stays paused while the other nodes take their images. A disk is considered hung after three
/// seconds.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Attempts to take the images of all nodes within one pause.
pub(super) const PAUSE_ATTEMPTS: usize = 3;

/// Timeout for a store to finish its commits, and separately for it to produce an image.
pub(super) const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to retry a read from an unresponsive node, and the delay between attempts.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const NODE_RETRY_PAUSE: Duration = Duration::from_millis(250);
