//! Credentials stored by a server, decoys for unknown users, and the formulas of RFC 5802, 3.
//!
//! The caller stores the credentials and provides the salts and secrets.

use core::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::{ITERATIONS_MAX, ITERATIONS_MIN, KEY_BYTES, SALT_BYTES, SALT_BYTES_MAX, SALT_BYTES_MIN, ScramError};

/// A key: an output of SHA-256.
pub(super) type ScramKey = [u8; KEY_BYTES];

/// A user's credentials, derived from the password. They are enough to verify the user and to impersonate the server.
/// They do not allow anyone to log in as the user, but do allow offline password guessing, so keep them secret.
#[derive(Clone)]
pub struct Credentials {
    /// Random bytes, unique to the user.
    pub salt: Vec<u8>,
    /// Number of hash iterations.
    pub iterations: u32,
    /// `H(HMAC(SaltedPassword, "Client Key"))`
    pub stored_key: ScramKey,
    /// `HMAC(SaltedPassword, "Server Key")`
    pub server_key: ScramKey,
}

/// Omits the keys, which must not end up in logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Derives the credentials from a password. This intentionally takes a millisecond or more.
    ///
    /// # Errors
    /// Returns [`ScramError::Iterations`] or [`ScramError::Salt`] if a value is out of range, and
    /// [`ScramError::Password`] if the password contains U+0000.
    pub fn derive(password: &[u8], salt: &[u8], iterations: u32) -> Result<Self, ScramError> {
        if password.contains(&0) {
            return Err(ScramError::Password);
        }
        let salted = SaltedPassword::derive(password, salt, iterations)?;
        Ok(Self {
            salt: salt.to_vec(),
            iterations,
            stored_key: hash(&salted.client_key()),
            server_key: salted.server_key(),
        })
    }

    /// Returns true if `password` is correct, for clients that send it in plaintext. Takes as long as [`Self::derive`].
    ///
    /// HMAC pads its key with zeros, so appending zeros to a password yields the same key. Passwords that contain a
    /// zero byte are therefore always rejected.
    #[must_use]
    pub fn verify(&self, password: &[u8]) -> bool {
        SaltedPassword::derive(password, &self.salt, self.iterations)
            .is_ok_and(|salted| !password.contains(&0) && hash(&salted.client_key()).ct_eq(&self.stored_key).into())
    }
}

/// Generates fake credentials to hide that a user does not exist. The salt is the same in every exchange, and no proof
/// ever succeeds.
#[derive(Clone)]
pub struct Decoy {
    /// Random bytes that must not change while the users exist, and must be the same on all servers of a cluster.
    pub secret: ScramKey,
    /// The iteration count used for real users. A different count would reveal which users exist.
    pub iterations: u32,
}

/// Omits the secret.
impl fmt::Debug for Decoy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decoy").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

impl Decoy {
    /// Returns credentials that match no password and are always the same for a given name.
    pub(super) fn credentials(&self, username: &str) -> Credentials {
        let name = username.as_bytes();
        let salt = hmac(&self.secret, &[b"salt,", name]);
        Credentials {
            salt: salt.into_iter().take(SALT_BYTES).collect(),
            iterations: self.iterations,
            stored_key: hmac(&self.secret, &[b"stored,", name]),
            server_key: hmac(&self.secret, &[b"server,", name]),
        }
    }
}

/// A client's salted password: `Hi(password, salt, i)`.
pub(super) struct SaltedPassword(ScramKey);

impl SaltedPassword {
    pub(super) fn derive(password: &[u8], salt: &[u8], iterations: u32) -> Result<Self, ScramError> {
        if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
            return Err(ScramError::Iterations);
        }
        if !(SALT_BYTES_MIN..=SALT_BYTES_MAX).contains(&salt.len()) {
            return Err(ScramError::Salt);
        }
        let mut salted = [0; KEY_BYTES];
        pbkdf2::pbkdf2_hmac::<Sha256>(password, salt, iterations, &mut salted);
        Ok(Self(salted))
    }

    pub(super) fn client_key(&self) -> ScramKey {
        hmac(&self.0, &[b"Client Key"])
    }

    pub(super) fn server_key(&self) -> ScramKey {
        hmac(&self.0, &[b"Server Key"])
    }
}

/// `HMAC(key, parts)`
pub(super) fn hmac(key: &ScramKey, parts: &[&[u8]]) -> ScramKey {
    // Padding a key with zeros to a full block does not change the result (RFC 2104, 2), and a
    // full block is always accepted.
    let mut block = [0; 64];
    for (to, from) in block.iter_mut().zip(key) {
        *to = *from;
    }
    let mut mac = Hmac::<Sha256>::new(&block.into());
    for part in parts {
        mac.update(part);
    }
    mac.finalize().into_bytes().into()
}

/// `H(key)`
pub(super) fn hash(key: &ScramKey) -> ScramKey {
    Sha256::digest(key).into()
}

/// `a XOR b`
pub(super) fn xor(mut a: ScramKey, b: &ScramKey) -> ScramKey {
    for (a, b) in a.iter_mut().zip(b) {
        *a ^= b;
    }
    a
}
