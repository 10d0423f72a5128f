//! Shadow service errors, using the codes and messages from AWS's "Device Shadow error messages".

use serde_json::json;

use super::json::reply;
use crate::limits::SHADOW_LEVELS_MAX;

/// Why a shadow request was rejected. The shadow is unchanged. `Display` produces the `message` sent to the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ShadowRejection {
    /// The payload is not a JSON object.
    #[error("Invalid JSON")]
    Json,
    /// An update has no `state`.
    #[error("Missing required node: state")]
    StateMissing,
    /// `state` is neither an object nor null.
    #[error("State node must be an object")]
    State,
    /// `desired` is neither an object nor null.
    #[error("Desired node must be an object")]
    Desired,
    /// `reported` is neither an object nor null.
    #[error("Reported node must be an object")]
    Reported,
    /// `version` is not an unsigned integer.
    #[error("Invalid version")]
    Version,
    /// `clientToken` is not a string of at most 64 bytes.
    #[error("Invalid clientToken")]
    ClientToken,
    /// The state is nested too deeply.
    #[error("JSON contains too many levels of nesting; maximum is {SHADOW_LEVELS_MAX}")]
    Nesting,
    /// `state` has a key other than `desired` and `reported`, or an array contains null.
    #[error("State contains an invalid node")]
    Node,
    /// The thing name violates AWS's rules. AWS doesn't document a message for this case.
    #[error("Invalid thing name")]
    ThingName,
    /// The shadow name violates AWS's rules. AWS doesn't document a message for this case.
    #[error("Invalid shadow name")]
    ShadowName,
    /// `pageSize` is not between 1 and 100. AWS doesn't document a message for this case.
    #[error("Invalid pageSize")]
    PageSize,
    /// The client has not authenticated. Raised by the caller.
    #[error("Unauthorized")]
    Unauthorized,
    /// The client is not permitted to access the shadow. Raised by the caller.
    #[error("Forbidden")]
    Forbidden,
    /// The shadow does not exist. Contains the shadow name, or the thing name for a classic shadow.
    #[error("No shadow exists with name: '{0}'")]
    NotFound(String),
    /// `version` doesn't match the shadow's version. The client may fetch the shadow and retry.
    #[error("Version conflict")]
    Conflict,
    /// The request or the resulting state is too large.
    #[error("The payload exceeds the maximum size allowed")]
    TooLarge,
    /// The payload is not UTF-8. "documented" is AWS's spelling.
    #[error("Unsupported documented encoding; supported encoding is UTF-8")]
    Encoding,
    /// The service is overloaded, and the client may retry. Raised by the caller.
    #[error("Too Many Requests")]
    Throttled,
    /// The store has failed, and the client may retry. Raised by the caller.
    #[error("Internal service failure")]
    Internal,
}

impl ShadowRejection {
    /// Returns the HTTP status, also used as `code` in the error document.
    pub const fn status(&self) -> u16 {
        match self {
            Self::Unauthorized => 401,
            Self::Forbidden => 403,
            Self::NotFound(_) => 404,
            Self::Conflict => 409,
            Self::TooLarge => 413,
            Self::Encoding => 415,
            Self::Throttled => 429,
            Self::Internal => 500,
            _ => 400,
        }
    }

    /// Returns the value of the `x-amzn-ErrorType` HTTP header, which AWS's SDKs use to pick the exception type.
    pub const fn error_type(&self) -> &'static str {
        match self.status() {
            401 => "UnauthorizedException",
            403 => "ForbiddenException",
            404 => "ResourceNotFoundException",
            409 => "ConflictException",
            413 => "RequestEntityTooLargeException",
            415 => "UnsupportedDocumentEncodingException",
            429 => "ThrottlingException",
            500 => "InternalFailureException",
            _ => "InvalidRequestException",
        }
    }

    /// Returns the error document as JSON.
    pub fn body(&self, client_token: Option<&str>, now_unix_ms: u64) -> Vec<u8> {
        reply(json!({ "code": self.status(), "message": self.to_string() }), client_token, now_unix_ms)
    }
}
