//! Errors of requests, with the codes of EMQX.

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use primer::internal::frontend::{CommandError, ErrorCode};
use primer_broker::admin::console::{PullError, SessionError};
use serde::Serialize;
use tokio::task::JoinError;

pub(crate) type Answer<T> = Result<Json<T>, ApiError>;

/// Result of a change without data.
pub(crate) type Done = Result<StatusCode, ApiError>;

/// Refusal or failure of a request.
#[derive(Debug, Serialize, utoipa::ToSchema)]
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
        CommandError::from(message.into()).into()
    }

    pub(crate) fn exists(message: impl Into<String>) -> Self {
        CommandError::exists(message).into()
    }

    pub(crate) fn missing(message: impl Into<String>) -> Self {
        CommandError::not_found(message).into()
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        CommandError::unavailable(message).into()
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

    /// Converts the error of a queue or a log, as that of the command which would have had it.
    pub(crate) fn of_node(error: impl Into<CommandError>) -> Self {
        Self::from(error.into())
    }
}

impl From<CommandError> for ApiError {
    fn from(CommandError { code, message }: CommandError) -> Self {
        let status = match code {
            ErrorCode::BadRequest | ErrorCode::AlreadyExists => StatusCode::BAD_REQUEST,
            ErrorCode::NotFound => StatusCode::NOT_FOUND,
            ErrorCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, code.name(), message)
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
        if error.is_cancelled() { CommandError::stopping().into() } else { Self::internal(error) }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}
