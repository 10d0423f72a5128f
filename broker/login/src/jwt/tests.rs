//! Signature tests based on the RFC examples, and claim tests. `tests/tests/access` covers tokens generated with
//! OpenSSL.

use std::time::Duration;

use serde_json::json;

use super::*;

/// RFC 7515, appendix A.1.
const HS256_KEY: &str = "AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow";
const HS256: &str = "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dH\
                     A6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ.dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";

fn options(checks: &[(&str, &str)]) -> JwtOptions {
    JwtOptions {
        secret: Some(SecretString(HS256_KEY.to_owned())),
        is_secret_base64: true,
        public_key: None,
        jwks_file: None,
        jwks_url: None,
        jwks_cafile: None,
        jwks_refresh: Duration::ZERO,
        verify_claims: checks.iter().map(|(claim, value)| ((*claim).to_owned(), (*value).to_owned())).collect(),
        user_claim: "sub".to_owned(),
        leeway: Duration::ZERO,
    }
}

/// Returns the authenticated user for client `c7` with user name `alice`, at second 1000.
fn admit(checks: &[(&str, &str)], claims: &Value) -> Result<Option<String>, &'static str> {
    let attempt = AuthRequest {
        client_id: "c7",
        username: Some("alice"),
        password: None,
        peer: ([192, 0, 2, 7], 1).into(),
        listener: "default",
        is_certified: false,
        allow_anonymous: None,
        is_operator: false,
    };
    match JwtAuthority::load(&options(checks)).unwrap().admit(claims.as_object().unwrap(), &attempt, 1_000_000)? {
        AuthDecision::Yes { user, .. } => Ok(user.as_deref().map(str::to_owned)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn rfc_example_verifies_and_any_tampering_fails() {
    let keys = JwtAuthority::load(&options(&[])).unwrap().keys;
    let claims = |token: &[u8]| Token::parse(token)?.verified_claims(&keys);
    assert_eq!(claims(HS256.as_bytes()).unwrap()["iss"], "joe");
    for index in 0..HS256.len() {
        let mut changed = HS256.as_bytes().to_vec();
        changed[index] ^= 1;
        assert_eq!((claims(&changed), claims(&HS256.as_bytes()[..index])), (None, None), "{index}");
    }
}

/// A process has only one provider, and it belongs to the program that embeds the broker.
#[test]
fn verification_does_not_install_crypto_provider() {
    let keys = JwtAuthority::load(&options(&[])).unwrap().keys;
    assert!(Token::parse(HS256.as_bytes()).unwrap().verified_claims(&keys).is_some());
    assert!(jsonwebtoken::crypto::CryptoProvider::try_get_default().is_none());
}

#[test]
fn jwks_skips_unsupported_keys() {
    let count = |more: Value, is_private| {
        let mut jwk = json!({"kty": "oct", "k": HS256_KEY});
        jwk.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        key::from_jwks(json!({"keys": [jwk]}).to_string().as_bytes(), is_private).unwrap().len()
    };
    assert_eq!(count(json!({"use": "sig", "alg": "HS256", "key_ops": ["verify"]}), true), 1);
    assert_eq!(count(json!({}), false), 0, "a secret key in a public key set must be skipped");
    let short_rsa = json!({"kty": "RSA", "n": HS256_KEY, "e": "AQAB"});
    for more in
        [json!({"use": "enc"}), json!({"alg": "RS256"}), json!({"key_ops": ["sign"]}), json!({"k": ""}), short_rsa]
    {
        assert_eq!(count(more.clone(), true), 0, "{more}");
    }
}

#[test]
fn token_is_valid_from_nbf_until_exp() {
    for claims in [json!({}), json!({"nbf": 1000, "exp": 1001}), json!({"exp": 1e300})] {
        assert_eq!(admit(&[], &claims), Ok(None), "{claims}");
    }
    for claims in
        [json!({"exp": 1000}), json!({"exp": -1}), json!({"exp": "2000"}), json!({"exp": null}), json!({"nbf": 1001})]
    {
        assert!(admit(&[], &claims).is_err(), "{claims}");
    }
}

#[test]
fn connect_username_is_trusted_only_if_claim_confirms_it() {
    let claims = json!({"sub": "pump", "name": "alice", "id": "c7", "both": "alicec7", "aud": ["web", "mqtt"], "v": 2});
    let user = |checks| admit(checks, &claims).map(Option::unwrap);
    assert_eq!(user(&[("id", "${clientid}"), ("aud", "mqtt"), ("v", "2")]).unwrap(), "pump");
    assert_eq!(user(&[("name", "%u")]).unwrap(), "alice");
    assert_eq!(user(&[("name", "${username}")]).unwrap(), "alice");
    assert_eq!(user(&[("both", "%u%c")]).unwrap(), "pump");
    for check in [("sub", "%u"), ("name", "%c"), ("aud", "mq"), ("iss", "x")] {
        assert!(admit(&[check], &claims).is_err(), "{check:?}");
    }
    assert!(admit(&[], &json!({"sub": ""})).is_err());
    assert_eq!(JwtAuthority::load(&options(&[("a", "${peerhost}")])).unwrap_err().key, "jwt.verify_claims");
}

#[test]
fn sample_config_secret_is_rejected() {
    let sample = SecretString("REPLACE-WITH-32-OR-MORE-RANDOM-CHARACTERS-0".to_owned());
    assert!(secret_key(&sample, false).is_err());
}
