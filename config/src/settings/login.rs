//! Options for logins beside the password file, and their checks.

use primer_login::{HookOptions, HookStyle, JwtOptions, Secret, ServiceUrl};

use crate::{effective::Effective, problem::Problems, schema::named_keys, value::Value};

/// Keys of which any turns tokens on.
const KEY_SOURCES: [&str; 4] = ["jwt.secret", "jwt.public_key", "jwt.jwks_file", "jwt.jwks_url"];

/// Minimum length of a secret for HS256 (RFC 7518, section 3.2).
const SECRET_BYTES_MIN: usize = 32;

/// Returns true if an authority can admit clients.
pub(super) fn is_on(effective: &Effective) -> bool {
    jwt(effective).is_some() || hook(effective).is_some()
}

pub(super) fn jwt(effective: &Effective) -> Option<JwtOptions> {
    let claims = effective.texts("jwt.verify_claims").iter().filter_map(|text| text.split_once('='));
    KEY_SOURCES.iter().any(|key| effective.value(key).is_some()).then(|| JwtOptions {
        secret: secret(effective, "jwt.secret"),
        is_secret_base64: effective.boolean("jwt.secret_base64") == Some(true),
        public_key: effective.path("jwt.public_key"),
        jwks_file: effective.path("jwt.jwks_file"),
        jwks_url: url(effective, "jwt.jwks_url"),
        jwks_cafile: effective.path("jwt.jwks_cafile"),
        jwks_refresh: effective.time("jwt.jwks_refresh").unwrap_or_default(),
        verify_claims: claims.map(|(claim, value)| (claim.trim().to_owned(), value.trim().to_owned())).collect(),
        user_claim: effective.text("jwt.user_claim").unwrap_or_default().to_owned(),
        leeway: effective.time("jwt.leeway").unwrap_or_default(),
    })
}

pub(super) fn hook(effective: &Effective) -> Option<HookOptions> {
    Some(HookOptions {
        url: url(effective, "hook.url")?,
        style: match (effective.text("hook.style"), effective.text("hook.response")) {
            (Some("go_auth"), Some("json")) => HookStyle::GoAuthJson,
            (Some("go_auth"), Some("text")) => HookStyle::GoAuthText,
            (Some("go_auth"), _) => HookStyle::GoAuthStatus,
            _ => HookStyle::Emqx,
        },
        authorization: secret(effective, "hook.authorization"),
        service_cafile: effective.path("hook.service_cafile"),
        timeout: effective.time("hook.timeout").unwrap_or_default(),
        requests_max: effective.number("hook.max_requests").and_then(|count| count.try_into().ok()).unwrap_or(1),
        keep: effective.time("hook.keep").unwrap_or_default(),
    })
}

pub(super) fn check(effective: &Effective, problems: &mut Problems) {
    check_jwt(effective, problems);
    check_hook(effective, problems);
}

fn check_hook(effective: &Effective, problems: &mut Problems) {
    let Some(hook) = hook(effective) else {
        return refuse_unused(effective, "hook", "the hook needs the address of its service: set hook.url", problems);
    };
    if hook.style == HookStyle::Emqx && effective.text("hook.response") != Some("status") {
        problems.fault(&effective.origin("hook.response"), "hook.response", "it applies only to style = \"go-auth\"");
    }
    let mut warn = |key, says| problems.warn(&effective.origin(key), key, says);
    if hook.url.is_exposed() {
        warn("hook.url", "passwords cross the network unencrypted; use https");
    }
    if hook.style != HookStyle::Emqx && effective.path("access.acl_file").is_none() {
        warn("hook.style", "the service is not asked about topics, so clients may use all topics; set access.acl_file");
    }
    if effective.time("mqtt.connect_timeout").is_some_and(|limit| limit <= 2 * hook.timeout) {
        warn("hook.timeout", "logins can fail while the service is slow; use less than half of mqtt.connect_timeout");
    }
}

fn check_jwt(effective: &Effective, problems: &mut Problems) {
    let Some(jwt) = jwt(effective) else {
        let says = "tokens need a key: set jwt.secret, jwt.public_key, jwt.jwks_file or jwt.jwks_url";
        return refuse_unused(effective, "jwt", says, problems);
    };
    let mut warn = |key, says| problems.warn(&effective.origin(key), key, says);
    let bytes = |Secret(text): &Secret| if jwt.is_secret_base64 { text.len() * 3 / 4 } else { text.len() };
    if jwt.secret.as_ref().is_some_and(|secret| bytes(secret) < SECRET_BYTES_MIN) {
        warn("jwt.secret", "the holder of a token can guess a short secret; use `openssl rand -hex 32`");
    }
    if jwt.jwks_url.as_ref().is_some_and(ServiceUrl::is_exposed) {
        warn("jwt.jwks_url", "an attacker on the network can replace the keys; use https");
    }
    if jwt.jwks_url.is_some() && jwt.verify_claims.is_empty() {
        warn(
            "jwt.jwks_url",
            "tokens of the issuer for other services are valid too; require `aud` in jwt.verify_claims",
        );
    }
}

/// Reports a setting in a table that is not turned on. Ignoring the setting could leave the broker open.
fn refuse_unused(effective: &Effective, table: &str, says: &str, problems: &mut Problems) {
    let mut keys = named_keys().filter(|(name, _)| name.split('.').next() == Some(table));
    let changed = keys.find(|(name, key)| effective.value(name) != key.default_value().as_ref());
    if let Some((name, _)) = changed.filter(|_| !problems.has(table)) {
        problems.fault(&effective.origin(&name), &*name, says);
    }
}

fn secret(effective: &Effective, key: &str) -> Option<Secret> {
    if let Some(Value::Secret(text)) = effective.value(key) { Some(Secret(text.clone())) } else { None }
}

fn url(effective: &Effective, key: &str) -> Option<ServiceUrl> {
    match effective.value(key)? {
        Value::Text(text) | Value::Secret(text) => text.parse().ok(),
        _ => None,
    }
}
