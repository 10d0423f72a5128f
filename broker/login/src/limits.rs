//! Fixed limits of this crate, each with its reason.

use std::time::Duration;

/// Maximum size in bytes of a key file, and of the answer of a service. Key sets with certificate chains fit.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of usable keys in a file or a key set. A token without `kid` is checked against each key.
pub(crate) const KEYS_MAX: usize = 64;

/// Sizes in bytes of an RSA modulus: 2048 bits (RFC 7518, 3.3) to 8192 bits.
pub(crate) const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// Time limit for fetching a key set. Leaves time for the hook within the default time limit of a CONNECT.
pub(crate) const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Minimum pause between two fetches for tokens with an unknown key. Any client can send such a token.
pub(crate) const FETCH_PAUSE: Duration = Duration::from_secs(2);

/// Maximum pause after a failed fetch. Logins with a known key do not wait for the service in between.
pub(crate) const FETCH_RETRY: Duration = Duration::from_secs(30);

/// Age after which an idle connection is not used again. A NAT may have forgotten the connection.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(30);

/// Maximum number of logins that wait for the hash of their password. Further allowed logins are not remembered.
pub(crate) const JOBS_MAX: usize = 4096;

/// Maximum number of passwords with a fast check in memory: more than a full table has entries.
pub(crate) const PROOFS_MAX: usize = 65_536;

/// Maximum number of writes per `cache_ttl` for a login that does not change. The login may end a hundredth earlier.
pub(crate) const RENEWALS_PER_KEEP: u64 = 100;

/// A full table loses one entry in this many, so that the search for entries is rare.
pub(crate) const EVICTED_SHARE: usize = 10;

/// Minimum time between two searches for remembered logins that are too old.
pub(crate) const PURGE_INTERVAL: Duration = Duration::from_secs(3600);

/// Part of a request's time limit after which a connection that was idle is suspect, and a new one is tried beside it.
pub(crate) const IDLE_TIMEOUT_PART: u32 = 4;
