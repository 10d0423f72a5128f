//! Requests about one client, which the node with the client's session carries out.

use std::sync::Arc;

use primer::cluster::Call;
use primer_broker::console::SessionError;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{app::App, error::ApiError};

/// Request about one client.
pub(super) trait ClientRequest: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// Name of the channel between the nodes.
    const CHANNEL: &'static str;

    type Reply: Serialize + DeserializeOwned + Send + 'static;

    fn carry_out(self, app: &App, client: String) -> impl Future<Output = Result<Self::Reply, ApiError>> + Send;
}

#[derive(Clone, Serialize, Deserialize)]
struct Forwarded<R> {
    client: String,
    request: R,
}

impl<R: ClientRequest> Call for Forwarded<R> {
    const CHANNEL: &'static str = R::CHANNEL;

    /// `None` from a node that does not have the session.
    type Reply = Option<Result<R::Reply, Refusal>>;
}

/// Error of the node with the session.
#[derive(Serialize, Deserialize)]
struct Refusal {
    is_unavailable: bool,
    message: String,
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        Self { is_unavailable: error.status.is_server_error(), message: error.message }
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        if refusal.is_unavailable { Self::unavailable(refusal.message) } else { Self::bad(refusal.message) }
    }
}

/// Carries out the requests of other nodes. These have checked the role of their caller.
pub(super) fn serve<R: ClientRequest>(app: &Arc<App>) {
    let weak = Arc::downgrade(app);
    app.console.node().backend().channels().serve_call(move |Forwarded { client, request }: Forwarded<R>| {
        let app = weak.upgrade();
        async move {
            let app = app?;
            if !has_session(&app, &client) {
                return Some(None);
            }
            Some(Some(request.carry_out(&app, client).await.map_err(Refusal::from)))
        }
    });
}

/// Carries out a request at the node that has the session. If that node is silent, the local copy has to do.
pub(super) async fn at_its_node<R: ClientRequest>(app: &App, client: String, request: R) -> Result<R::Reply, ApiError> {
    if !has_session(app, &client) {
        let replies = app.console.call_others(&Forwarded { client: client.clone(), request: request.clone() }).await;
        if let Some(outcome) = replies.by_node.into_iter().find_map(|(_, reply)| reply) {
            return outcome.map_err(ApiError::from);
        }
        if app.console.session(&client).is_none() {
            let mut unknown = ApiError::from(SessionError::Unknown);
            if !replies.missing.is_empty() {
                unknown.message = format!("{}; no answer from {}", unknown.message, replies.missing.join(", "));
            }
            return Err(unknown);
        }
    }
    request.carry_out(app, client).await
}

fn has_session(app: &App, client: &str) -> bool {
    app.console.session(client).is_some_and(|session| session.leader.is_none())
}
