//! Limits of the registry.

use primer_broker::Options;

/// Interval of the task's turns, in milliseconds.
pub(crate) const TICK_MS: u64 = 1_000;

/// Interval of the saves that nobody waits for, in milliseconds: in a broker with registered devices or readers of
/// presence, and in any other broker.
pub(crate) const SAVE_INTERVAL_MS: (u64, u64) = (60_000, 3 * 3_600_000);

/// Shortest interval between two signs of life in the store, in milliseconds.
pub(crate) const ALIVE_INTERVAL_MS: u64 = 600_000;

/// Number of such saves that may follow each other at once, after a quiet time.
pub(crate) const SAVE_BURST: u64 = 10;

/// Time after which a node takes back the row of a device that is still connected to it, in milliseconds. A takeover by
/// another node is over by then.
pub(crate) const DISPLACED_MS: u64 = 5_000;

/// Maximum number of presence events in one commit.
pub(crate) const EVENTS_PER_COMMIT_MAX: usize = 500;

/// Maximum number of presence events that wait. Further changes only reach new subscribers.
pub(crate) const EVENTS_MAX: usize = 100_000;

/// Maximum number of bytes of answers about twins and claims that wait for a commit.
pub(crate) const ANSWER_BYTES_MAX: usize = 8 << 20;

/// Time that a device without credentials may stay connected, in seconds.
pub(crate) const PROVISION_S: u64 = 120;

/// Maximum number of shadows of one thing, so that one device cannot take the room of all.
pub(crate) const SHADOWS_MAX: usize = 100;

/// Maximum number of claims.
pub(crate) const CLAIMS_MAX: usize = 1_000;

/// Minimum length of a claim's secret. Guesses are not delayed, and ThingsBoard's secrets have 20 characters.
pub(crate) const CLAIM_SECRET_CHARS_MIN: usize = 16;

/// Maximum number of devices in one command or answer.
pub(crate) const PAGE_MAX: usize = 1_000;

/// Maximum number of products in the answer about a device.
pub(crate) const PRODUCTS_MAX: usize = 500;

/// Returns the bytes that a table may take: one of `parts` parts of the memory limit, and of the disk limit.
pub(crate) fn share(options: &Options, parts: usize) -> usize {
    let disk = options.data.as_ref().map_or(u64::MAX, |data| data.store.budget_bytes);
    options.node.memory_bytes_max.min(usize::try_from(disk).unwrap_or(usize::MAX)) / parts
}
