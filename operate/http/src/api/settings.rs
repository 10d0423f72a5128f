//! Endpoints for configuration, log level, users and API keys.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{Path, Query},
    response::{IntoResponse, Response},
};
use primer::frontend::{cluster::Call, command};
use primer_broker::commands::{
    config::{Reload, Reloaded},
    logging::{GetLevel, LogLevel, LogLevels, SetLevel},
};
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState},
    auth::{
        commands::{CreateKey, CreatedKey, DeleteKey, ListKeys},
        keys::KeyRow,
    },
    error::{ApiError, ApiResult, EmptyResult},
    guard::AuditDetail,
    limits::BODY_BYTES_MAX,
    options::{Role, Setting},
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(
        Role::Administrator,
        [
            routes!(list_settings),
            routes!(reload),
            routes!(set_log_level),
            routes!(list_users),
            routes!(list_keys),
            routes!(create_key),
            routes!(delete_key),
        ],
    );
    all.add(Role::Viewer, [routes!(get_log_level)]);
}

/// Node that a request about the configuration is for.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct NodeParam {
    /// Node name. Defaults to the node that receives the request.
    node: Option<String>,
}

impl NodeParam {
    async fn ask<R: Call<State = App>>(self, app: &Arc<App>, request: R) -> Result<R::Reply, ApiError> {
        let scope = ScopeParam { node: Some(self.node.unwrap_or_else(|| app.console.node_name())) };
        let first = scope.ask(app, request).await?.by_node.into_iter().next();
        first.map(|(_, reply)| reply).ok_or_else(|| ApiError::unavailable("node is not responding"))
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ListSettings;

impl Call for ListSettings {
    const CHANNEL: &'static str = "$cluster/http/settings";
    type State = App;
    type Reply = Vec<Setting>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        Some(app.policy.read().settings.clone())
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReloadNode;

impl Call for ReloadNode {
    const CHANNEL: &'static str = "$cluster/http/reload";
    type State = App;
    type Reply = Result<Reloaded, Diagnostic>;

    async fn answer(self, app: &Arc<App>) -> Option<Self::Reply> {
        Some(command::call(app.console.node(), Reload {}, BODY_BYTES_MAX).await.map_err(Diagnostic::from))
    }
}

/// Lists a node's settings and where each one was set. Secrets are omitted.
#[utoipa::path(
    get, path = "/api/v5/config", params(NodeParam), responses((status = 200, body = Vec<Setting>))
)]
async fn list_settings(app: AppState, Query(node): Query<NodeParam>) -> ApiResult<Vec<Setting>> {
    node.ask(&app, ListSettings).await.map(Json)
}

/// Error of a reload that has applied only a part of the configuration.
#[derive(Serialize)]
struct FailedReload {
    #[serde(flatten)]
    error: ApiError,
    #[serde(flatten)]
    outcome: Reloaded,
}

/// Reloads a node's configuration, like SIGHUP.
///
/// If the reload partially fails, the status is 400 and the error also includes the fields of a successful response.
#[utoipa::path(
    post, path = "/api/v5/reload", params(NodeParam), responses((status = 200, body = Reloaded))
)]
async fn reload(app: AppState, Query(node): Query<NodeParam>) -> Result<Response, ApiError> {
    let outcome = node.ask(&app, ReloadNode).await?.map_err(ApiError::bad)?;
    if outcome.failed.is_empty() {
        return Ok(Json(outcome).into_response());
    }
    let error = ApiError::bad(outcome.failed.join("; "));
    Ok((error.status, Json(FailedReload { error, outcome })).into_response())
}

/// Returns the log level of each node.
#[utoipa::path(get, path = "/api/v5/log", params(ScopeParam), responses((status = 200, body = LogLevels)))]
async fn get_log_level(app: AppState, Query(ScopeParam { node }): Query<ScopeParam>) -> ClusterAnswer<LogLevels> {
    app.call(GetLevel { node }).await.map(gathered)
}

/// Temporarily changes the log level.
#[utoipa::path(
    put, path = "/api/v5/log", params(ScopeParam), request_body = LogLevel,
    responses((status = 200, body = LogLevels))
)]
async fn set_log_level(app: AppState, Query(scope): Query<ScopeParam>, Json(new): Json<LogLevel>) -> impl IntoResponse {
    let request = SetLevel { level: new.level.clone(), seconds: new.seconds, node: scope.node };
    (Extension(AuditDetail::Detail(new.level)), app.call(request).await.map(gathered))
}

fn gathered(Json(body): Json<LogLevels>) -> ClusterResponse<LogLevels> {
    ClusterResponse { missing: body.missing.clone(), body }
}

#[derive(Serialize, utoipa::ToSchema)]
struct User {
    username: String,
    role: Role,
}

/// Lists the users that have an HTTP role.
#[utoipa::path(get, path = "/api/v5/users", responses((status = 200, body = Vec<User>)))]
async fn list_users(app: AppState) -> Json<Vec<User>> {
    Json(app.policy.read().users.clone().into_iter().map(|(username, role)| User { username, role }).collect())
}

/// Lists the API keys.
#[utoipa::path(get, path = "/api/v5/keys", responses((status = 200, body = Vec<KeyRow>)))]
async fn list_keys(app: AppState) -> ApiResult<Vec<KeyRow>> {
    let Json(list) = app.call(ListKeys {}).await?;
    Ok(Json(list.keys))
}

/// Creates an API key that is valid on all nodes.
#[utoipa::path(
    post, path = "/api/v5/keys", request_body = CreateKey, responses((status = 200, body = CreatedKey))
)]
async fn create_key(app: AppState, Json(request): Json<CreateKey>) -> Result<impl IntoResponse, ApiError> {
    Ok((Extension(AuditDetail::Detail(request.name.clone())), app.call(request).await?))
}

/// Deletes an API key.
#[utoipa::path(delete, path = "/api/v5/keys/{name}", responses((status = 204)))]
async fn delete_key(app: AppState, Path(name): Path<String>) -> EmptyResult {
    app.run(DeleteKey { name }).await
}
