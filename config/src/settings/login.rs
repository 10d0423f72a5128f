//! Options for logins beside the password file, and their checks.

use primer_login::{HookOptions, HookStyle, JwtOptions, Secret, ServiceUrl};

use super::Loaded;
use crate::{
    problem::{Problems, hinted},
    schema::tables::{Hook, HookConvention, HookResponse, Jwt},
    values::optional,
};

/// Minimum length of a secret for HS256 (RFC 7518, section 3.2).
const SECRET_BYTES_MIN: usize = 32;

/// Returns the options for tokens, if there is a key to verify them.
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

pub(super) fn check(loaded: Loaded<'_>, problems: &mut Problems) {
    check_jwt(loaded, problems);
    check_hook(loaded, problems);
}

fn check_hook(loaded: Loaded<'_>, problems: &mut Problems) {
    let tables = loaded.tables;
    let Some(hook) = hook(&tables.hook) else {
        return refuse_unused(loaded, "hook", "requires `hook.url`", problems);
    };
    if hook.style == HookStyle::Emqx && tables.hook.response != HookResponse::Status {
        loaded.fault(problems, "hook.response", "requires `hook.style = \"go_auth\"`");
    }
    let mut warn = |key, says, hint| loaded.warn(problems, key, hinted(says, hint));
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

fn check_jwt(loaded: Loaded<'_>, problems: &mut Problems) {
    let Some(jwt) = jwt(&loaded.tables.jwt) else {
        let says = "requires one of `jwt.secret`, `jwt.public_key`, `jwt.jwks_file` or `jwt.jwks_url`";
        return refuse_unused(loaded, "jwt", says, problems);
    };
    let mut warn = |key, says, hint| loaded.warn(problems, key, hinted(says, hint));
    let bytes = |Secret(text): &Secret| if jwt.is_secret_base64 { text.len() * 3 / 4 } else { text.len() };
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

/// Reports a setting in a table that is not turned on. Ignoring the setting could leave the broker open.
fn refuse_unused(loaded: Loaded<'_>, table: &str, says: &str, problems: &mut Problems) {
    let mut entries = loaded.effective.entries().filter(|(name, _)| name.split('.').next() == Some(table));
    let changed = entries.find(|(_, entry)| !entry.has_value(entry.key.default_value().as_ref()));
    if let Some((name, _)) = changed.filter(|_| !problems.has(table)) {
        loaded.fault(problems, &name, says);
    }
}
