//! A token in a password, and the selection of keys that may have signed it. `jsonwebtoken` parses it, `ring` verifies
//! its signature, and the parent module checks its claims.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{AlgorithmFamily, Header};
use serde_json::{Map, Value};

use super::{key::VerificationKey, signature};

/// A token that has not been verified yet.
pub(super) struct Token<'p> {
    /// Keys embedded in or referenced by the header (`jwk`, `jku`, `x5c`, `x5u`) are never used.
    header: Header,
    text: &'p [u8],
}

impl<'p> Token<'p> {
    /// Returns `None` if the password doesn't look like a token with a known algorithm.
    pub(super) fn parse(password: &'p [u8]) -> Option<Self> {
        Some(Self { header: jsonwebtoken::decode_header(password).ok()?, text: password })
    }

    /// Returns true if the header specifies a public-key algorithm.
    pub(super) fn needs_public_key(&self) -> bool {
        self.header.alg.family() != AlgorithmFamily::Hmac
    }

    /// Returns true if the key supports the header's algorithm and the header doesn't specify a different key ID.
    pub(super) fn fits(&self, key: &VerificationKey) -> bool {
        let names_another = self.header.kid.as_ref().zip(key.id.as_ref()).is_some_and(|(named, own)| named != own);
        key.algorithms.contains(&self.header.alg) && !names_another
    }

    /// Returns true if the keys may be outdated: none has the token's key ID, and none has signed the token.
    pub(super) fn may_need_newer_keys(&self, keys: &[VerificationKey]) -> bool {
        let is_named = |key: &VerificationKey| self.header.kid.is_some() && key.id == self.header.kid;
        !keys.iter().any(is_named) && self.verified_claims(keys).is_none()
    }

    /// Returns the claims if the token is signed by one of the keys.
    pub(super) fn verified_claims(&self, keys: &[VerificationKey]) -> Option<Map<String, Value>> {
        // No extensions are supported (RFC 7515, section 4.1.11), including unencoded payloads (RFC 7797).
        if self.header.crit.is_some() || self.header.extras.get::<bool>("b64").ok()? == Some(false) {
            return None;
        }
        let dot = self.text.iter().rposition(|byte| *byte == b'.')?;
        let message = &self.text[..dot];
        let signature = BASE64_URL_SAFE_NO_PAD.decode(&self.text[dot + 1..]).ok()?;
        let has_signed =
            |key: &VerificationKey| signature::is_valid(self.header.alg, &key.material, message, &signature);
        if !keys.iter().filter(|key| self.fits(key)).any(has_signed) {
            return None;
        }
        // The signature was verified above, and the caller validates the claims.
        jsonwebtoken::dangerous::insecure_decode_claims(self.text).ok()
    }
}
