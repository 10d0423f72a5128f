//! Compact serialization of a JSON Web Signature (RFC 7515, section 7.1).

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::key::{self, Key};

/// Fields of the header. Keys that a token brings along or points to (`jwk`, `jku`, `x5c`, `x5u`) are never used.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that the reader has to understand. None is supported (RFC 7515, section 4.1.11).
    crit: Option<Value>,
}

/// Token that is not verified yet.
pub(super) struct Token<'p> {
    header: Header,
    /// Header and payload, as signed.
    signed: &'p str,
    payload: &'p str,
    signature: Vec<u8>,
}

impl<'p> Token<'p> {
    /// Returns `None` if the password does not have the form of a token.
    pub(super) fn parse(password: &'p [u8]) -> Option<Self> {
        let (signed, signature) = std::str::from_utf8(password).ok()?.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;
        let header = serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(header).ok()?).ok()?;
        Some(Self { header, signed, payload, signature: BASE64_URL_SAFE_NO_PAD.decode(signature).ok()? })
    }

    /// Returns true if the header names a supported algorithm with a public key.
    pub(super) fn needs_public_key(&self) -> bool {
        key::is_asymmetric(&self.header.alg)
    }

    /// Returns true if the header names an algorithm of the key, and no other key identifier.
    pub(super) fn fits(&self, key: &Key) -> bool {
        key.has_algorithm(&self.header.alg) && self.header.kid.as_ref().zip(key.id.as_ref()).is_none_or(|(a, b)| a == b)
    }

    /// Returns true if the keys may be outdated: no key has the token's identifier, or else has signed the token.
    pub(super) fn misses_key(&self, keys: &[Key]) -> bool {
        let is_named = |key: &Key| self.header.kid.is_some() && key.id == self.header.kid;
        !keys.iter().any(is_named) && !self.is_signed(keys)
    }

    /// Returns the claims if one of the keys has signed the token.
    pub(super) fn verified_claims(&self, keys: &[Key]) -> Option<Map<String, Value>> {
        if self.header.crit.is_some() || !self.is_signed(keys) {
            return None;
        }
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(self.payload).ok()?).ok()
    }

    fn is_signed(&self, keys: &[Key]) -> bool {
        keys.iter().any(|key| self.fits(key) && key.verifies(&self.header.alg, self.signed.as_bytes(), &self.signature))
    }
}
