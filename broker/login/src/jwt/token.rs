//! Token in a password, and the choice of the keys that may have signed it. `jsonwebtoken` reads and verifies it.
//! The parent module checks its claims.

use jsonwebtoken::{AlgorithmFamily, Header, Validation};
use serde_json::{Map, Value};

use super::key::Key;

/// Token that is not verified yet.
pub(super) struct Token<'p> {
    /// Keys that a header brings along or points to (`jwk`, `jku`, `x5c`, `x5u`) are never used.
    header: Header,
    text: &'p [u8],
}

impl<'p> Token<'p> {
    /// Returns `None` if the password does not have the form of a token with a known algorithm.
    pub(super) fn parse(password: &'p [u8]) -> Option<Self> {
        Some(Self { header: jsonwebtoken::decode_header(password).ok()?, text: password })
    }

    /// Returns true if the header names an algorithm with a public key.
    pub(super) fn needs_public_key(&self) -> bool {
        self.header.alg.family() != AlgorithmFamily::Hmac
    }

    /// Returns true if the header names an algorithm of the key, and no other key identifier.
    pub(super) fn fits(&self, key: &Key) -> bool {
        let names_another = self.header.kid.as_ref().zip(key.id.as_ref()).is_some_and(|(named, own)| named != own);
        key.algorithms.contains(&self.header.alg) && !names_another
    }

    /// Returns true if the keys may be outdated: no key has the token's identifier, or else has signed the token.
    pub(super) fn misses_key(&self, keys: &[Key]) -> bool {
        let is_named = |key: &Key| self.header.kid.is_some() && key.id == self.header.kid;
        !keys.iter().any(is_named) && self.verified_claims(keys).is_none()
    }

    /// Returns the claims if one of the keys has signed the token.
    pub(super) fn verified_claims(&self, keys: &[Key]) -> Option<Map<String, Value>> {
        // No extension is supported (RFC 7515, section 4.1.11).
        if self.header.crit.is_some() {
            return None;
        }
        // The caller checks the claims, by the clock of the node and with a reason for each refusal.
        let mut validation = Validation::new(self.header.alg);
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        let mut fitting = keys.iter().filter(|key| self.fits(key));
        let token = fitting.find_map(|key| jsonwebtoken::decode(self.text, &key.material, &validation).ok())?;
        Some(token.claims)
    }
}
