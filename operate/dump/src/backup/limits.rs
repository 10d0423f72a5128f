//! Limits of backups.

use std::time::Duration;

/// Backups at one node at a time. Each has a copy of the store's state in memory.
pub(super) const BACKUPS_MAX: usize = 4;

/// Bytes of the file in one answer. Other traffic on the same connection waits for that much.
pub(super) const CHUNK_BYTES: usize = 128 << 10;

/// Chunks that a node produces ahead of the reader.
pub(super) const CHUNKS_AHEAD: usize = 2;

/// Time for which a read waits for bytes. Well below the patience of a call between nodes.
pub(super) const CHUNK_WAIT: Duration = Duration::from_millis(500);

/// Time without a read after which a backup is given up, so that its removed files are freed.
pub(super) const READER_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval at which the nodes whose turn has not come hear that the backup goes on.
pub(super) const KEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Longest pause of a store until the other nodes have their images. A disk counts as hung after three seconds.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Attempts to take the images of all nodes within one pause.
pub(super) const PAUSE_ATTEMPTS: usize = 3;

/// Time for a store to finish its commits, and again to give an image.
pub(super) const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for which a read is repeated at a node that does not answer, and the pause between two attempts.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const NODE_RETRY_PAUSE: Duration = Duration::from_millis(250);
