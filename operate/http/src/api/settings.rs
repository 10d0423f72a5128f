//! Configuration, log level, users and keys.

use axum::{Extension, Json, extract::Path, response::IntoResponse};
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::routes;

use super::routes::Routes;
use crate::{
    app::AppState,
    auth::{
        commands::{CreateKey, CreatedKey, DeleteKey, ListKeys},
        keys::KeyRow,
    },
    error::{Answer, ApiError, Done},
    guard::Audit,
    logging::{GetLevel, LogLevel},
    options::{Role, Setting},
    reload::{Reload, Reloaded},
};

pub(super) fn add(all: &mut Routes<'_>) {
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

/// Lists the keys of the configuration with their origins, without secrets.
#[utoipa::path(get, path = "/api/v5/config", responses((status = 200, body = Vec<Setting>)))]
async fn list_settings(app: AppState) -> Json<Vec<Setting>> {
    Json(app.policy.read().settings.clone())
}

/// Makes this node read its configuration again, like SIGHUP.
#[utoipa::path(post, path = "/api/v5/reload", responses((status = 200, body = Reloaded)))]
async fn reload(app: AppState) -> Answer<Reloaded> {
    app.call(Reload {}).await
}

/// Returns the log level.
#[utoipa::path(get, path = "/api/v5/log", responses((status = 200, body = LogLevel)))]
async fn get_log_level(app: AppState) -> Answer<LogLevel> {
    app.call(GetLevel {}).await
}

/// Sets the log level for a while.
#[utoipa::path(put, path = "/api/v5/log", request_body = LogLevel, responses((status = 200, body = LogLevel)))]
async fn set_log_level(app: AppState, Json(new): Json<LogLevel>) -> impl IntoResponse {
    (Extension(Audit::Detail(new.level.clone())), app.call(new).await)
}

#[derive(Serialize, ToSchema)]
struct User {
    username: String,
    role: Role,
}

/// Lists the users with a role.
#[utoipa::path(get, path = "/api/v5/users", responses((status = 200, body = Vec<User>)))]
async fn list_users(app: AppState) -> Json<Vec<User>> {
    Json(app.policy.read().users.clone().into_iter().map(|(username, role)| User { username, role }).collect())
}

/// Lists the API keys.
#[utoipa::path(get, path = "/api/v5/keys", responses((status = 200, body = Vec<KeyRow>)))]
async fn list_keys(app: AppState) -> Answer<Vec<KeyRow>> {
    let Json(list) = app.call(ListKeys {}).await?;
    Ok(Json(list.keys))
}

/// Creates an API key for all nodes.
#[utoipa::path(post, path = "/api/v5/keys", request_body = CreateKey, responses((status = 200, body = CreatedKey)))]
async fn create_key(app: AppState, Json(request): Json<CreateKey>) -> Result<impl IntoResponse, ApiError> {
    Ok((Extension(Audit::Detail(request.name.clone())), app.call(request).await?))
}

/// Deletes an API key.
#[utoipa::path(delete, path = "/api/v5/keys/{name}", responses((status = 204)))]
async fn delete_key(app: AppState, Path(name): Path<String>) -> Done {
    app.run(DeleteKey { name }).await
}
