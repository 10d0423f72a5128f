//! Generates tokens and keys with the `openssl` binary, which shares no code with the broker's verifier.

use std::{
    fs,
    time::{SystemTime, UNIX_EPOCH},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use primer_harness::peers;
use serde_json::{Value, json};

use crate::access::test_dir::TestDir;

pub(crate) const SECRET: &str = "a-secret-of-more-than-thirty-two-bytes";

/// An issuer's key, stored in the test's directory.
pub(crate) struct Signer {
    algorithm: &'static str,
    /// Path to the private key, or the secret for HS256.
    key: String,
    /// Path to the file that holds the data to sign.
    input: String,
}

impl Signer {
    /// Returns a signer for HS256.
    pub(crate) fn with_secret(dir: &TestDir, secret: &str) -> Self {
        Self { algorithm: "HS256", key: secret.to_owned(), input: dir.path("signed") }
    }

    /// Returns a signer that uses the same key with another algorithm of the same family.
    pub(crate) fn using(&self, algorithm: &'static str) -> Self {
        Self { algorithm, key: self.key.clone(), input: self.input.clone() }
    }

    /// Generates a key pair.
    pub(crate) fn generate(dir: &TestDir, name: &str, algorithm: &'static str) -> Self {
        let kind: &[&str] = match algorithm {
            "ES256" => &["EC", "-pkeyopt", "ec_paramgen_curve:P-256"],
            "ES384" => &["EC", "-pkeyopt", "ec_paramgen_curve:P-384"],
            "EdDSA" => &["ED25519"],
            _ => &["RSA", "-pkeyopt", "rsa_keygen_bits:2048"],
        };
        let key = dir.path(name);
        openssl(&[&["genpkey", "-out", &key, "-algorithm"], kind].concat());
        Self { algorithm, key, input: dir.path("signed") }
    }

    pub(crate) fn public_pem(&self) -> String {
        String::from_utf8(openssl(&["pkey", "-pubout", "-in", &self.key])).expect("PEM")
    }

    pub(crate) fn certificate(&self) -> String {
        String::from_utf8(openssl(&["req", "-x509", "-subj", "/CN=issuer", "-key", &self.key])).expect("PEM")
    }

    /// Returns the public key as a JWK. Its numbers are at the end of the DER encoding.
    pub(crate) fn jwk(&self, kid: &str) -> Value {
        let der = openssl(&["pkey", "-pubout", "-outform", "DER", "-in", &self.key]);
        let part = |from_end: usize, len: usize| encode(&der[der.len() - from_end..][..len]);
        match self.algorithm {
            "ES256" => json!({"kid": kid, "kty": "EC", "crv": "P-256", "x": part(64, 32), "y": part(32, 32)}),
            "ES384" => json!({"kid": kid, "kty": "EC", "crv": "P-384", "x": part(96, 48), "y": part(48, 48)}),
            "EdDSA" => json!({"kid": kid, "kty": "OKP", "crv": "Ed25519", "x": part(32, 32)}),
            _ => json!({"kid": kid, "kty": "RSA", "n": part(261, 256), "e": part(3, 3)}),
        }
    }

    pub(crate) fn token(&self, claims: &Value) -> String {
        self.token_with(json!({}), claims)
    }

    /// Returns a token with extra header fields. `alg` defaults to the signer's algorithm.
    pub(crate) fn token_with(&self, mut header: Value, claims: &Value) -> String {
        header.as_object_mut().expect("an object").entry("alg").or_insert(self.algorithm.into());
        let signed = format!("{}.{}", encode(header.to_string().as_bytes()), encode(claims.to_string().as_bytes()));
        fs::write(&self.input, &signed).expect("a file");
        let (family, bits) = self.algorithm.split_at(2);
        let hash = format!("-sha{bits}");
        let digest = |how: &[&str]| openssl(&[&["dgst", &hash], how, &[&self.key, &self.input]].concat());
        let signature = match family {
            "HS" => digest(&["-binary", "-hmac"]),
            "RS" => digest(&["-sign"]),
            "PS" => digest(&["-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:digest", "-sign"]),
            "ES" => fixed(&digest(&["-sign"]), bits.parse::<usize>().expect("a number") / 8),
            _ => openssl(&["pkeyutl", "-sign", "-rawin", "-inkey", &self.key, "-in", &self.input]),
        };
        format!("{signed}.{}", encode(&signature))
    }
}

pub(crate) fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is past 1970").as_secs()
}

fn encode(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// Converts a DER-encoded ECDSA signature to two `len`-byte numbers (RFC 7518, section 3.4).
fn fixed(der: &[u8], len: usize) -> Vec<u8> {
    let (r, rest) = der[4..].split_at(der[3].into());
    [r, &rest[2..]].iter().flat_map(|number| [&vec![0; len][..], *number].concat().split_off(number.len())).collect()
}

fn openssl(arguments: &[&str]) -> Vec<u8> {
    let output = peers::command("openssl").args(arguments).output().expect("openssl runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}
