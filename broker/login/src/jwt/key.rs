//! Signature verification keys, loaded from a secret, from PEM, or from a JSON Web Key Set (RFC 7517, RFC 8037).
//!
//! A key's type determines its algorithms, so a token cannot cause a public key to be used as an HMAC secret.

use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse},
};
use primer_diagnostic::Diagnostic;
use serde_json::Value;
use x509_parser::{pem::Pem, prelude::FromDer, public_key::PublicKey, x509::SubjectPublicKeyInfo};

use crate::limits::{KEYS_MAX, RSA_BYTES};

const OID_EC: &str = "1.2.840.10045.2.1";
const OID_P256: &str = "1.2.840.10045.3.1.7";
const OID_P384: &str = "1.3.132.0.34";
const OID_ED25519: &str = "1.3.101.112";

const TOO_MANY: &str = "too many keys (limit is 64)";

/// A signature verification key.
#[derive(Debug)]
pub(super) struct VerificationKey {
    /// Key ID (`kid`), if any.
    pub(super) id: Option<String>,
    /// Algorithms for which the key may be used.
    pub(super) algorithms: Vec<Algorithm>,
    pub(super) material: DecodingKey,
}

impl VerificationKey {
    /// Returns an HMAC key, or `None` if the secret is empty.
    pub(super) fn secret(bytes: &[u8]) -> Option<Self> {
        Self::new(DecodingKey::from_secret(bytes).ok()?)
    }

    /// Returns `None` for an unsupported key size. A point's size identifies its curve (SEC 1, section 2.3.3).
    fn new(material: DecodingKey) -> Option<Self> {
        let bytes = match material.kind() {
            DecodingKeyKind::SecretOrDer(bytes) => bytes.len(),
            DecodingKeyKind::RsaModulusExponent { n, .. } => n.iter().skip_while(|byte| **byte == 0).count(),
        };
        let algorithms = match (material.family(), bytes) {
            (AlgorithmFamily::Hmac, _) => AlgorithmFamily::Hmac.algorithms().to_vec(),
            (AlgorithmFamily::Rsa, _) if RSA_BYTES.contains(&bytes) => AlgorithmFamily::Rsa.algorithms().to_vec(),
            (AlgorithmFamily::Ec, 65) => vec![Algorithm::ES256],
            (AlgorithmFamily::Ec, 97) => vec![Algorithm::ES384],
            (AlgorithmFamily::Ed, 32) => vec![Algorithm::EdDSA],
            _ => return None,
        };
        Some(Self { id: None, algorithms, material })
    }

    fn from_info(info: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let curve = info.algorithm.parameters.as_ref().and_then(|any| any.as_oid().ok()).map(|oid| oid.to_id_string());
        let point = &info.subject_public_key.data;
        Self::new(match (&*info.algorithm.algorithm.to_id_string(), info.parsed()) {
            (OID_EC, _) if matches!(curve.as_deref(), Some(OID_P256 | OID_P384)) => DecodingKey::from_ec_der(point),
            (OID_ED25519, _) => DecodingKey::from_ed_der(point),
            (_, Ok(PublicKey::RSA(key))) => DecodingKey::from_rsa_raw_components(key.modulus, key.exponent),
            _ => return None,
        })
    }
}

/// Parses public keys and certificates. Only a certificate's key is used; its dates and issuer are not checked.
pub(super) fn from_pem(file: &[u8]) -> Result<Vec<VerificationKey>, Diagnostic> {
    let mut keys = Vec::new();
    for block in Pem::iter_from_buffer(file) {
        let block = block.map_err(|_| "invalid PEM data")?;
        let key = match &*block.label {
            _ if file.windows(11).any(|text| text == b"PRIVATE KEY") => {
                return Err(Diagnostic::new("expected a public key, got a private key")
                    .with_hint("extract the public key with `openssl pkey -in FILE -pubout`"));
            }
            "CERTIFICATE" => {
                block.parse_x509().ok().and_then(|certificate| VerificationKey::from_info(certificate.public_key()))
            }
            _ => SubjectPublicKeyInfo::from_der(&block.contents)
                .ok()
                .and_then(|(_, info)| VerificationKey::from_info(&info)),
        };
        let why = "PEM block must be an RSA (2048 to 8192 bits), P-256, P-384 or Ed25519 public key or certificate";
        keys.push(key.ok_or(why)?);
    }
    if keys.len() > KEYS_MAX { Err(TOO_MANY.into()) } else { Ok(keys) }
}

/// Parses a key set, skipping keys for other algorithms or purposes (RFC 7517, section 5). Secrets are only accepted if
/// `is_private` is set, since any client could read a secret in a published set.
pub(super) fn from_jwks(document: &[u8], is_private: bool) -> Result<Vec<VerificationKey>, Diagnostic> {
    let set: Value = serde_json::from_slice(document).map_err(|_| "JWKS is not valid JSON")?;
    let listed = set.get("keys").and_then(Value::as_array).ok_or("JWKS must contain a `keys` array")?;
    let keys: Vec<VerificationKey> = listed.iter().filter_map(|jwk| from_jwk(jwk, is_private)).collect();
    if keys.len() > KEYS_MAX { Err(TOO_MANY.into()) } else { Ok(keys) }
}

fn from_jwk(jwk: &Value, is_private: bool) -> Option<VerificationKey> {
    let jwk: Jwk = serde_json::from_value(without_padding(jwk.clone())).ok()?;
    let is_supported = match &jwk.algorithm {
        AlgorithmParameters::OctetKey(_) => is_private,
        AlgorithmParameters::EllipticCurve(key) => matches!(key.curve, EllipticCurve::P256 | EllipticCurve::P384),
        AlgorithmParameters::OctetKeyPair(key) => key.curve == EllipticCurve::Ed25519,
        _ => true,
    };
    let may_verify = jwk.common.key_operations.as_ref().is_none_or(|all| all.contains(&KeyOperations::Verify));
    let is_for_signatures = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
    if !(is_supported && may_verify && is_for_signatures) {
        return None;
    }
    let mut key = VerificationKey::new(DecodingKey::from_jwk(&jwk).ok()?)?;
    if let Some(only) = jwk.common.key_algorithm {
        let only = Algorithm::try_from(only).ok().filter(|only| key.algorithms.contains(only))?;
        key.algorithms = vec![only];
    }
    Some(VerificationKey { id: jwk.common.key_id, ..key })
}

/// Removes the Base64 padding that some issuers add to keys, in violation of RFC 7515.
fn without_padding(mut jwk: Value) -> Value {
    for name in ["k", "n", "e", "x", "y"] {
        if let Some(Value::String(text)) = jwk.get_mut(name) {
            text.truncate(text.trim_end_matches('=').len());
        }
    }
    jwk
}
