//! Forwards requests about a client to the node that holds its session.

use std::sync::Arc;

use axum::http::StatusCode;
use primer::internal::cluster::Call;
use primer_broker::admin::console::SessionError;
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};

use crate::{app::App, error::ApiError};

/// A request about a single client.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ForClient<R> {
    pub(super) client: String,
    pub(super) request: R,
}

pub(super) type Outcome<T> = Result<T, Refusal>;

/// An error returned by the node that holds the session.
#[derive(Serialize, Deserialize)]
pub(super) struct Refusal {
    status: u16,
    message: String,
    hint: Option<String>,
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        Self { status: error.status.as_u16(), message: error.message, hint: error.hint }
    }
}

impl From<Refusal> for ApiError {
    fn from(Refusal { status, message, hint }: Refusal) -> Self {
        let error = Diagnostic { message, hint };
        match StatusCode::from_u16(status) {
            Ok(StatusCode::NOT_FOUND) => SessionError::Unknown.into(),
            Ok(status) if status.is_client_error() => Self::bad(error),
            _ => Self::unavailable(error),
        }
    }
}

/// A request that is sent to all other nodes but executed only by the one that holds the session.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Forwarded<R>(ForClient<R>);

impl<R> Call for Forwarded<R>
where
    R: Clone + Send + Sync + Serialize + for<'de> Deserialize<'de> + 'static,
    ForClient<R>: Call<State = App>,
{
    const CHANNEL: &'static str = <ForClient<R>>::CHANNEL;
    type State = App;

    /// `None` if the node does not hold the session.
    type Reply = Option<<ForClient<R> as Call>::Reply>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        if !has_session(app, &self.0.client) {
            return Some(None);
        }
        self.0.answer(app).await.map(Some)
    }
}

/// Executes a request on the node that holds the session. Falls back to the local copy if that node does not respond.
pub(super) async fn call_session_owner<R, T>(app: &Arc<App>, client: String, request: R) -> Result<T, ApiError>
where
    ForClient<R>: Call<State = App, Reply = Outcome<T>>,
    Forwarded<R>: Call<Reply = Option<Outcome<T>>>,
{
    let call = ForClient { client, request };
    if !has_session(app, &call.client) {
        let replies = app.console.node().backend().call_others(&Forwarded(call.clone()), |_| true).await;
        if let Some(outcome) = replies.by_node.into_iter().find_map(|(_, reply)| reply) {
            return outcome.map_err(ApiError::from);
        }
        if app.console.session(&call.client).is_none() {
            let mut unknown = ApiError::from(SessionError::Unknown);
            if !replies.missing.is_empty() {
                unknown.message = format!("{} (no response from {})", unknown.message, replies.missing.join(", "));
            }
            return Err(unknown);
        }
    }
    let outcome = call.answer(app).await.ok_or_else(|| ApiError::unavailable("node is temporarily unavailable"))?;
    outcome.map_err(ApiError::from)
}

fn has_session(app: &App, client: &str) -> bool {
    app.console.session(client).is_some_and(|session| session.leader.is_none())
}
