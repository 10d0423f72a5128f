//! This crate's fixed limits, with the rationale for each.

use primer_core::backoff::Backoff;

/// Maximum length of a device identifier in bytes. The registry does not track clients with longer identifiers.
pub const DEVICE_ID_BYTES_MAX: usize = 256;

/// Maximum length in bytes of a device's username, group name, tag name or tag value.
pub const DEVICE_TEXT_BYTES_MAX: usize = 256;

/// Maximum number of groups per device. The same limit applies to tags.
pub const DEVICE_LABELS_MAX: usize = 32;

/// Number of takeovers between different addresses within [`FLAPPING_WINDOW_MS`] after which a client must wait.
pub const FLAPPING_TAKEOVERS: usize = 5;

/// Window in which takeovers are counted, in milliseconds.
pub const FLAPPING_WINDOW_MS: u64 = 60_000;

/// Initial and maximum wait for a client that competes for an identifier, in milliseconds.
pub const FLAPPING_WAIT_MS: Backoff<u64> = Backoff { first: 10_000, max: 300_000 };

/// Maximum number of identifiers whose takeovers are tracked. Identifiers beyond this limit are not protected.
pub const CONTESTS_MAX: usize = 10_000;

/// Default maximum size in bytes of a shadow's state, as compact JSON without metadata (AWS's quota).
pub const SHADOW_BYTES_DEFAULT: usize = 8 * 1024;

/// How many bytes a shadow request may exceed the state limit by, to allow for whitespace and removals. This equals
/// AWS's maximum message size. Larger requests are rejected before parsing.
pub const SHADOW_REQUEST_EXTRA_BYTES_MAX: usize = 128 * 1024;

/// Maximum nesting depth of objects and arrays in `desired` or `reported` (AWS's quota). Bounds recursion.
pub const SHADOW_LEVELS_MAX: usize = 8;

/// Maximum length in bytes of a `clientToken` (AWS's limit).
pub const CLIENT_TOKEN_BYTES_MAX: usize = 64;

/// Maximum length in bytes of a thing name (AWS's limit).
pub const THING_NAME_BYTES_MAX: usize = 128;

/// Maximum length in bytes of a shadow name (AWS's limit).
pub const SHADOW_NAME_BYTES_MAX: usize = 64;

/// How long a deleted shadow keeps its version, in milliseconds: 48 hours, as on AWS.
pub const SHADOW_DELETED_MS: u64 = 48 * 60 * 60 * 1_000;

/// Maximum total size in bytes of a shadow's tombstones, enough for about a hundred removed keys. Beyond that the
/// oldest are dropped, and merging a copy that still has a removed value can resurrect it.
pub const SHADOW_TOMBSTONE_BYTES_MAX: usize = 4 * 1024;

/// Maximum number of nodes that get their own version counter in a shadow. Additional nodes share an existing counter.
pub const SHADOW_WRITERS_MAX: usize = 32;

/// Number of shadow names per page if the request has no `pageSize`.
pub const SHADOW_PAGE_NAMES_DEFAULT: usize = 25;

/// Maximum number of shadow names per page (AWS's limit).
pub const SHADOW_PAGE_NAMES_MAX: usize = 100;

/// Maximum length in bytes of a name, model or version from a Sparkplug birth or a Home Assistant announcement. These
/// strings are kept in memory for every device.
pub const LABEL_BYTES_MAX: usize = 128;

/// Maximum number of identifiers kept from a Home Assistant announcement. Most devices have one or two.
pub const ANNOUNCED_IDENTIFIERS_MAX: usize = 8;

/// Maximum size in bytes of a Home Assistant announcement, enough for a device with several hundred components.
pub const ANNOUNCEMENT_BYTES_MAX: usize = 256 * 1024;

/// How far a burst of updates could plausibly push a shadow's stamp ahead of cluster time, in milliseconds.
pub const SHADOW_STAMP_LEAD_MS_MAX: u64 = 60_000;
