//! The registry's fixed limits.

use primer_broker::Options;

/// The background task's tick interval, in milliseconds.
pub(crate) const TICK_MS: u64 = 1_000;

/// Intervals between background saves, in milliseconds. The first applies if the broker has registered devices or
/// presence readers, and the second otherwise.
pub(crate) const SAVE_INTERVAL_MS: (u64, u64) = (60_000, 3 * 3_600_000);

/// Minimum interval between heartbeats written to the store, in milliseconds.
pub(crate) const ALIVE_INTERVAL_MS: u64 = 600_000;

/// Number of such saves allowed back to back after a quiet period.
pub(crate) const SAVE_BURST: u64 = 10;

/// Delay before a node reclaims the row of a device that is still connected to it, in milliseconds. Any takeover by
/// another node has completed by then.
pub(crate) const DISPLACED_MS: u64 = 5_000;

/// Maximum number of presence events per commit.
pub(crate) const EVENTS_PER_COMMIT_MAX: usize = 500;

/// Maximum number of pending presence events. Beyond this, changes only reach new subscribers.
pub(crate) const EVENTS_MAX: usize = 100_000;

/// Maximum total size in bytes of the twin and claim responses waiting for a commit.
pub(crate) const ANSWER_BYTES_MAX: usize = 8 << 20;

/// How long a device without credentials may stay connected, in seconds.
pub(crate) const PROVISION_S: u64 = 120;

/// Maximum number of shadows per thing, so that one device cannot use up all the space.
pub(crate) const SHADOWS_MAX: usize = 100;

/// Maximum number of claims.
pub(crate) const CLAIMS_MAX: usize = 1_000;

/// Minimum length of a claim's secret. Guesses are not rate-limited, and ThingsBoard's secrets have 20 characters.
pub(crate) const CLAIM_SECRET_CHARS_MIN: usize = 16;

/// Maximum number of devices in one command or response.
pub(crate) const PAGE_MAX: usize = 1_000;

/// Maximum number of products included in a device's details.
pub(crate) const PRODUCTS_MAX: usize = 500;

/// Returns a table's budget in bytes: the lower of the memory and disk limits, divided by `parts`.
pub(crate) fn share(options: &Options, parts: usize) -> usize {
    let disk = options.data.as_ref().map_or(u64::MAX, |data| data.store.budget_bytes);
    options.node.memory_bytes_max.min(usize::try_from(disk).unwrap_or(usize::MAX)) / parts
}
