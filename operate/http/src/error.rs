//! Errors of requests, with the codes of EMQX.

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use primer_broker::console::{PullError, SessionError};
use serde::Serialize;
use tokio::task::JoinError;
use utoipa::ToSchema;

pub(crate) type Answer<T> = Result<Json<T>, ApiError>;

/// Result of a change without data.
pub(crate) type Done = Result<StatusCode, ApiError>;

/// Refusal or failure of a request.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ApiError {
    #[serde(skip)]
    pub(crate) status: StatusCode,
    /// Stable name.
    code: &'static str,
    /// Sentence for people.
    pub(crate) message: String,
    /// MQTT reason code of a refused publish.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason_code: Option<u8>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into(), reason_code: None }
    }

    pub(crate) fn bad(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "BAD_REQUEST", message)
    }

    pub(crate) fn exists(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "ALREADY_EXISTS", message)
    }

    pub(crate) fn missing(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "NOT_FOUND", message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "SERVICE_UNAVAILABLE", message)
    }

    pub(crate) fn too_large() -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "PAYLOAD_TOO_LARGE", "the body is too large: send less at a time")
    }

    pub(crate) fn busy(message: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "TOO_MANY_REQUESTS", message)
    }

    pub(crate) fn internal(error: impl std::error::Error) -> Self {
        tracing::error!(%error, "an HTTP request has failed");
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "INTERNAL_ERROR", "the request has failed: see the log")
    }

    /// Classifies the error of a queue or a log, as that of the command which would have had it.
    pub(crate) fn of_node(error: impl std::error::Error) -> Self {
        Self::of_command(error.to_string())
    }

    /// Classifies the error of a command, which is a sentence, by its first words.
    pub(crate) fn of_command(sentence: String) -> Self {
        let begins = |words: &[&str]| words.iter().any(|words| sentence.starts_with(words));
        if begins(&[
            "there is no queue",
            "there is no rule",
            "there is no script",
            "there is no log",
            "there is no group",
            "there is no bridge",
            "there is no device",
            "there is no claim",
            "there is no twin",
        ]) {
            Self::missing(sentence)
        } else if begins(&[
            "it was done, and the disk",
            "the log is out of reach",
            "the queue is out of reach",
            "the broker is stopping",
            "the change is in effect",
        ]) {
            Self::unavailable(sentence)
        } else {
            Self::bad(sentence)
        }
    }
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Unknown => Self::new(StatusCode::NOT_FOUND, "CLIENTID_NOT_FOUND", error.to_string()),
            _ => Self::bad(error.to_string()),
        }
    }
}

impl From<PullError> for ApiError {
    fn from(error: PullError) -> Self {
        match error {
            PullError::NoLease => Self::missing(error.to_string()),
            PullError::TooMany => Self::busy(error.to_string()),
            _ => Self::unavailable(error.to_string()),
        }
    }
}

impl From<JoinError> for ApiError {
    fn from(error: JoinError) -> Self {
        if error.is_cancelled() { Self::unavailable("the broker is stopping") } else { Self::internal(error) }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}
