//! Signature verification with `ring`.
//!
//! This is not installed as a `jsonwebtoken::crypto::CryptoProvider`, because a process can install only one. A program
//! that embeds the broker could then fail to install its own, or get ours when it tries to sign a token.

use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring::{
    hmac,
    signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm},
};

/// Returns true if `signature` is a valid signature of `message`, and `algorithm` matches the key type.
pub(super) fn is_valid(algorithm: Algorithm, key: &DecodingKey, message: &[u8], signature: &[u8]) -> bool {
    if algorithm.family() != key.family() {
        return false;
    }
    match key.kind() {
        DecodingKeyKind::SecretOrDer(key) => {
            let mac = |hash| hmac::verify(&hmac::Key::new(hash, key), message, signature).is_ok();
            let curve = |scheme: &'static dyn VerificationAlgorithm| {
                UnparsedPublicKey::new(scheme, key).verify(message, signature).is_ok()
            };
            match algorithm {
                Algorithm::HS256 => mac(hmac::HMAC_SHA256),
                Algorithm::HS384 => mac(hmac::HMAC_SHA384),
                Algorithm::HS512 => mac(hmac::HMAC_SHA512),
                Algorithm::ES256 => curve(&signature::ECDSA_P256_SHA256_FIXED),
                Algorithm::ES384 => curve(&signature::ECDSA_P384_SHA384_FIXED),
                Algorithm::EdDSA => curve(&signature::ED25519),
                _ => false,
            }
        }
        DecodingKeyKind::RsaModulusExponent { n, e } => {
            let scheme = match algorithm {
                Algorithm::RS256 => &signature::RSA_PKCS1_2048_8192_SHA256,
                Algorithm::RS384 => &signature::RSA_PKCS1_2048_8192_SHA384,
                Algorithm::RS512 => &signature::RSA_PKCS1_2048_8192_SHA512,
                Algorithm::PS256 => &signature::RSA_PSS_2048_8192_SHA256,
                Algorithm::PS384 => &signature::RSA_PSS_2048_8192_SHA384,
                Algorithm::PS512 => &signature::RSA_PSS_2048_8192_SHA512,
                _ => return false,
            };
            let key = RsaPublicKeyComponents { n: trim_leading_zeros(n), e: trim_leading_zeros(e) };
            key.verify(scheme, message, signature).is_ok()
        }
    }
}

/// `ring` rejects integers with leading zeros, which DER and some JWKS issuers add.
fn trim_leading_zeros(integer: &[u8]) -> &[u8] {
    &integer[integer.iter().take_while(|byte| **byte == 0).count()..]
}
