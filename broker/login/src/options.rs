//! Options of the authorities.

use std::{fmt, path::PathBuf, time::Duration};

use primer_diagnostic::{Diagnostic, Hint};

use crate::service::ServiceUrl;

/// Text that `Debug` does not show.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Invalid option, or an invalid file that an option names. No authority was created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid `{key}`: {why}")]
pub struct OptionError {
    /// Key of the configuration.
    pub key: &'static str,
    /// Fault and remedy.
    pub why: Diagnostic,
}

impl Hint for OptionError {
    fn hint(&self) -> Option<String> {
        self.why.hint.clone()
    }
}

/// Options of [`Tokens`](crate::Tokens). The keys of all sources are valid together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtOptions {
    /// Secret for HS256, HS384 and HS512.
    pub secret: Option<Secret>,
    /// True if `secret` is in Base64.
    pub is_secret_base64: bool,
    /// PEM file with public keys or certificates.
    pub public_key: Option<PathBuf>,
    /// File with a JSON Web Key Set.
    pub jwks_file: Option<PathBuf>,
    /// Address of a JSON Web Key Set.
    pub jwks_url: Option<ServiceUrl>,
    /// Certificate authorities for `jwks_url`, in place of the system's.
    pub jwks_cafile: Option<PathBuf>,
    /// Age of the fetched keys from which a login fetches the keys again.
    pub jwks_refresh: Duration,
    /// Required claims with their values. `%c` and `${clientid}` stand for the client identifier, `%u` and
    /// `${username}` for the user name.
    pub verify_claims: Vec<(String, String)>,
    /// Claim with the user name, unless `verify_claims` proves the name in CONNECT.
    pub user_claim: String,
    /// Time for which a token is valid before `nbf` and after `exp`, because clocks differ.
    pub leeway: Duration,
}

/// Options of a [`Hook`](crate::Hook).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookOptions {
    /// Address to which logins are posted.
    pub url: ServiceUrl,
    /// Convention of the answers.
    pub style: HookStyle,
    /// Value of the header `Authorization`.
    pub authorization: Option<Secret>,
    /// Certificate authorities for `url`, in place of the system's.
    pub service_cafile: Option<PathBuf>,
    /// Time limit of a request, and also of the wait before the request.
    pub timeout: Duration,
    /// Maximum number of simultaneous requests.
    pub requests_max: usize,
    /// Time for which an allowed login counts while the service is away. Zero remembers nothing.
    pub keep: Duration,
}

/// Convention of the answers of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HookStyle {
    /// EMQX 5: JSON with `result` and rights.
    Emqx,
    /// mosquitto-go-auth: a successful status allows.
    GoAuthStatus,
    /// mosquitto-go-auth: JSON with `ok`.
    GoAuthJson,
    /// mosquitto-go-auth: the text `ok`.
    GoAuthText,
}
