//! This crate's fixed limits and the reasons for them.

use primer_core::backoff::Backoff;

/// Maximum size in bytes of a password or ACL file: about a hundred thousand users or rules. Larger
/// installations use an external service.
pub const FILE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Maximum number of PBKDF2 iterations in a password file: about five seconds of CPU time per attempt.
pub const ITERATIONS_MAX: u32 = 10_000_000;

/// PBKDF2 iterations for new passwords (OWASP's recommendation for SHA-512).
pub const ITERATIONS: u32 = 210_000;

/// Maximum memory for verifying an Argon2 hash, in KiB (1 GiB).
pub const ARGON2_MEMORY_KIB_MAX: u32 = 1024 * 1024;

/// Maximum number of Argon2 passes.
pub const ARGON2_PASSES_MAX: u32 = 100;

/// Maximum number of Argon2 lanes, which are computed sequentially.
pub const ARGON2_LANES_MAX: u32 = 64;

/// Argon2 memory in KiB for new passwords: 7 MiB. OWASP's Password Storage Cheat Sheet lists five configurations of
/// equal strength, and this one needs the least memory.
pub const ARGON2_MEMORY_KIB: u32 = 7 * 1024;
/// Argon2 passes for new passwords, from the same configuration.
pub const ARGON2_PASSES: u32 = 5;

/// Length in bytes of new salts for Argon2 (RFC 9106).
pub const ARGON2_SALT_BYTES: usize = 16;

/// Length in bytes of new salts for the other hash types. mosquitto 2.0 drops users with any other salt length.
pub const MOSQUITTO_SALT_BYTES: usize = 12;

/// Maximum length in bytes of a salt in a file.
pub const SALT_BYTES_MAX: usize = 128;

/// Minimum length in bytes of an Argon2 hash in a file. Shorter hashes would risk collisions between passwords.
pub const ARGON2_HASH_BYTES_MIN: usize = 16;
/// Maximum length in bytes of an Argon2 hash in a file.
pub const ARGON2_HASH_BYTES_MAX: usize = 128;

/// Length in bytes of new Argon2 hashes.
pub const ARGON2_HASH_BYTES: usize = 32;

/// Maximum number of levels in a rule's topic, as in mosquitto. Limits the recursion depth of a lookup.
pub const RULE_LEVELS_MAX: usize = 200;

/// Maximum number of rules in a grant. Every publish by the client is checked against them sequentially.
pub const GRANT_RULES_MAX: usize = 256;

/// Maximum size in bytes of a grant. A copy is stored with the session and with each of the client's delayed messages.
pub const GRANT_BYTES_MAX: usize = 32 * 1024;

/// Number of failures allowed per address and user name before the address must wait. This tolerates typos, but slows
/// down devices that retry a wrong password forever.
pub const FAILURES_FREE: u32 = 5;

/// Delay in milliseconds, doubled by each further failure. The maximum is shorter than the CONNECT timeout, so a client
/// with the correct password still connects after the delay, even if an attacker shares its address. At eight attempts
/// per minute, exhausting all eight-letter lowercase passwords takes fifty thousand years.
pub const WAIT_MS: Backoff<u64> = Backoff { first: 1_000, max: 8_000 };

/// Milliseconds without a failure after which an address's failures are forgotten.
pub const QUIET_MS: u64 = 10 * 60 * 1_000;

/// Maximum number of lanes with recorded failures, about 16 MiB. The lane with the oldest failure is evicted first.
pub const LANES_MAX: usize = 65_536;

/// Maximum number of cached logins, one per user name and password, about 16 MiB. The oldest login is evicted first.
pub const USERS_MAX: usize = 65_536;

/// Number of times an address may switch passwords for one user before it is considered to be guessing.
pub const CHANGES_FREE: u32 = 16;
