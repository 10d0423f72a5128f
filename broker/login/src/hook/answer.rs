//! Interprets a service's response status and body, following EMQX 5 or mosquitto-go-auth.

use hyper::StatusCode;
use primer_access::{Grant, GrantError, Issuer};
use primer_diagnostic::Diagnostic;
use serde_json::{Map, Value};

use crate::options::HookStyle;

/// Upper bound on `expire_at`, in the year 5138. A larger value must be in milliseconds, and would never expire.
const EXPIRY_UNIX_S_MAX: u64 = 100_000_000_000;

/// The service's verdict on a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HookAnswer {
    Allow(Grant),
    Deny,
    Ignore,
    /// The service allows the login, but with permissions that the broker cannot parse.
    Invalid(&'static str),
    /// The response says nothing about the login: an error, an overload, or a page from a proxy or captive portal.
    Unusable(Diagnostic),
}

impl HookAnswer {
    pub(super) fn read(style: HookStyle, status: StatusCode, body: &[u8]) -> Self {
        let object = serde_json::from_slice::<Map<String, Value>>(body).unwrap_or_default();
        let result = object.get("result").and_then(Value::as_str);
        let is_ok = object.get("ok").and_then(Value::as_bool);
        let allow_if = |is_allowed| if is_allowed { Self::Allow(Grant::new(Issuer::Hook)) } else { Self::Deny };
        let lacks =
            |field| Self::Unusable(format!("response must be a JSON object with a valid `{field}` field").into());
        let is_refusal = status.is_client_error() && !matches!(status.as_u16(), 407 | 408 | 429);
        match (style, status.as_u16()) {
            (HookStyle::Emqx, _) if is_refusal => Self::Ignore,
            _ if is_refusal => Self::Deny,
            _ if !status.is_success() => Self::Unusable(format!("server returned HTTP {status}").into()),
            (HookStyle::Emqx, 204) => allow_if(true),
            (HookStyle::Emqx, _) => match result {
                Some("allow") if status == StatusCode::OK => grant(&object).map_or_else(Self::Invalid, Self::Allow),
                Some("deny") => Self::Deny,
                Some("allow" | "ignore") => Self::Ignore,
                _ => lacks("result"),
            },
            // If a service that uses a different style is configured by mistake, it must not admit everyone.
            (HookStyle::GoAuthStatus, _) => {
                allow_if(is_ok != Some(false) && !matches!(result, Some("deny" | "ignore")))
            }
            (HookStyle::GoAuthJson, _) => is_ok.map_or_else(|| lacks("ok"), allow_if),
            (HookStyle::GoAuthText, _) => allow_if(body == b"ok"),
        }
    }
}

fn grant(answer: &Map<String, Value>) -> Result<Grant, &'static str> {
    let mut grant = Grant::from_claims(Issuer::Hook, answer).map_err(|error| match error {
        GrantError::Field(why) => why,
        _ => "permissions returned by the authentication hook exceed the size limit",
    })?;
    if let Some(value) = answer.get("expire_at").filter(|value| !value.is_null()) {
        let end_s = value.as_u64().filter(|end_s| *end_s <= EXPIRY_UNIX_S_MAX);
        grant.expires_unix_s = Some(end_s.ok_or("`expire_at` must be a Unix timestamp in seconds")?);
    }
    Ok(grant)
}

#[cfg(test)]
mod tests {
    use super::{HookStyle::*, *};

    #[test]
    fn only_unambiguous_responses_allow_or_deny() {
        for (style, status, body, wanted) in [
            (Emqx, 200, r#"{"result":"allow","expire_at":1900000000}"#, "Allow"),
            (Emqx, 204, "", "Allow"),
            (Emqx, 200, r#"{"result":"deny"}"#, "Deny"),
            (Emqx, 200, r#"{"result":"ignore"}"#, "Ignore"),
            (Emqx, 403, r#"{"result":"allow"}"#, "Ignore"),
            (Emqx, 202, r#"{"result":"allow"}"#, "Ignore"),
            (Emqx, 200, r#"{"result":"allow","acl":7}"#, "Invalid"),
            (Emqx, 200, r#"{"result":"allow","expire_at":1900000000000}"#, "Invalid"),
            (Emqx, 200, "<html>Sign in to the network</html>", "Unusable"),
            (Emqx, 200, "", "Unusable"),
            (Emqx, 302, "", "Unusable"),
            (Emqx, 429, "", "Unusable"),
            (Emqx, 500, r#"{"result":"allow"}"#, "Unusable"),
            (GoAuthStatus, 200, "", "Allow"),
            (GoAuthStatus, 200, r#"{"ok":false}"#, "Deny"),
            (GoAuthStatus, 200, r#"{"result":"deny"}"#, "Deny"),
            (GoAuthStatus, 401, "", "Deny"),
            (GoAuthStatus, 502, "", "Unusable"),
            (GoAuthJson, 200, r#"{"ok":true,"error":""}"#, "Allow"),
            (GoAuthJson, 200, r#"{"ok":false,"error":"no"}"#, "Deny"),
            (GoAuthJson, 200, "", "Unusable"),
            (GoAuthText, 200, "ok", "Allow"),
            (GoAuthText, 200, "not ok", "Deny"),
        ] {
            let answer = HookAnswer::read(style, StatusCode::from_u16(status).unwrap(), body.as_bytes());
            assert!(format!("{answer:?}").starts_with(wanted), "{style:?} {status} {body}: {answer:?}");
        }
    }
}
