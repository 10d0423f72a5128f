//! Claims: permissions for new devices to register themselves, in the protocol of ThingsBoard's provisioning.
//!
//! The device connects as the user [`USER`], and publishes a [`ClaimRequest`] to `/provision/request`. The answer
//! comes on `/provision/response`.

use primer_access::device_secret::looks_like_secret;
use primer_diagnostic::{Diagnostic, Hint, with_inline_hint};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::registration::{self, Registration, SecretHash, Stage};

/// User name of a device without credentials.
pub const USER: &str = "provision";

/// Permission to register devices. The stored form is its JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Claim {
    /// SHA-256 of the secret that the firmware has.
    pub secret: [u8; 32],
    /// Pattern of the allowed names, in which `*` stands for any text.
    pub names: String,
    /// Maximum number of devices.
    pub count: u64,
    /// End, in milliseconds since 1970.
    pub until_unix_ms: u64,
    /// Groups of the new devices.
    pub groups: Vec<String>,
    /// True if an operator has to approve each device.
    pub is_manual: bool,
}

/// Request of a device. Unknown fields are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClaimRequest {
    /// Wanted name. Without a name, the broker chooses one.
    pub device_name: Option<String>,
    /// Key of the claim.
    pub provision_device_key: String,
    /// Secret of the claim.
    pub provision_device_secret: String,
    /// Kind of credentials that the device has made itself.
    pub credentials_type: Option<String>,
    /// Token that the device has made itself.
    pub token: Option<String>,
    /// Certificate signing request in PEM, if the device wants a certificate instead of a token.
    pub csr: Option<String>,
}

/// Reason why a device gets no credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// The payload is no request.
    #[error("request must be a JSON object with `provisionDeviceKey`, `provisionDeviceSecret` and `deviceName`")]
    Malformed,
    /// No claim has this key and secret.
    #[error("invalid claim key or secret")]
    NotFound,
    /// The claim is over.
    #[error("claim has expired")]
    Ended,
    /// The claim has all of its devices.
    #[error("claim has reached its device limit")]
    UsedUp,
    /// The name is invalid, or does not match the pattern.
    #[error("device name must match {0:?}, and must not contain /, + or # or start with $")]
    Name(String),
    /// Another device or a user has the name.
    #[error("device name is already in use")]
    Taken,
    /// An operator has not approved the device yet.
    #[error("device is pending approval")]
    Pending,
    /// The device brings credentials of its own.
    #[error("device-supplied credentials are not supported")]
    OwnCredentials,
    /// The broker cannot serve the request.
    #[error("{0}")]
    Failed(Diagnostic),
}

impl Hint for ClaimError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Pending => Some("try again later".to_owned()),
            Self::OwnCredentials => Some("omit `credentialsType` and `token`, or send a `csr`".to_owned()),
            Self::Failed(error) => error.hint.clone(),
            Self::Malformed | Self::NotFound | Self::Ended | Self::UsedUp | Self::Name(_) | Self::Taken => None,
        }
    }
}

impl ClaimRequest {
    /// Parses a request.
    ///
    /// # Errors
    /// The payload is no request, or has credentials that the device has made.
    pub fn parse(payload: &[u8]) -> Result<Self, ClaimError> {
        let request: Self = serde_json::from_slice(payload).map_err(|_| ClaimError::Malformed)?;
        let is_own = request.token.as_ref().is_some_and(|token| !token.is_empty())
            || request.credentials_type.as_deref().is_some_and(|kind| !["", "ACCESS_TOKEN"].contains(&kind));
        if is_own && request.csr.is_none() { Err(ClaimError::OwnCredentials) } else { Ok(request) }
    }
}

impl Claim {
    /// Returns true if `secret` is the secret of the claim.
    #[must_use]
    pub fn has_secret(&self, secret: &str) -> bool {
        SecretHash(self.secret).matches(&SecretHash::of(secret.as_bytes()))
    }

    /// Returns the stage of a device that asks for a name. `used` is the number of devices of this claim, and `known`
    /// the present registration of the name.
    ///
    /// # Errors
    /// The claim does not allow the device.
    pub fn judge(
        &self,
        unix_ms: u64,
        key: &str,
        used: u64,
        name: &str,
        known: Option<&Registration>,
    ) -> Result<Stage, ClaimError> {
        if unix_ms >= self.until_unix_ms {
            return Err(ClaimError::Ended);
        }
        // An operator who approves a name must see all of its characters.
        let is_plain = |char: char| char.is_alphanumeric() || (' '..='~').contains(&char) && !"/+#".contains(char);
        let is_level = registration::is_id(name) && name.chars().all(is_plain) && !name.starts_with('$');
        if !is_level || name == USER || looks_like_secret(name) || !matches(&self.names, name) {
            return Err(ClaimError::Name(self.names.clone()));
        }
        match known {
            Some(known) if known.stage == Stage::Active || known.claim.as_deref() != Some(key) => {
                Err(ClaimError::Taken)
            }
            Some(known) => Ok(known.stage), // the last answer may have been lost
            None if used >= self.count => Err(ClaimError::UsedUp),
            None => Ok(if self.is_manual { Stage::Pending } else { Stage::Unused }),
        }
    }
}

/// Returns true if a name matches a pattern in which `*` stands for any text.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name.strip_prefix(first).and_then(|name| name.strip_suffix(last));
    inner.and_then(|inner| middle.split('*').try_fold(inner, |left, part| Some(left.split_once(part)?.1))).is_some()
}

/// Returns the payload of an answer: the name and the token or certificate of the device, or the refusal.
#[must_use]
pub fn response(result: Result<(&str, &str), &ClaimError>) -> Vec<u8> {
    let answer = match result {
        Ok((name, credentials)) => {
            let kind = if looks_like_secret(credentials) { "ACCESS_TOKEN" } else { "X509_CERTIFICATE" };
            json!({"status": "SUCCESS", "credentialsType": kind, "credentialsValue": credentials, "deviceName": name})
        }
        Err(error) => {
            let status = if *error == ClaimError::NotFound { "NOT_FOUND" } else { "FAILURE" };
            // ThingsBoard's response format has no field for a hint.
            json!({"status": status, "errorMsg": with_inline_hint(&error.clone().into())})
        }
    };
    answer.to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text() {
        for (pattern, name, expected) in [
            ("pump-*", "pump-", true),
            ("pump-*", "a-pump-1", false),
            ("a*a", "a", false),
            ("*-*-x", "1-2-x", true),
            ("*-*-x", "1-x", false),
            ("one", "one", true),
            ("one", "one2", false),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn a_known_name_is_refused_unless_its_secret_was_never_used() {
        let names = "*".to_owned();
        let groups = Vec::new();
        let claim = Claim { secret: [0; 32], names, count: 1, until_unix_ms: 10, groups, is_manual: false };
        let known = |stage, key: &str| Registration { stage, claim: Some(key.to_owned()), ..Registration::default() };
        assert_eq!(claim.judge(9, "k", 0, "a", None), Ok(Stage::Unused));
        assert_eq!(claim.judge(10, "k", 0, "a", None), Err(ClaimError::Ended));
        assert_eq!(claim.judge(9, "k", 1, "a", None), Err(ClaimError::UsedUp));
        assert_eq!(claim.judge(9, "k", 1, "a", Some(&known(Stage::Unused, "k"))), Ok(Stage::Unused));
        assert_eq!(claim.judge(9, "k", 1, "a", Some(&known(Stage::Pending, "k"))), Ok(Stage::Pending));
        assert_eq!(claim.judge(9, "k", 1, "a", Some(&known(Stage::Active, "k"))), Err(ClaimError::Taken));
        assert_eq!(claim.judge(9, "k", 0, "a", Some(&known(Stage::Unused, "other"))), Err(ClaimError::Taken));
        for name in ["", "a/b", "+", "$SYS", "provision", "a\n", "a\u{202e}"] {
            assert!(matches!(claim.judge(9, "k", 0, name, None), Err(ClaimError::Name(_))), "{name:?}");
        }
    }
}
