//! This crate's fixed limits and the reasons for them.

use std::time::Duration;

/// Maximum size in bytes of a key file or a service response. Large enough for key sets with certificate chains.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of usable keys in a file or a key set. A token without `kid` is checked against each key.
pub(crate) const KEYS_MAX: usize = 64;

/// Allowed sizes in bytes of an RSA modulus: 2048 bits (RFC 7518, 3.3) to 8192 bits.
pub(crate) const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// Timeout for fetching a key set. It leaves time for the hook within the default CONNECT timeout.
pub(crate) const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Minimum interval between fetches triggered by tokens with an unknown key, since any client can send such a token.
pub(crate) const FETCH_PAUSE: Duration = Duration::from_secs(2);

/// Maximum delay before retrying a failed fetch. In the meantime, logins with a known key don't wait for the service.
pub(crate) const FETCH_RETRY: Duration = Duration::from_secs(30);

/// Idle time after which a connection is no longer reused, since a NAT may have dropped it.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(30);

/// Maximum number of logins waiting for their password to be hashed. Allowed logins beyond this are not cached.
pub(crate) const JOBS_MAX: usize = 4096;

/// Maximum number of passwords with an in-memory fast check. This exceeds the number of entries in a full table.
pub(crate) const PROOFS_MAX: usize = 65_536;

/// Maximum number of writes per `cache_ttl` for an unchanged login. As a result, the entry may expire 1% early.
pub(crate) const RENEWALS_PER_KEEP: u64 = 100;

/// A full table evicts one in this many entries at once, so that eviction scans are rare.
pub(crate) const EVICTED_SHARE: usize = 10;

/// Minimum interval between scans for expired cached logins.
pub(crate) const PURGE_INTERVAL: Duration = Duration::from_secs(3600);

/// If a reused connection hasn't responded within the request timeout divided by this, a new connection is tried in
/// parallel.
pub(crate) const IDLE_TIMEOUT_PART: u32 = 4;
