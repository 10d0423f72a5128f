//! Device and claim endpoints, backed by the `$CONTROL/device/v1` commands.

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use primer::frontend::command::Command;
use primer_registry::{
    commands::AddedDevices,
    status::{ClaimRow, DeviceSecret},
};
use primer_registry::{
    commands::{
        AddDevices, ApproveDevice, ClaimList, CreateClaim, DeleteClaim, GetDevice, ListClaims, ListDevices, Rebirth,
        RemoveDevice, StatDevices, UpdateDevice,
    },
    status::{DeviceCounts, DeviceDetails, DevicePage},
};
use serde_json::{Map, Value};

use super::{
    aggregate::{ClusterAnswer, ClusterResponse, ScopeParam},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::{App, AppState, with_path},
    error::{ApiError, ApiResult, EmptyResult},
    guard::AuditDetail,
    limits::{AUDITED_NAMES_MAX, ROWS_MAX},
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(list_devices), routes!(count_devices), routes!(get_device), routes!(list_claims)]);
    all.add(Role::Operator, [routes!(approve_device), routes!(rebirth_device)]);
    all.add(Role::Administrator, [routes!(add_devices), routes!(update_device), routes!(remove_device)]);
    all.add(Role::Administrator, [routes!(create_claim), routes!(delete_claim)]);
}

/// Carries out a command of the registry.
pub(super) async fn call<C: Command>(app: &App, request: C) -> ApiResult<C::Answer> {
    if app.console.node().backend().commands(C::HANDLER).is_none() {
        return Err(ApiError::missing("device registry is disabled").with_hint("set `devices.registry = true`"));
    }
    app.call(request).await
}

async fn run(app: &App, request: impl Command) -> EmptyResult {
    call(app, request).await.map(|_| StatusCode::NO_CONTENT)
}

/// Lists devices, sorted by ID.
#[utoipa::path(
    get, path = "/api/v5/devices", params(ListDevices), responses((status = 200, body = DevicePage))
)]
async fn list_devices(app: AppState, Query(request): Query<ListDevices>) -> ApiResult<DevicePage> {
    call(&app, ListDevices { max: request.max.map(|max| max.clamp(1, ROWS_MAX)), ..request }).await
}

/// Returns device counts by state.
#[utoipa::path(get, path = "/api/v5/devices_count", responses((status = 200, body = DeviceCounts)))]
async fn count_devices(app: AppState) -> ApiResult<DeviceCounts> {
    call(&app, StatDevices {}).await
}

/// Returns a device with its counters, its products and the names of its twins.
#[utoipa::path(
    get, path = "/api/v5/devices/{id}", params(ScopeParam), responses((status = 200, body = DeviceDetails))
)]
async fn get_device(
    app: AppState,
    Path(id): Path<String>,
    Query(scope): Query<ScopeParam>,
) -> ClusterAnswer<DeviceDetails> {
    let Json(body) = call(&app, GetDevice { id, node: scope.node }).await?;
    Ok(ClusterResponse { missing: body.missing.clone(), body })
}

/// Registers devices atomically. Their secrets are returned only in this response.
#[utoipa::path(
    post, path = "/api/v5/devices", request_body = AddDevices,
    responses((status = 201, body = AddedDevices))
)]
async fn add_devices(app: AppState, Json(new): Json<AddDevices>) -> Result<impl IntoResponse, ApiError> {
    let detail = match new.ids.split_at_checked(AUDITED_NAMES_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => new.ids.join(", "),
    };
    Ok((StatusCode::CREATED, Extension(AuditDetail::Detail(detail)), call(&app, new).await?))
}

/// Updates a registered device. The device is disconnected unless only its tags change.
#[utoipa::path(
    put, path = "/api/v5/devices/{id}", request_body = UpdateDevice,
    responses((status = 200, body = DeviceSecret))
)]
async fn update_device(
    app: AppState,
    Path(id): Path<String>,
    Json(body): Json<Map<String, Value>>,
) -> Result<impl IntoResponse, ApiError> {
    let change: UpdateDevice = with_path(body, "id", id)?;
    let detail = change.secret.map(|is_new| if is_new { "new secret" } else { "secret removed" });
    let changed = call(&app, change).await?;
    Ok((detail.map(|detail| Extension(AuditDetail::Detail(detail.to_owned()))), changed))
}

/// Deletes a device, including its secret, session, presence, twins and Home Assistant entities.
#[utoipa::path(delete, path = "/api/v5/devices/{id}", responses((status = 204)))]
async fn remove_device(app: AppState, Path(id): Path<String>) -> EmptyResult {
    run(&app, RemoveDevice { id }).await
}

/// Approves a pending device. It receives its credentials on its next provisioning request.
#[utoipa::path(post, path = "/api/v5/devices/{id}/approve", responses((status = 204)))]
async fn approve_device(app: AppState, Path(id): Path<String>) -> EmptyResult {
    run(&app, ApproveDevice { id }).await
}

/// Sends a rebirth request to the Sparkplug edge node `GROUP/NODE`.
#[utoipa::path(post, path = "/api/v5/devices/{id}/rebirth", responses((status = 204)))]
async fn rebirth_device(app: AppState, Path(id): Path<String>) -> EmptyResult {
    run(&app, Rebirth { id }).await
}

/// Lists the claims, without their secrets.
#[utoipa::path(get, path = "/api/v5/claims", responses((status = 200, body = ClaimList)))]
async fn list_claims(app: AppState) -> ApiResult<ClaimList> {
    call(&app, ListClaims {}).await
}

/// Creates a claim that lets new devices register themselves. Its secret is returned only in this response.
#[utoipa::path(
    post, path = "/api/v5/claims", request_body = CreateClaim, responses((status = 201, body = ClaimRow))
)]
async fn create_claim(app: AppState, Json(new): Json<CreateClaim>) -> Result<impl IntoResponse, ApiError> {
    let claim = call(&app, new).await?;
    Ok((StatusCode::CREATED, Extension(AuditDetail::Detail(claim.key.clone())), claim))
}

/// Deletes a claim. Devices that registered with it are not affected.
#[utoipa::path(delete, path = "/api/v5/claims/{key}", responses((status = 204)))]
async fn delete_claim(app: AppState, Path(key): Path<String>) -> EmptyResult {
    run(&app, DeleteClaim { key }).await
}
