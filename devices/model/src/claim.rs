//! Claims let new devices register themselves, using the ThingsBoard provisioning protocol.
//!
//! The device connects as the user [`USER`] and publishes a [`ClaimRequest`] to `/provision/request`. The response is
//! sent to `/provision/response`.

use primer_access::device_secret::looks_like_secret;
use primer_diagnostic::{Diagnostic, Hint, with_inline_hint};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::registration::{self, ProvisioningStage, Registration, SecretHash};

/// Username for devices that don't have credentials yet.
pub const USER: &str = "provision";

/// Permission to register devices. Stored as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Claim {
    /// SHA-256 hash of the secret embedded in the firmware.
    pub secret: [u8; 32],
    /// Pattern for allowed device names, in which `*` matches any sequence of characters.
    pub names: String,
    /// Maximum number of devices.
    pub count: u64,
    /// Expiry time, in Unix milliseconds.
    pub until_unix_ms: u64,
    /// Groups that new devices are added to.
    pub groups: Vec<String>,
    /// True if an operator must approve each device.
    pub is_manual: bool,
}

/// A device's provisioning request. Unknown fields are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClaimRequest {
    /// The requested name. If omitted, the broker chooses one.
    pub device_name: Option<String>,
    /// The key that identifies the claim.
    pub provision_device_key: String,
    /// The claim's secret, in plaintext.
    pub provision_device_secret: String,
    /// Type of the credentials that the device supplies itself, if any.
    pub credentials_type: Option<String>,
    /// A token that the device supplies itself, if any.
    pub token: Option<String>,
    /// Certificate signing request in PEM, if the device wants a certificate instead of a token.
    pub csr: Option<String>,
}

/// Why a device was not issued credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// The payload is not a valid request.
    #[error("request must be a JSON object with `provisionDeviceKey`, `provisionDeviceSecret` and `deviceName`")]
    Malformed,
    /// No claim has this key and secret.
    #[error("invalid claim key or secret")]
    NotFound,
    /// The claim has expired.
    #[error("claim has expired")]
    Ended,
    /// The claim has reached its device limit.
    #[error("claim has reached its device limit")]
    UsedUp,
    /// The name is invalid, or does not match the pattern.
    #[error("device name must match {0:?}, and must not contain /, + or # or start with $")]
    Name(String),
    /// The name is already used by another device or a user.
    #[error("device name is already in use")]
    Taken,
    /// An operator has not approved the device yet.
    #[error("device is pending approval")]
    Pending,
    /// The device supplied its own credentials.
    #[error("device-supplied credentials are not supported")]
    OwnCredentials,
    /// The broker failed to process the request.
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
    /// Fails if the payload is not a valid request or contains device-supplied credentials.
    pub fn parse(payload: &[u8]) -> Result<Self, ClaimError> {
        let request: Self = serde_json::from_slice(payload).map_err(|_| ClaimError::Malformed)?;
        let is_own = request.token.as_ref().is_some_and(|token| !token.is_empty())
            || request.credentials_type.as_deref().is_some_and(|kind| !["", "ACCESS_TOKEN"].contains(&kind));
        if is_own && request.csr.is_none() { Err(ClaimError::OwnCredentials) } else { Ok(request) }
    }
}

impl Claim {
    /// Returns true if `secret` matches the claim's secret.
    #[must_use]
    pub fn has_secret(&self, secret: &str) -> bool {
        SecretHash(self.secret).matches(&SecretHash::of(secret.as_bytes()))
    }

    /// Checks a device's request for `name` and returns its registration stage. `used` is the number of devices
    /// registered with this claim, and `known` is the name's existing registration.
    ///
    /// # Errors
    /// Fails if the claim does not allow the device to register.
    pub fn judge(
        &self,
        unix_ms: u64,
        key: &str,
        used: u64,
        name: &str,
        known: Option<&Registration>,
    ) -> Result<ProvisioningStage, ClaimError> {
        if unix_ms >= self.until_unix_ms {
            return Err(ClaimError::Ended);
        }
        // Every character must be visible to the operator who approves the name.
        let is_plain = |char: char| char.is_alphanumeric() || (' '..='~').contains(&char) && !"/+#".contains(char);
        let is_level = registration::is_id(name) && name.chars().all(is_plain) && !name.starts_with('$');
        if !is_level || name == USER || looks_like_secret(name) || !matches(&self.names, name) {
            return Err(ClaimError::Name(self.names.clone()));
        }
        match known {
            Some(known) if known.stage == ProvisioningStage::Active || known.claim.as_deref() != Some(key) => {
                Err(ClaimError::Taken)
            }
            Some(known) => Ok(known.stage), // the last answer may have been lost
            None if used >= self.count => Err(ClaimError::UsedUp),
            None => Ok(if self.is_manual { ProvisioningStage::Pending } else { ProvisioningStage::Unused }),
        }
    }
}

/// Returns true if `name` matches `pattern`, in which `*` matches any sequence of characters.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name.strip_prefix(first).and_then(|name| name.strip_suffix(last));
    inner.and_then(|inner| middle.split('*').try_fold(inner, |left, part| Some(left.split_once(part)?.1))).is_some()
}

/// Builds the response payload: the device's name and its token or certificate, or the error.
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
    fn wildcard_matches_any_substring() {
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
    fn existing_name_is_rejected_unless_secret_is_unused() {
        let names = "*".to_owned();
        let groups = Vec::new();
        let claim = Claim { secret: [0; 32], names, count: 1, until_unix_ms: 10, groups, is_manual: false };
        let known = |stage, key: &str| Registration { stage, claim: Some(key.to_owned()), ..Registration::default() };
        assert_eq!(claim.judge(9, "k", 0, "a", None), Ok(ProvisioningStage::Unused));
        assert_eq!(claim.judge(10, "k", 0, "a", None), Err(ClaimError::Ended));
        assert_eq!(claim.judge(9, "k", 1, "a", None), Err(ClaimError::UsedUp));
        assert_eq!(
            claim.judge(9, "k", 1, "a", Some(&known(ProvisioningStage::Unused, "k"))),
            Ok(ProvisioningStage::Unused)
        );
        assert_eq!(
            claim.judge(9, "k", 1, "a", Some(&known(ProvisioningStage::Pending, "k"))),
            Ok(ProvisioningStage::Pending)
        );
        assert_eq!(claim.judge(9, "k", 1, "a", Some(&known(ProvisioningStage::Active, "k"))), Err(ClaimError::Taken));
        assert_eq!(
            claim.judge(9, "k", 0, "a", Some(&known(ProvisioningStage::Unused, "other"))),
            Err(ClaimError::Taken)
        );
        for name in ["", "a/b", "+", "$SYS", "provision", "a\n", "a\u{202e}"] {
            assert!(matches!(claim.judge(9, "k", 0, name, None), Err(ClaimError::Name(_))), "{name:?}");
        }
    }
}
