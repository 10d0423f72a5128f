//! Options for authentication methods other than the password file, and their validation.

use primer_login::{HookOptions, HookStyle, JwtOptions, SecretString, ServiceUrl};

use super::MergedConfig;
use crate::{
    problem::{Problems, hinted},
    schema::tables::{Hook, HookConvention, HookResponse, Jwt},
    values::optional,
};

/// Minimum length of an HS256 secret (RFC 7518, section 3.2).
const SECRET_BYTES_MIN: usize = 32;

/// Returns the JWT options if a verification key is configured.
pub(super) fn jwt(jwt: &Jwt) -> Option<JwtOptions> {
    let has_key = jwt.secret.is_some() || jwt.public_key.is_some() || jwt.jwks_file.is_some() || jwt.jwks_url.is_some();
    has_key.then(|| JwtOptions {
        secret: optional(&jwt.secret),
        is_secret_base64: jwt.secret_base64,
        public_key: optional(&jwt.public_key),
        jwks_file: optional(&jwt.jwks_file),
        jwks_url: optional(&jwt.jwks_url),
        jwks_cafile: optional(&jwt.jwks_cafile),
        jwks_refresh: *jwt.jwks_refresh,
        verify_claims: jwt.verify_claims.clone(),
        user_claim: jwt.user_claim.clone(),
        leeway: *jwt.leeway,
    })
}

pub(super) fn hook(hook: &Hook) -> Option<HookOptions> {
    Some(HookOptions {
        url: optional(&hook.url)?,
        style: match (hook.style, hook.response) {
            (HookConvention::Emqx, _) => HookStyle::Emqx,
            (HookConvention::GoAuth, HookResponse::Status) => HookStyle::GoAuthStatus,
            (HookConvention::GoAuth, HookResponse::Json) => HookStyle::GoAuthJson,
            (HookConvention::GoAuth, HookResponse::Text) => HookStyle::GoAuthText,
        },
        authorization: optional(&hook.authorization),
        service_cafile: optional(&hook.service_cafile),
        timeout: *hook.timeout,
        requests_max: super::to_usize(*hook.max_requests),
        keep: *hook.cache_ttl,
    })
}

pub(super) fn check(loaded: MergedConfig<'_>, problems: &mut Problems) {
    check_jwt(loaded, problems);
    check_hook(loaded, problems);
}

fn check_hook(loaded: MergedConfig<'_>, problems: &mut Problems) {
    let tables = loaded.tables;
    let Some(hook) = hook(&tables.hook) else {
        return reject_unused_setting(loaded, "hook", "requires `hook.url`", problems);
    };
    if hook.style == HookStyle::Emqx && tables.hook.response != HookResponse::Status {
        loaded.fault(problems, "hook.response", "requires `hook.style = \"go_auth\"`");
    }
    let mut warn = |key, message, hint| loaded.warn(problems, key, hinted(message, hint));
    if hook.url.is_exposed() {
        warn("hook.url", "passwords will be sent over the network unencrypted", "use an https URL");
    }
    if hook.style != HookStyle::Emqx && tables.access.acl_file.is_none() {
        warn(
            "hook.style",
            "the hook does not authorize topics, so clients can access all topics",
            "set `access.acl_file`",
        );
    }
    if *tables.mqtt.connect_timeout <= 2 * hook.timeout {
        warn(
            "hook.timeout",
            "logins may time out when the service is slow",
            "use less than half of `mqtt.connect_timeout`",
        );
    }
}

fn check_jwt(loaded: MergedConfig<'_>, problems: &mut Problems) {
    let Some(jwt) = jwt(&loaded.tables.jwt) else {
        let message = "requires one of `jwt.secret`, `jwt.public_key`, `jwt.jwks_file` or `jwt.jwks_url`";
        return reject_unused_setting(loaded, "jwt", message, problems);
    };
    let mut warn = |key, message, hint| loaded.warn(problems, key, hinted(message, hint));
    let bytes = |SecretString(text): &SecretString| if jwt.is_secret_base64 { text.len() * 3 / 4 } else { text.len() };
    if jwt.secret.as_ref().is_some_and(|secret| bytes(secret) < SECRET_BYTES_MIN) {
        warn(
            "jwt.secret",
            "secret is shorter than 32 bytes and could be brute-forced from a token",
            "generate a secret with `openssl rand -hex 32`",
        );
    }
    if jwt.jwks_url.as_ref().is_some_and(ServiceUrl::is_exposed) {
        warn("jwt.jwks_url", "keys are fetched without TLS, so an attacker could replace them", "use an https URL");
    }
    if jwt.jwks_url.is_some() && jwt.verify_claims.is_empty() {
        warn(
            "jwt.jwks_url",
            "tokens issued for other services will also be accepted",
            "require an `aud` claim in `jwt.verify_claims`",
        );
    }
}

/// Reports a setting in a table whose feature is not enabled. Ignoring it could leave the broker unprotected.
fn reject_unused_setting(loaded: MergedConfig<'_>, table: &str, message: &str, problems: &mut Problems) {
    let mut entries = loaded.effective.entries().filter(|(name, _)| name.split('.').next() == Some(table));
    let changed = entries.find(|(_, entry)| !entry.has_value(entry.key.default_value().as_ref()));
    if let Some((name, _)) = changed.filter(|_| !problems.has(table)) {
        loaded.fault(problems, &name, message);
    }
}
