//! Request errors, with EMQX-compatible codes.

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use primer::frontend::command::{CommandError, ErrorCode};
use primer_broker::admin::console::PullError;
use primer_diagnostic::Diagnostic;
use serde::Serialize;
use tokio::task::JoinError;

pub(crate) type ApiResult<T> = Result<Json<T>, ApiError>;

/// Result of a change without data.
pub(crate) type EmptyResult = Result<StatusCode, ApiError>;

/// Error response.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub(crate) struct ApiError {
    #[serde(skip)]
    pub(crate) status: StatusCode,
    /// Machine-readable error code.
    code: &'static str,
    /// What failed, and why.
    pub(crate) message: String,
    /// What the user can do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hint: Option<String>,
    /// MQTT reason code, if a publish was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason_code: Option<u8>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, code: &'static str, error: impl Into<Diagnostic>) -> Self {
        let Diagnostic { message, hint } = error.into();
        Self { status, code, message, hint, reason_code: None }
    }

    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    pub(crate) fn bad(error: impl Into<Diagnostic>) -> Self {
        CommandError::invalid(error).into()
    }

    pub(crate) fn missing(error: impl Into<Diagnostic>) -> Self {
        CommandError::not_found(error).into()
    }

    pub(crate) fn unavailable(error: impl Into<Diagnostic>) -> Self {
        CommandError::unavailable(error).into()
    }

    pub(crate) fn too_large() -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "PAYLOAD_TOO_LARGE", "request body is too large")
    }

    pub(crate) fn unknown_node(name: &str) -> Self {
        Self::missing(format!("node {name:?} not found")).with_hint("list the nodes with `primer cluster status`")
    }

    pub(crate) fn busy(error: impl Into<Diagnostic>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "TOO_MANY_REQUESTS", error)
    }

    pub(crate) fn internal(error: impl std::error::Error) -> Self {
        tracing::error!(%error, "HTTP request failed");
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "INTERNAL_ERROR", "internal server error")
            .with_hint("see the broker's log for details")
    }

    /// Converts the error of a command about one client, for which EMQX has its own "not found" code.
    pub(crate) fn from_client_error(error: CommandError) -> Self {
        match error.code {
            ErrorCode::NotFound => Self::new(StatusCode::NOT_FOUND, "CLIENTID_NOT_FOUND", error),
            _ => error.into(),
        }
    }

    /// Converts the error of a queue or a log, as that of the command which would have had it.
    pub(crate) fn from_node_error(error: impl Into<CommandError>) -> Self {
        Self::from(error.into())
    }
}

impl From<CommandError> for ApiError {
    fn from(error: CommandError) -> Self {
        let status = match error.code {
            ErrorCode::BadRequest | ErrorCode::AlreadyExists => StatusCode::BAD_REQUEST,
            ErrorCode::NotFound => StatusCode::NOT_FOUND,
            ErrorCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self { reason_code: error.reason_code, ..Self::new(status, error.code.name(), error) }
    }
}

impl From<PullError> for ApiError {
    fn from(error: PullError) -> Self {
        match error {
            PullError::NoLease => Self::missing(error),
            PullError::TooMany => Self::busy(error),
            _ => Self::unavailable(error),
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
