//! JSON Web Tokens (RFC 7519) in the CONNECT password: signature, validity period, required claims and permissions.
//!
//! A token that isn't signed by any known key is left to the next authority. Claims are read only after the signature
//! is verified.

mod key;
mod remote_keys;
mod signature;
mod token;

use std::{fs::File, io::Read, path::Path, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use primer::Node;
use primer_access::GrantError;
use primer_broker::access::{AuthDecision, AuthRequest, Authority, Denial, Grant, Issuer, PendingDecision, ReasonCode};
use primer_diagnostic::{Context, Diagnostic};
use serde_json::{Map, Value};

use self::{key::VerificationKey, remote_keys::RemoteKeys, token::Token};
use crate::{
    limits::DOCUMENT_BYTES_MAX,
    options::{JwtOptions, OptionError, SecretString},
};

const UNSIGNED: Denial = (ReasonCode::BAD_USER_NAME_OR_PASSWORD, "token is not signed by a trusted key");
const NO_KEYS: Denial = (ReasonCode::SERVER_UNAVAILABLE, "failed to fetch the token's signing key");

/// An authority that admits clients with a valid token.
#[derive(Debug)]
pub struct JwtAuthority {
    keys: Vec<VerificationKey>,
    remote: Option<RemoteKeys>,
    /// Required claims. Placeholders in the values are normalized to `%c` and `%u`.
    checks: Vec<(String, String)>,
    user_claim: String,
    leeway_s: u64,
}

impl JwtAuthority {
    /// Loads the key files. A key set at a URL is fetched on the first token login.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read or a source has no usable key.
    pub fn load(options: &JwtOptions) -> Result<Self, OptionError> {
        let wrong = |key| move |why| OptionError { key, why };
        let mut keys = Vec::new();
        if let Some(secret) = &options.secret {
            keys.push(secret_key(secret, options.is_secret_base64).map_err(wrong("jwt.secret"))?);
        }
        if let Some(path) = &options.public_key {
            keys.extend(read_keys(path, key::from_pem).map_err(wrong("jwt.public_key"))?);
        }
        if let Some(path) = &options.jwks_file {
            keys.extend(read_keys(path, |file| key::from_jwks(file, true)).map_err(wrong("jwt.jwks_file"))?);
        }
        let remote = |url| RemoteKeys::new(url, options.jwks_cafile.as_deref(), options.jwks_refresh);
        let remote = options.jwks_url.as_ref().map(remote).transpose()?;
        let mut checks = options.verify_claims.clone();
        for (claim, value) in &mut checks {
            *value = value.replace("${clientid}", "%c").replace("${username}", "%u");
            if value.contains("${") {
                let why = Diagnostic::new(format!("unknown placeholder in claim {claim:?}"))
                    .with_hint("supported placeholders are %c, %u, ${clientid} and ${username}");
                return Err(wrong("jwt.verify_claims")(why));
            }
        }
        Ok(Self { keys, remote, checks, user_claim: options.user_claim.clone(), leeway_s: options.leeway.as_secs() })
    }

    async fn judge(&self, node: &Node, attempt: &AuthRequest<'_>) -> AuthDecision {
        let Some(token) = attempt.password.and_then(Token::parse) else { return AuthDecision::NotMine(None) };
        let mut claims = token.verified_claims(&self.keys);
        if let Some(remote) = self.remote.as_ref().filter(|_| claims.is_none() && token.needs_public_key()) {
            let (keys, is_current) = remote.keys_for(node, &token).await;
            claims = token.verified_claims(&keys);
            if !is_current && !keys.iter().any(|key| token.fits(key)) {
                return AuthDecision::NotMine(Some(NO_KEYS));
            }
        }
        let Some(claims) = claims else { return AuthDecision::NotMine(Some(UNSIGNED)) };
        // A signed token is not a password guess, so these rejections do not slow down other devices behind the same
        // address.
        self.admit(&claims, attempt, node.backend().clock().unix_ms())
            .unwrap_or_else(|why| AuthDecision::No((ReasonCode::NOT_AUTHORIZED, why)))
    }

    fn admit(
        &self,
        claims: &Map<String, Value>,
        attempt: &AuthRequest<'_>,
        unix_ms: u64,
    ) -> Result<AuthDecision, &'static str> {
        let mut grant = Grant::from_claims(Issuer::Token, claims).map_err(|error| match error {
            GrantError::Field(why) => why,
            _ => "permissions in the token exceed the size limit",
        })?;
        grant.expires_unix_s = seconds(claims, "exp")?.map(|end_s| end_s.saturating_add(self.leeway_s));
        if grant.is_expired(unix_ms) {
            return Err("token has expired");
        }
        if seconds(claims, "nbf")?.is_some_and(|start_s| unix_ms / 1000 + self.leeway_s < start_s) {
            return Err("token is not valid yet (hint: check for clock skew between the issuer and the broker)");
        }
        for (claim, template) in &self.checks {
            let wanted = expand(template, attempt);
            if !claims.get(claim).zip(wanted).is_some_and(|(value, wanted)| claim_contains(value, &wanted)) {
                return Err("token claims do not match `jwt.verify_claims`");
            }
        }
        // With both placeholders in a value, a client could shift text between its two names.
        let is_name_proven = self.checks.iter().any(|(_, value)| value.contains("%u") && !value.contains("%c"));
        let user = match claims.get(&self.user_claim) {
            _ if is_name_proven => attempt.username,
            None => None,
            Some(value) => {
                Some(value.as_str().filter(|name| is_name(name)).ok_or("token contains an invalid user name")?)
            }
        };
        Ok(AuthDecision::Yes { user: user.map(Arc::from), grant })
    }
}

impl Authority for JwtAuthority {
    fn issuer(&self) -> Issuer {
        Issuer::Token
    }

    fn ask<'a>(&'a self, node: &'a Node, attempt: &'a AuthRequest<'a>) -> PendingDecision<'a> {
        Box::pin(self.judge(node, attempt))
    }

    fn has_signed(&self, password: &[u8]) -> bool {
        Token::parse(password).is_some_and(|token| token.verified_claims(&self.keys).is_some())
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && !text.contains(char::is_control)
}

/// Parses a NumericDate (RFC 7519, section 2). Times before 1970 become 0.
fn seconds(claims: &Map<String, Value>, name: &str) -> Result<Option<u64>, &'static str> {
    let read = |value: &Value| {
        value.as_f64().map(|seconds| seconds as u64).ok_or("token claims `exp` and `nbf` must be numbers")
    };
    claims.get(name).map(read).transpose()
}

/// Substitutes the client's names in a single pass. Returns `None` if a required user name is missing.
fn expand(template: &str, attempt: &AuthRequest<'_>) -> Option<String> {
    let username = if template.contains("%u") { attempt.username? } else { "" };
    Some(template.split("%c").map(|part| part.replace("%u", username)).collect::<Vec<_>>().join(attempt.client_id))
}

/// Returns true if a claim equals the value or is a list that contains it, as `aud` may be.
fn claim_contains(claim: &Value, wanted: &str) -> bool {
    claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice).iter().any(|value| match value {
        Value::String(text) => text == wanted,
        Value::Number(number) => number.to_string().as_str() == wanted,
        Value::Bool(is) => wanted.parse() == Ok(*is),
        _ => false,
    })
}

fn secret_key(SecretString(text): &SecretString, is_base64: bool) -> Result<VerificationKey, Diagnostic> {
    if text.contains("-----BEGIN") {
        return Err(Diagnostic::new("expected a shared secret, got a PEM key")
            .with_hint("set `jwt.public_key` to the path of the key file instead"));
    }
    if text.starts_with("REPLACE-WITH-") {
        return Err(Diagnostic::new("secret must not be the example value from the documentation")
            .with_hint("generate a secret with `openssl rand -hex 32`"));
    }
    let decoded = || BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('=').replace('-', "+").replace('_', "/")).ok();
    let bytes = if is_base64 { decoded() } else { Some(text.clone().into_bytes()) };
    let why = "secret must not be empty, and must be valid base64 if `jwt.secret_base64` is set";
    bytes.as_deref().and_then(VerificationKey::secret).ok_or_else(|| why.into())
}

fn read_keys(
    path: &Path,
    parse: impl Fn(&[u8]) -> Result<Vec<VerificationKey>, Diagnostic>,
) -> Result<Vec<VerificationKey>, Diagnostic> {
    let failed = || format!("failed to read {}", path.display());
    if !path.metadata().with_context(failed)?.is_file() {
        return Err(format!("{} is not a regular file", path.display()).into()); // reading a pipe would block
    }
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(DOCUMENT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    if read.with_context(failed)? > DOCUMENT_BYTES_MAX {
        return Err(format!("{} exceeds {DOCUMENT_BYTES_MAX} bytes", path.display()).into());
    }
    let keys = parse(&bytes).context(path.display())?;
    if keys.is_empty() {
        return Err(format!("no HMAC, RSA, ES256, ES384 or EdDSA key found in {}", path.display()).into());
    }
    Ok(keys)
}

#[cfg(test)]
mod tests;
