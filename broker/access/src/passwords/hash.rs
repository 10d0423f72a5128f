//! Password hashes: parsing, formatting, verification and creation.
//!
//! ```text
//! $6$SALT$HASH                                   SHA-512 of the password and then the salt
//! $7$ITERATIONS$SALT$HASH                        PBKDF2 with HMAC-SHA-512, 64 bytes
//! PBKDF2$sha512$ITERATIONS$SALT$HASH             the same, as mosquitto-go-auth writes it; 32 to 64 bytes
//! $argon2id$v=19$m=KIB,t=PASSES,p=LANES$SALT$HASH   Argon2id (RFC 9106), as a PHC string
//! ```
//! The salt and hash are base64, padded in all but the last format. The first two formats are mosquitto's.

use std::fmt;

use argon2::{Algorithm, Argon2, Block, Params, Version};
use base64::{
    Engine,
    alphabet::STANDARD as ALPHABET,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig, general_purpose::STANDARD},
};
use pbkdf2::pbkdf2_hmac;
use sha2::{Digest, Sha512};
use subtle::ConstantTimeEq;

use crate::limits::{
    ARGON2_HASH_BYTES, ARGON2_HASH_BYTES_MAX, ARGON2_HASH_BYTES_MIN, ARGON2_LANES_MAX, ARGON2_MEMORY_KIB,
    ARGON2_MEMORY_KIB_MAX, ARGON2_PASSES, ARGON2_PASSES_MAX, ARGON2_SALT_BYTES, ITERATIONS_MAX, MOSQUITTO_SALT_BYTES,
    SALT_BYTES_MAX,
};

/// Output length of SHA-512 in bytes.
const SHA512_BYTES: usize = 64;

/// Accepts base64 with and without padding, because tools differ.
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &ALPHABET,
    GeneralPurposeConfig::new().with_encode_padding(false).with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Hash algorithm with its cost parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HashAlgorithm {
    /// `$6$`: a single SHA-512. An attacker with a stolen file can test a billion passwords per second.
    Sha512,
    /// `$7$`: PBKDF2 with HMAC-SHA-512.
    Pbkdf2 {
        /// Number of iterations, 1 to [`ITERATIONS_MAX`].
        iterations: u32,
    },
    /// `$argon2id$`: costs memory as well as time.
    Argon2id {
        /// Memory in KiB, from 8 per lane to [`ARGON2_MEMORY_KIB_MAX`].
        memory_kib: u32,
        /// Number of passes, 1 to [`ARGON2_PASSES_MAX`].
        passes: u32,
        /// Number of lanes, 1 to [`ARGON2_LANES_MAX`].
        lanes: u32,
    },
}

impl HashAlgorithm {
    /// Default algorithm for new passwords.
    pub const DEFAULT: Self = Self::Argon2id { memory_kib: ARGON2_MEMORY_KIB, passes: ARGON2_PASSES, lanes: 1 };

    /// Returns the recommended salt length in bytes for a new hash of this kind.
    #[must_use]
    pub const fn salt_bytes(self) -> usize {
        match self {
            Self::Sha512 | Self::Pbkdf2 { .. } => MOSQUITTO_SALT_BYTES,
            Self::Argon2id { .. } => ARGON2_SALT_BYTES,
        }
    }
}

/// Why a hash was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HashError {
    /// The string does not start with `$`, so it is a plaintext password.
    #[error("password is not hashed")]
    Plain,
    /// The string starts with `$`, but the algorithm is unknown.
    #[error("unsupported password hash type, expected $6$, $7$ or $argon2id$")]
    Unknown,
    /// A part is missing or invalid.
    #[error("malformed password hash: {0}")]
    Damaged(&'static str),
    /// Verifying the hash would take too much time or memory.
    #[error("password hash parameter out of range: {0}")]
    Absurd(String),
    /// Argon2 returned an error.
    #[error("failed to hash password: {0}")]
    Failed(String),
}

/// A password hash with its salt.
#[derive(Clone, PartialEq, Eq)]
pub struct Hash {
    kind: HashAlgorithm,
    salt: Box<[u8]>,
    hash: Box<[u8]>,
}

impl Hash {
    /// Hashes a password. The salt should be random and [`salt_bytes`](HashAlgorithm::salt_bytes) long.
    ///
    /// # Errors
    /// Returns an error if a parameter of `kind` is out of range, or if the salt is too long or too short (Argon2 needs
    /// at least 8 bytes).
    pub fn new(kind: HashAlgorithm, password: &[u8], salt: &[u8]) -> Result<Self, HashError> {
        check_kind(kind)?;
        check_salt(salt)?;
        let len = if let HashAlgorithm::Argon2id { .. } = kind { ARGON2_HASH_BYTES } else { SHA512_BYTES };
        let hash = compute(kind, password, salt, len)?.into();
        Ok(Self { kind, salt: salt.into(), hash })
    }

    /// Parses a hash from a password file.
    ///
    /// # Errors
    /// Returns the first error found in `text`.
    pub fn parse(text: &str) -> Result<Self, HashError> {
        let rest = text.strip_prefix('$').or(text.strip_prefix("PBKDF2$")).ok_or(HashError::Plain)?;
        let (id, rest) = rest.split_once('$').ok_or(HashError::Unknown)?;
        let (kind, rest) = match id {
            "6" => (HashAlgorithm::Sha512, rest),
            "7" | "sha512" => {
                let (iterations, rest) = rest.split_once('$').ok_or(HashError::Damaged("unexpected end of input"))?;
                let iterations = number(iterations, "iterations", ITERATIONS_MAX)?;
                (HashAlgorithm::Pbkdf2 { iterations }, rest)
            }
            "argon2id" => argon2id(rest)?,
            _ => return Err(HashError::Unknown),
        };
        check_kind(kind)?;
        let (salt, hash) = rest.split_once('$').ok_or(HashError::Damaged("unexpected end of input"))?;
        let salt = LENIENT.decode(salt).map_err(|_| HashError::Damaged("salt is not valid base64"))?;
        let hash = LENIENT.decode(hash).map_err(|_| HashError::Damaged("digest is not valid base64"))?;
        check_salt(&salt)?;
        let has_valid_length = match kind {
            HashAlgorithm::Pbkdf2 { .. } if id == "sha512" => (SHA512_BYTES / 2..=SHA512_BYTES).contains(&hash.len()),
            HashAlgorithm::Sha512 | HashAlgorithm::Pbkdf2 { .. } => hash.len() == SHA512_BYTES,
            HashAlgorithm::Argon2id { .. } => {
                salt.len() >= argon2::MIN_SALT_LEN
                    && (ARGON2_HASH_BYTES_MIN..=ARGON2_HASH_BYTES_MAX).contains(&hash.len())
            }
        };
        if !has_valid_length {
            return Err(HashError::Damaged("invalid salt or digest length"));
        }
        Ok(Self { kind, salt: salt.into(), hash: hash.into() })
    }

    /// Returns true if `password` is correct. Takes the same time whether it is or not.
    #[must_use]
    pub fn verify(&self, password: &[u8]) -> bool {
        let hash = compute(self.kind, password, &self.salt, self.hash.len());
        hash.is_ok_and(|hash| hash.ct_eq(&self.hash).into())
    }

    /// Returns the algorithm and its parameters.
    #[must_use]
    pub const fn kind(&self) -> HashAlgorithm {
        self.kind
    }

    /// Returns a hash that matches no password but takes as long to verify as this one.
    pub(super) fn decoy(&self) -> Self {
        Self { kind: self.kind, salt: vec![0; self.salt.len()].into(), hash: vec![0; self.hash.len()].into() }
    }
}

impl fmt::Display for Hash {
    /// Formats the hash as it appears in a password file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            HashAlgorithm::Sha512 => write!(f, "$6${}${}", STANDARD.encode(&self.salt), STANDARD.encode(&self.hash)),
            HashAlgorithm::Pbkdf2 { iterations } => {
                let id = if self.hash.len() == SHA512_BYTES { "$7" } else { "PBKDF2$sha512" };
                write!(f, "{id}${iterations}${}${}", STANDARD.encode(&self.salt), STANDARD.encode(&self.hash))
            }
            HashAlgorithm::Argon2id { memory_kib, passes, lanes } => {
                write!(f, "$argon2id$v=19$m={memory_kib},t={passes},p={lanes}$")?;
                write!(f, "{}${}", LENIENT.encode(&self.salt), LENIENT.encode(&self.hash))
            }
        }
    }
}

impl fmt::Debug for Hash {
    /// Omits the salt and the hash, which must not appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hash").field("kind", &self.kind).finish_non_exhaustive()
    }
}

/// Parses `v=19$m=..,t=..,p=..` and returns the remaining text.
fn argon2id(rest: &str) -> Result<(HashAlgorithm, &str), HashError> {
    let rest = rest.strip_prefix("v=19$").ok_or(HashError::Damaged("Argon2 version must be 19"))?;
    let (numbers, rest) = rest.split_once('$').ok_or(HashError::Damaged("unexpected end of input"))?;
    let mut memory_kib = None;
    let mut passes = None;
    let mut lanes = None;
    for part in numbers.split(',') {
        let (place, text, what, max) = match part.split_once('=') {
            Some(("m", text)) => (&mut memory_kib, text, "memory (KiB)", ARGON2_MEMORY_KIB_MAX),
            Some(("t", text)) => (&mut passes, text, "passes", ARGON2_PASSES_MAX),
            Some(("p", text)) => (&mut lanes, text, "lanes", ARGON2_LANES_MAX),
            _ => return Err(HashError::Damaged("Argon2 parameters must be m, t and p")),
        };
        if place.replace(number(text, what, max)?).is_some() {
            return Err(HashError::Damaged("Argon2 parameters must be m, t and p"));
        }
    }
    match (memory_kib, passes, lanes) {
        (Some(memory_kib), Some(passes), Some(lanes)) => {
            Ok((HashAlgorithm::Argon2id { memory_kib, passes, lanes }, rest))
        }
        _ => Err(HashError::Damaged("Argon2 parameters must be m, t and p")),
    }
}

/// Parses a number. One that overflows is reported as exceeding `max`.
fn number(text: &str, what: &'static str, max: u32) -> Result<u32, HashError> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(HashError::Damaged("invalid numeric parameter"));
    }
    text.parse().map_err(|_| HashError::Absurd(format!("{what} must be at most {max}, got {text}")))
}

/// Checks that the parameters are in range.
fn check_kind(kind: HashAlgorithm) -> Result<(), HashError> {
    let within = |number: u32, what: &str, min: u32, max: u32| {
        let is_within = (min..=max).contains(&number);
        is_within
            .then_some(())
            .ok_or_else(|| HashError::Absurd(format!("{what} must be between {min} and {max}, got {number}")))
    };
    match kind {
        HashAlgorithm::Sha512 => Ok(()),
        HashAlgorithm::Pbkdf2 { iterations } => within(iterations, "iterations", 1, ITERATIONS_MAX),
        HashAlgorithm::Argon2id { memory_kib, passes, lanes } => {
            within(passes, "passes", 1, ARGON2_PASSES_MAX)?;
            within(lanes, "lanes", 1, ARGON2_LANES_MAX)?;
            within(memory_kib, "memory (KiB)", 8 * lanes, ARGON2_MEMORY_KIB_MAX)
        }
    }
}

fn check_salt(salt: &[u8]) -> Result<(), HashError> {
    if salt.is_empty() || salt.len() > SALT_BYTES_MAX {
        return Err(HashError::Damaged("invalid salt length"));
    }
    Ok(())
}

fn compute(kind: HashAlgorithm, password: &[u8], salt: &[u8], len: usize) -> Result<Vec<u8>, HashError> {
    let mut hash = vec![0; len];
    match kind {
        HashAlgorithm::Sha512 => hash = Sha512::new().chain_update(password).chain_update(salt).finalize().to_vec(),
        HashAlgorithm::Pbkdf2 { iterations } => pbkdf2_hmac::<Sha512>(password, salt, iterations, &mut hash),
        HashAlgorithm::Argon2id { memory_kib, passes, lanes } => {
            let failed = |error: argon2::Error| HashError::Failed(error.to_string());
            let params = Params::new(memory_kib, passes, lanes, Some(len)).map_err(failed)?;
            let blocks = vec![Block::default(); params.block_count()];
            let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
            argon2.hash_password_into_with_memory(password, salt, &mut hash, blocks).map_err(failed)?;
        }
    }
    Ok(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Low cost, so that the tests are fast.
    const ARGON2: HashAlgorithm = HashAlgorithm::Argon2id { memory_kib: 16, passes: 1, lanes: 2 };

    #[test]
    fn mosquitto_passwd_hashes_verify_and_round_trip() {
        for (password, text) in [
            (
                "secret",
                "$7$101$JSFwf07KFkWlLxOI$LFkiPpLIy0ZjbJqNIhp2W6Wbw1RJC2twjaGPl70WoO3jJahHuLzK46bhaebjuXUhos8w3/IyE0tNn\
                 nw6lAep6g==",
            ),
            (
                "pass word",
                "$7$101$gInGFsLaAydPmo0D$y86yQPmZFy+u/2WoA+U9GIcgkIm0pJRjmqt3a5tcyaRmemwIyE67A2tG2lBYoOC3bzdo45jN+Whb5o\
                 v3s44XDA==",
            ),
            (
                "secret",
                "$6$XmIWDcXgyv9wHLru$1RdAqE5FDIWtmj34UsyOZoEm669yZ/Clk0wmGvOYxwsClvIkw6TccMbebnSWh9QJznVCmFRKARyUO+N4eP\
                 vo7w==",
            ),
        ] {
            let hash = Hash::parse(text).unwrap();
            assert!(hash.verify(password.as_bytes()), "{text}");
            assert!(!hash.verify(b"Secret") && !hash.verify(b""), "{text}");
            assert_eq!(hash.to_string(), text, "the hash must round-trip");
        }
    }

    /// Reference output of the official Argon2 command-line tool.
    #[test]
    fn argon2_reference_hash_verifies_and_round_trips() {
        let text = "$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4";
        let hash = Hash::parse(text).unwrap();
        assert_eq!(hash.kind(), HashAlgorithm::Argon2id { memory_kib: 256, passes: 2, lanes: 1 });
        assert!(hash.verify(b"password"));
        assert!(!hash.verify(b"passwort"));
        assert_eq!(hash.to_string(), text);
    }

    #[test]
    fn password_may_contain_arbitrary_bytes() {
        for kind in [HashAlgorithm::Sha512, HashAlgorithm::Pbkdf2 { iterations: 2 }, ARGON2] {
            for password in [&b""[..], b"\0", b"\xff\xfe:$\n", &[7; 70_000]] {
                let hash = Hash::new(kind, password, b"0123456789abcdef").unwrap();
                let read = Hash::parse(&hash.to_string()).unwrap();
                assert_eq!(read, hash);
                assert!(read.verify(password));
                assert!(!read.verify(&[password, b"x"].concat()));
            }
        }
    }

    #[test]
    fn different_salts_produce_different_hashes() {
        for kind in [HashAlgorithm::Sha512, HashAlgorithm::Pbkdf2 { iterations: 2 }, ARGON2] {
            let [a, b] = [b"0123456789abcdef", b"0123456789abcdeg"].map(|salt| Hash::new(kind, b"x", salt).unwrap());
            assert_ne!(a.hash, b.hash);
        }
    }

    #[test]
    fn invalid_hash_is_rejected_with_reason() {
        let long = "A".repeat(172);
        for (text, why) in [
            ("secret", "not hashed"),
            ("", "not hashed"),
            ("$", "unsupported password hash type"),
            ("$5$abc$def", "unsupported password hash type"),
            ("$2b$12$abc", "unsupported password hash type"),
            ("$argon2i$v=19$m=16,t=1,p=1$c29tZXNhbHQ$AAAA", "unsupported password hash type"),
            ("$6$abcd", "unexpected end of input"),
            ("$6$a!cd$AAAA", "salt is not valid base64"),
            ("$6$abcd$A!AA", "digest is not valid base64"),
            ("$6$abcd$AAAA", "or digest length"),
            ("$6$$AAAA", "invalid salt length"),
            (&format!("$6${long}AAAA$AAAA"), "invalid salt length"),
            ("$7$101", "unexpected end of input"),
            ("$7$-1$abcd$AAAA", "invalid numeric parameter"),
            ("$7$0$abcd$AAAA", "iterations must be between 1 and 10000000, got 0"),
            ("$7$10000001$abcd$AAAA", "iterations must be between 1 and 10000000, got 10000001"),
            ("$7$99999999999999$abcd$AAAA", "iterations must be at most 10000000, got 99999999999999"),
            ("$argon2id$v=16$m=16,t=1,p=1$c29tZXNhbHQ$AAAA", "version must be 19"),
            ("$argon2id$v=19$m=16,t=1$c29tZXNhbHQ$AAAA", "m, t and p"),
            ("$argon2id$v=19$m=16,t=1,p=1,m=16$c29tZXNhbHQ$AAAA", "m, t and p"),
            ("$argon2id$v=19$m=1048577,t=1,p=1$c29tZXNhbHQ$AAAA", "(KiB) must be between 8 and 1048576, got 1048577"),
            ("$argon2id$v=19$m=7,t=1,p=1$c29tZXNhbHQ$AAAA", "(KiB) must be between 8 and 1048576, got 7"),
            ("$argon2id$v=19$m=16,t=101,p=1$c29tZXNhbHQ$AAAA", "passes must be between 1 and 100, got 101"),
            ("$argon2id$v=19$m=1024,t=1,p=65$c29tZXNhbHQ$AAAA", "lanes must be between 1 and 64, got 65"),
            ("$argon2id$v=19$m=16,t=1,p=1$c29tZXNhbHQ$AAAA", "or digest length"),
            ("$argon2id$v=19$m=16,t=1,p=1$c29t$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc", "or digest length"),
        ] {
            let error = Hash::parse(text).unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
        assert!(Hash::new(HashAlgorithm::Pbkdf2 { iterations: 0 }, b"x", b"0123456789abcdef").is_err());
        assert!(Hash::new(ARGON2, b"x", b"short").is_err(), "Argon2 requires at least 8 bytes of salt");
    }

    #[test]
    fn debug_output_omits_salt_and_hash() {
        let hash = Hash::new(HashAlgorithm::Sha512, b"x", b"saltsalt").unwrap();
        assert_eq!(format!("{hash:?}"), "Hash { kind: Sha512, .. }");
    }
}
