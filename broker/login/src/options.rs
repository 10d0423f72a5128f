//! Options for the authorities.

use std::{fmt, path::PathBuf, time::Duration};

use primer_diagnostic::{Diagnostic, Hint};

use crate::service::ServiceUrl;

/// A string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretString(pub String);

impl fmt::Debug for SecretString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// An option, or a file that it refers to, is invalid. The authority was not created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid `{key}`: {why}")]
pub struct OptionError {
    /// The configuration key.
    pub key: &'static str,
    /// What is wrong, with a hint.
    pub why: Diagnostic,
}

impl Hint for OptionError {
    fn hint(&self) -> Option<String> {
        self.why.hint.clone()
    }
}

/// Options for [`JwtAuthority`](crate::JwtAuthority). Keys from all sources are accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtOptions {
    /// Secret for HS256, HS384 and HS512.
    pub secret: Option<SecretString>,
    /// True if `secret` is Base64-encoded.
    pub is_secret_base64: bool,
    /// PEM file containing public keys or certificates.
    pub public_key: Option<PathBuf>,
    /// File containing a JSON Web Key Set.
    pub jwks_file: Option<PathBuf>,
    /// URL of a JSON Web Key Set.
    pub jwks_url: Option<ServiceUrl>,
    /// CA certificates for `jwks_url`, used instead of the system's.
    pub jwks_cafile: Option<PathBuf>,
    /// Age at which the fetched keys become stale and the next login refetches them.
    pub jwks_refresh: Duration,
    /// Required claims and their values. `%c` and `${clientid}` expand to the client ID, and `%u` and `${username}` to
    /// the user name.
    pub verify_claims: Vec<(String, String)>,
    /// Claim that holds the user name, unless `verify_claims` confirms the name in CONNECT.
    pub user_claim: String,
    /// How long a token is accepted before `nbf` and after `exp`, to allow for clock skew.
    pub leeway: Duration,
}

/// Options for an [`AuthHook`](crate::AuthHook).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookOptions {
    /// URL to which logins are posted.
    pub url: ServiceUrl,
    /// Response format that the service uses.
    pub style: HookStyle,
    /// Value of the `Authorization` header.
    pub authorization: Option<SecretString>,
    /// CA certificates for `url`, used instead of the system's.
    pub service_cafile: Option<PathBuf>,
    /// Timeout for a request, and separately for the wait for a free request slot.
    pub timeout: Duration,
    /// Maximum number of concurrent requests.
    pub requests_max: usize,
    /// How long an allowed login remains valid while the service is unavailable. Zero disables caching.
    pub keep: Duration,
}

/// Response format of an authentication service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HookStyle {
    /// EMQX 5: JSON with `result` and permissions.
    Emqx,
    /// mosquitto-go-auth: a success status allows the login.
    GoAuthStatus,
    /// mosquitto-go-auth: JSON with `ok`.
    GoAuthJson,
    /// mosquitto-go-auth: the text `ok`.
    GoAuthText,
}
