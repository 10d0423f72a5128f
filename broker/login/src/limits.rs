//! Fixed limits of this crate, each with its reason.

use std::time::Duration;

/// Maximum size in bytes of a key file, and of the answer of a service. Key sets with certificate chains fit.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of usable keys in a file or a key set. A token without `kid` is checked against each key.
pub(crate) const KEYS_MAX: usize = 64;

/// Sizes in bytes of an RSA modulus: 2048 bits (RFC 7518, 3.3) to 8192 bits (ring).
pub(crate) const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// Time limit for fetching a key set. Leaves time for the hook within the default time limit of a CONNECT.
pub(crate) const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Minimum pause between two fetches for tokens with an unknown key. Any client can send such a token.
pub(crate) const FETCH_PAUSE: Duration = Duration::from_secs(2);

/// Maximum pause after a failed fetch. Logins with a known key do not wait for the service in between.
pub(crate) const FETCH_RETRY: Duration = Duration::from_secs(30);

/// Age after which an idle connection is not used again. A NAT may have forgotten the connection.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(30);
