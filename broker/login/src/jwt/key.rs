//! Keys that verify signatures, from a secret, from PEM, or from a JSON Web Key Set (RFC 7517, RFC 8037).
//!
//! The type of a key determines its algorithms. A token can therefore not have a public key used as a secret.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::{
    hmac,
    signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm},
};
use serde_json::Value;
use x509_parser::{pem::Pem, prelude::FromDer, public_key::PublicKey, x509::SubjectPublicKeyInfo};

use crate::limits::{KEYS_MAX, RSA_BYTES};

const OID_EC: &str = "1.2.840.10045.2.1";
const OID_P256: &str = "1.2.840.10045.3.1.7";
const OID_P384: &str = "1.3.132.0.34";
const OID_ED25519: &str = "1.3.101.112";

/// First byte of a point with both coordinates (SEC 1, section 2.3.3).
const UNCOMPRESSED: u8 = 4;

const TOO_MANY: &str = "there are more than 64 keys";

/// Key that verifies signatures.
#[derive(Debug)]
pub(super) struct Key {
    /// Identifier (`kid`), if any.
    pub(super) id: Option<String>,
    /// The only algorithm of the key, if its key set names one.
    algorithm: Option<String>,
    material: Material,
}

#[derive(Debug)]
enum Material {
    /// One key for each of [`MACS`]. `Debug` of ring's key shows only the algorithm.
    Secret(Vec<hmac::Key>),
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// Point on a curve, with the name and the function of the curve's only algorithm.
    Curve(Vec<u8>, &'static str, &'static dyn VerificationAlgorithm),
}

/// Algorithms of secrets, and of RSA keys (RFC 7518, section 3.1).
static MACS: [(&str, &hmac::Algorithm); 3] =
    [("HS256", &hmac::HMAC_SHA256), ("HS384", &hmac::HMAC_SHA384), ("HS512", &hmac::HMAC_SHA512)];
static RSA: [(&str, &RsaParameters); 6] = [
    ("RS256", &signature::RSA_PKCS1_2048_8192_SHA256),
    ("RS384", &signature::RSA_PKCS1_2048_8192_SHA384),
    ("RS512", &signature::RSA_PKCS1_2048_8192_SHA512),
    ("PS256", &signature::RSA_PSS_2048_8192_SHA256),
    ("PS384", &signature::RSA_PSS_2048_8192_SHA384),
    ("PS512", &signature::RSA_PSS_2048_8192_SHA512),
];

/// Returns true for the name of a supported algorithm with a public key.
pub(super) fn is_asymmetric(algorithm: &str) -> bool {
    matches!(algorithm, "ES256" | "ES384" | "EdDSA") || RSA.iter().any(|(name, _)| *name == algorithm)
}

impl Key {
    /// Returns a key for HMAC; `None` for an empty secret.
    pub(super) fn secret(bytes: &[u8]) -> Option<Self> {
        Material::secret(bytes).map(Self::nameless)
    }

    const fn nameless(material: Material) -> Self {
        Self { id: None, algorithm: None, material }
    }

    /// Returns true if the key is for an algorithm, named as in the header of a token.
    pub(super) fn has_algorithm(&self, wanted: &str) -> bool {
        let is_of_type = match &self.material {
            Material::Secret(_) => MACS.iter().any(|(name, _)| *name == wanted),
            Material::Rsa(_) => RSA.iter().any(|(name, _)| *name == wanted),
            Material::Curve(_, name, _) => *name == wanted,
        };
        is_of_type && self.algorithm.as_ref().is_none_or(|only| only == wanted)
    }

    /// Returns true if the signature is valid. A MAC is compared in constant time.
    pub(super) fn verifies(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        match &self.material {
            Material::Secret(keys) => (MACS.iter().zip(keys))
                .any(|((name, _), key)| *name == algorithm && hmac::verify(key, message, signature).is_ok()),
            Material::Rsa(key) => {
                RSA.iter().any(|(name, padding)| *name == algorithm && key.verify(padding, message, signature).is_ok())
            }
            Material::Curve(point, _, curve) => {
                UnparsedPublicKey::new(*curve, point).verify(message, signature).is_ok()
            }
        }
    }
}

impl Material {
    fn secret(bytes: &[u8]) -> Option<Self> {
        (!bytes.is_empty()).then(|| Self::Secret(MACS.iter().map(|(_, mac)| hmac::Key::new(**mac, bytes)).collect()))
    }

    fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<Self> {
        let [n, e]: [Vec<u8>; 2] =
            [modulus, exponent].map(|number| number.iter().copied().skip_while(|byte| *byte == 0).collect());
        RSA_BYTES.contains(&n.len()).then_some(Self::Rsa(RsaPublicKeyComponents { n, e }))
    }

    fn p256(point: Vec<u8>) -> Option<Self> {
        (point.len() == 65 && point.first() == Some(&UNCOMPRESSED)).then_some(Self::Curve(
            point,
            "ES256",
            &signature::ECDSA_P256_SHA256_FIXED,
        ))
    }

    fn p384(point: Vec<u8>) -> Option<Self> {
        (point.len() == 97 && point.first() == Some(&UNCOMPRESSED)).then_some(Self::Curve(
            point,
            "ES384",
            &signature::ECDSA_P384_SHA384_FIXED,
        ))
    }

    fn ed25519(point: Vec<u8>) -> Option<Self> {
        (point.len() == 32).then_some(Self::Curve(point, "EdDSA", &signature::ED25519))
    }

    fn from_info(info: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let curve = info.algorithm.parameters.as_ref().and_then(|any| any.as_oid().ok()).map(|oid| oid.to_id_string());
        let point = || info.subject_public_key.data.to_vec();
        match (&*info.algorithm.algorithm.to_id_string(), info.parsed()) {
            (OID_EC, _) if curve.as_deref() == Some(OID_P256) => Self::p256(point()),
            (OID_EC, _) if curve.as_deref() == Some(OID_P384) => Self::p384(point()),
            (OID_ED25519, _) => Self::ed25519(point()),
            (_, Ok(PublicKey::RSA(key))) => Self::rsa(key.modulus, key.exponent),
            _ => None,
        }
    }
}

/// Reads public keys and certificates. A certificate only carries its key: dates and issuer are not checked.
pub(super) fn from_pem(file: &[u8]) -> Result<Vec<Key>, &'static str> {
    let mut keys = Vec::new();
    for block in Pem::iter_from_buffer(file) {
        let block = block.map_err(|_| "the file is not in PEM")?;
        let material = match &*block.label {
            _ if file.windows(11).any(|text| text == b"PRIVATE KEY") => {
                return Err("the file has a private key; `openssl pkey -in FILE -pubout` prints the public key");
            }
            "CERTIFICATE" => {
                block.parse_x509().ok().and_then(|certificate| Material::from_info(certificate.public_key()))
            }
            _ => SubjectPublicKeyInfo::from_der(&block.contents).ok().and_then(|(_, info)| Material::from_info(&info)),
        };
        let why = "a block is no PUBLIC KEY or CERTIFICATE with RSA (2048 to 8192 bits), P-256, P-384 or Ed25519";
        keys.push(Key::nameless(material.ok_or(why)?));
    }
    if keys.len() > KEYS_MAX { Err(TOO_MANY) } else { Ok(keys) }
}

/// Reads a key set, and skips keys for other algorithms or purposes (RFC 7517, section 5). Secrets count only with
/// `is_private`: any client could read a secret in a published set.
pub(super) fn from_jwks(document: &[u8], is_private: bool) -> Result<Vec<Key>, &'static str> {
    let set: Value = serde_json::from_slice(document).map_err(|_| "the key set is not JSON")?;
    let listed = set.get("keys").and_then(Value::as_array).ok_or("the key set has no list `keys`")?;
    let keys: Vec<Key> = listed.iter().filter_map(|jwk| from_jwk(jwk, is_private)).collect();
    if keys.len() > KEYS_MAX { Err(TOO_MANY) } else { Ok(keys) }
}

fn from_jwk(jwk: &Value, is_private: bool) -> Option<Key> {
    let text = |name| jwk.get(name).and_then(Value::as_str);
    let bytes = |name| BASE64_URL_SAFE_NO_PAD.decode(text(name)?.trim_end_matches('=')).ok();
    let material = match (text("kty")?, text("crv")) {
        ("oct", _) if is_private => Material::secret(&bytes("k")?),
        ("RSA", _) => Material::rsa(&bytes("n")?, &bytes("e")?),
        ("EC", Some("P-256")) => Material::p256([vec![UNCOMPRESSED], bytes("x")?, bytes("y")?].concat()),
        ("EC", Some("P-384")) => Material::p384([vec![UNCOMPRESSED], bytes("x")?, bytes("y")?].concat()),
        ("OKP", Some("Ed25519")) => Material::ed25519(bytes("x")?),
        _ => None,
    }?;
    let key = Key { id: text("kid").map(str::to_owned), algorithm: text("alg").map(str::to_owned), material };
    let may_verify = jwk.get("key_ops").and_then(Value::as_array).is_none_or(|all| all.iter().any(|it| it == "verify"));
    let is_for_signatures = may_verify && text("use").is_none_or(|purpose| purpose == "sig");
    (is_for_signatures && text("alg").is_none_or(|algorithm| key.has_algorithm(algorithm))).then_some(key)
}
