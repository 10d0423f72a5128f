//! Serves twins at the paths of the AWS device shadow service. Authentication is the same as for all other routes.

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use primer::frontend::command::Command;
use primer_registry::{
    commands::{DeleteTwin, GetTwin, ListTwins, UpdateTwin},
    status::TwinAnswer,
};
use serde::Deserialize;

use super::{
    devices::call,
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState},
    error::ApiError,
    guard::AuditDetail,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(list_named_shadows)]);
    all.add(Role::Operator, [routes!(get_shadow), routes!(update_shadow), routes!(delete_shadow)]);
}

/// Status, headers and document of the shadow service, or a refusal before the service.
type ShadowAnswer = Result<Response, ApiError>;

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ShadowName {
    /// Shadow name. Omit it to use the classic shadow.
    name: Option<String>,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase")]
struct ShadowPaging {
    /// Value of `nextToken` from the previous page.
    next_token: Option<String>,
    /// Page size (1 to 100).
    page_size: Option<u32>,
}

async fn answer(app: &App, name: Option<String>, request: impl Command<Answer = TwinAnswer>) -> ShadowAnswer {
    let audit = name.map(|name| Extension(AuditDetail::Detail(name)));
    let TwinAnswer { status, error_type, body } = call(app, request).await?.0;
    let status = StatusCode::from_u16(status).map_err(ApiError::internal)?;
    Ok((status, audit, error_type.map(|name| [("x-amzn-errortype", name)]), Json(body)).into_response())
}

/// Returns a device shadow. Compatible with AWS IoT `GetThingShadow`.
#[utoipa::path(
    get, path = "/things/{thing}/shadow", params(ShadowName),
    responses(
        (status = 200, body = BTreeMap<String, Value>),
        (status = 400, body = BTreeMap<String, Value>),
        (status = 404, body = BTreeMap<String, Value>),
        (status = 500, body = BTreeMap<String, Value>)
    )
)]
async fn get_shadow(app: AppState, Path(thing): Path<String>, query: Query<ShadowName>) -> ShadowAnswer {
    answer(&app, query.name.clone(), GetTwin { id: thing, name: query.0.name }).await
}

/// Merges a document into a device shadow. Compatible with AWS IoT `UpdateThingShadow`.
#[utoipa::path(
    post, path = "/things/{thing}/shadow", params(ShadowName),
    request_body(content = BTreeMap<String, Value>, example = json!({"state": {"desired": {"on": true}}})),
    responses(
        (status = 200, body = BTreeMap<String, Value>),
        (status = 400, body = BTreeMap<String, Value>),
        (status = 409, body = BTreeMap<String, Value>),
        (status = 413, body = BTreeMap<String, Value>),
        (status = 415, body = BTreeMap<String, Value>),
        (status = 500, body = BTreeMap<String, Value>)
    )
)]
async fn update_shadow(
    app: AppState,
    Path(thing): Path<String>,
    query: Query<ShadowName>,
    document: String,
) -> ShadowAnswer {
    let request = UpdateTwin { id: thing, name: query.name.clone(), document: Some(document.into()) };
    answer(&app, query.0.name, request).await
}

/// Deletes a device shadow. Compatible with AWS IoT `DeleteThingShadow`.
#[utoipa::path(
    delete, path = "/things/{thing}/shadow", params(ShadowName),
    responses(
        (status = 200, body = BTreeMap<String, Value>),
        (status = 400, body = BTreeMap<String, Value>),
        (status = 404, body = BTreeMap<String, Value>),
        (status = 500, body = BTreeMap<String, Value>)
    )
)]
async fn delete_shadow(app: AppState, Path(thing): Path<String>, query: Query<ShadowName>) -> ShadowAnswer {
    answer(&app, query.name.clone(), DeleteTwin { id: thing, name: query.0.name }).await
}

/// Lists a thing's named shadows. Compatible with AWS IoT `ListNamedShadowsForThing`.
#[utoipa::path(
    get, path = "/api/things/shadow/ListNamedShadowsForThing/{thing}", params(ShadowPaging),
    responses((status = 200, body = BTreeMap<String, Value>), (status = 400, body = BTreeMap<String, Value>))
)]
async fn list_named_shadows(app: AppState, Path(thing): Path<String>, query: Query<ShadowPaging>) -> ShadowAnswer {
    answer(&app, None, ListTwins { id: thing, max: query.page_size, after: query.0.next_token }).await
}
