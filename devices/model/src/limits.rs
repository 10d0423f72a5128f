//! Fixed limits of this crate, each with its reason.

use primer_core::backoff::Backoff;

/// Maximum length of a device's identifier in bytes. The registry does not remember clients with longer identifiers.
pub const DEVICE_ID_BYTES_MAX: usize = 256;

/// Maximum length in bytes of a device's user, of a group, and of the name or the value of a tag.
pub const DEVICE_TEXT_BYTES_MAX: usize = 256;

/// Maximum number of groups of a device, and of its tags.
pub const DEVICE_LABELS_MAX: usize = 32;

/// Number of takeovers between different addresses within [`FLAPPING_WINDOW_MS`] after which a client has to wait.
pub const FLAPPING_TAKEOVERS: usize = 5;

/// Time for which a takeover counts, in milliseconds.
pub const FLAPPING_WINDOW_MS: u64 = 60_000;

/// First and longest wait of a client that competes for an identifier, in milliseconds.
pub const FLAPPING_WAIT_MS: Backoff<u64> = Backoff { first: 10_000, max: 300_000 };

/// Maximum number of identifiers whose takeovers are counted. Further identifiers are not protected.
pub const CONTESTS_MAX: usize = 10_000;

/// Default for the maximum size in bytes of a shadow's state as compact JSON, without metadata (AWS's quota).
pub const SHADOW_BYTES_DEFAULT: usize = 8 * 1024;

/// Bytes by which a shadow request may exceed the limit of the state, for white space and removals: the size of AWS's
/// largest message. Larger requests are refused before parsing.
pub const SHADOW_REQUEST_EXTRA_BYTES_MAX: usize = 128 * 1024;

/// Maximum number of levels of keys and array items in `desired` or `reported` (AWS's quota). Limits recursion.
pub const SHADOW_LEVELS_MAX: usize = 8;

/// Maximum length in bytes of a `clientToken` (AWS's limit).
pub const CLIENT_TOKEN_BYTES_MAX: usize = 64;

/// Maximum length in bytes of a thing name (AWS's limit).
pub const THING_NAME_BYTES_MAX: usize = 128;

/// Maximum length in bytes of a shadow name (AWS's limit).
pub const SHADOW_NAME_BYTES_MAX: usize = 64;

/// Milliseconds for which a deleted shadow keeps the version: 48 hours, as at AWS.
pub const SHADOW_DELETED_MS: u64 = 48 * 60 * 60 * 1_000;

/// Maximum bytes of tombstones in a shadow, about a hundred removed keys. The oldest tombstones are dropped; a copy
/// with the removed value can then restore the value in a merge.
pub const SHADOW_TOMBSTONE_BYTES_MAX: usize = 4 * 1024;

/// Number of nodes with a version counter of their own in a shadow. Further nodes share an existing counter.
pub const SHADOW_WRITERS_MAX: usize = 32;

/// Number of shadow names in a page if the request has no `pageSize`.
pub const SHADOW_PAGE_NAMES_DEFAULT: usize = 25;

/// Maximum number of shadow names in a page (AWS's limit).
pub const SHADOW_PAGE_NAMES_MAX: usize = 100;

/// Maximum length in bytes of a name, model or version from a Sparkplug birth or a Home Assistant announcement. These
/// texts stay in memory for each device.
pub const LABEL_BYTES_MAX: usize = 128;

/// Maximum number of identifiers kept from a Home Assistant announcement. Most devices have one or two.
pub const ANNOUNCED_IDENTIFIERS_MAX: usize = 8;

/// Maximum size in bytes of a Home Assistant announcement: a device with several hundred components.
pub const ANNOUNCEMENT_BYTES_MAX: usize = 256 * 1024;

/// Largest lead of a shadow's stamp over the cluster time that a burst of updates explains, in milliseconds.
pub const SHADOW_STAMP_LEAD_MS_MAX: u64 = 60_000;
