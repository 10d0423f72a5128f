//! Devices and claims, through the commands of `$CONTROL/device/v1`.

use std::collections::BTreeMap;

use axum::{
    Extension, Json,
    extract::{Path, Query},
    http::StatusCode,
    response::IntoResponse,
};
use primer_fleet::status::{ClaimRow, DeviceCounts, DeviceDetails, DevicePage, DeviceSecret};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::routes::Routes;
use crate::{
    app::{App, AppState},
    error::{Answer, ApiError, Done},
    guard::Audit,
    limits::{AUDITED_NAMES_MAX, ROWS_MAX},
    options::Role,
};

pub(super) fn add(all: &mut Routes<'_>) {
    all.add(Role::Viewer, [routes!(list_devices), routes!(count_devices), routes!(get_device), routes!(list_claims)]);
    all.add(Role::Operator, [routes!(approve_device), routes!(rebirth_device)]);
    all.add(Role::Administrator, [routes!(add_devices), routes!(update_device), routes!(remove_device)]);
    all.add(Role::Administrator, [routes!(create_claim), routes!(delete_claim)]);
}

#[derive(Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DeviceFilter {
    /// Pattern of identifiers, in which `*` stands for any text.
    r#match: Option<String>,
    online: Option<bool>,
    registered: Option<bool>,
    /// True for only the devices that wait for approval.
    pending: Option<bool>,
    group: Option<String>,
    /// `NAME` or `NAME=VALUE`.
    tag: Option<String>,
    /// Maximum time since a device was last seen, in seconds.
    seen_within_s: Option<u64>,
    /// Minimum time since a device was last seen, in seconds.
    silent_for_s: Option<u64>,
    /// Value of `next` in the previous page.
    after: Option<String>,
    /// Rows of a page: 100 by default, and at most 1,000.
    limit: Option<usize>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewDevices {
    /// Client identifiers, 1 to 1,000.
    ids: Vec<String>,
    /// User name with which the devices have to connect.
    user: Option<String>,
    /// Groups of the ACL file.
    groups: Option<Vec<String>>,
    tags: Option<BTreeMap<String, String>>,
    /// False for devices that have other credentials, such as certificates.
    secret: Option<bool>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct AddedDevices {
    devices: Vec<DeviceSecret>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeviceChange {
    /// User name. An empty name removes the user.
    user: Option<String>,
    /// Groups that replace the present groups.
    groups: Option<Vec<String>>,
    /// Tags to set. `null` removes a tag.
    tags: Option<BTreeMap<String, Option<String>>>,
    /// True for a new secret, false for none.
    secret: Option<bool>,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct ClaimList {
    claims: Vec<ClaimRow>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewClaim {
    /// Pattern of the allowed names, in which `*` stands for any text.
    names: String,
    /// Maximum number of devices.
    count: u64,
    /// Life of the claim; 7 days by default.
    seconds: Option<u64>,
    /// Groups of the new devices.
    groups: Option<Vec<String>>,
    /// `auto`, the default, or `manual`.
    approve: Option<String>,
    /// Key that the firmware has already; random by default.
    key: Option<String>,
    /// Secret that the firmware has already; random by default.
    secret: Option<String>,
}

/// Carries out a command of the registry.
pub(super) async fn ask<T: DeserializeOwned>(app: &App, command: &str, fields: Value) -> Answer<T> {
    if app.console.node().backend().commands("device").is_none() {
        return Err(ApiError::missing("this broker keeps no registry of devices: set devices.registry = true"));
    }
    app.ask("device", command, fields).await
}

async fn tell(app: &App, command: &str, fields: Value) -> Done {
    ask::<Value>(app, command, fields).await.map(|_| StatusCode::NO_CONTENT)
}

/// Lists the devices in the order of their identifiers.
#[utoipa::path(get, path = "/api/v5/devices", params(DeviceFilter), responses((status = 200, body = DevicePage)))]
async fn list_devices(app: AppState, Query(filter): Query<DeviceFilter>) -> Answer<DevicePage> {
    let mut fields = json!(filter);
    fields.as_object_mut().and_then(|fields| fields.remove("limit"));
    fields["max"] = json!(filter.limit.map(|limit| limit.clamp(1, ROWS_MAX)));
    ask(&app, "listDevices", fields).await
}

/// Counts the devices.
#[utoipa::path(get, path = "/api/v5/devices_count", responses((status = 200, body = DeviceCounts)))]
async fn count_devices(app: AppState) -> Answer<DeviceCounts> {
    ask(&app, "statDevices", json!({})).await
}

/// Returns a device with its counters, its products and the names of its twins.
#[utoipa::path(get, path = "/api/v5/devices/{id}", responses((status = 200, body = DeviceDetails)))]
async fn get_device(app: AppState, Path(id): Path<String>) -> Answer<DeviceDetails> {
    ask(&app, "getDevice", json!({"id": id})).await
}

/// Registers all of the devices, or none. No other answer has their secrets.
#[utoipa::path(
    post, path = "/api/v5/devices", request_body = NewDevices,
    responses((status = 201, body = AddedDevices))
)]
async fn add_devices(app: AppState, Json(new): Json<NewDevices>) -> Result<impl IntoResponse, ApiError> {
    let added = ask::<AddedDevices>(&app, "addDevices", json!(new)).await?;
    let detail = match new.ids.split_at_checked(AUDITED_NAMES_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => new.ids.join(", "),
    };
    Ok((StatusCode::CREATED, Extension(Audit::Detail(detail)), added))
}

/// Changes the given fields of a registered device. Disconnects the device, except for tags.
#[utoipa::path(
    put, path = "/api/v5/devices/{id}", request_body = DeviceChange,
    responses((status = 200, body = DeviceSecret))
)]
async fn update_device(
    app: AppState,
    Path(id): Path<String>,
    Json(change): Json<DeviceChange>,
) -> Result<impl IntoResponse, ApiError> {
    let mut fields = json!(change);
    fields["id"] = id.into();
    let detail = change.secret.map(|is_new| if is_new { "new secret" } else { "no secret" });
    let changed = ask::<DeviceSecret>(&app, "updateDevice", fields).await?;
    Ok((detail.map(|detail| Extension(Audit::Detail(detail.to_owned()))), changed))
}

/// Removes a device with its secret, session, presence, twins, and its entities in Home Assistant.
#[utoipa::path(delete, path = "/api/v5/devices/{id}", responses((status = 204)))]
async fn remove_device(app: AppState, Path(id): Path<String>) -> Done {
    tell(&app, "removeDevice", json!({"id": id})).await
}

/// Lets a device that waits for approval have its credentials at its next request.
#[utoipa::path(post, path = "/api/v5/devices/{id}/approve", responses((status = 204)))]
async fn approve_device(app: AppState, Path(id): Path<String>) -> Done {
    tell(&app, "approveDevice", json!({"id": id})).await
}

/// Asks the Sparkplug edge node `GROUP/NODE` to repeat its births.
#[utoipa::path(post, path = "/api/v5/devices/{id}/rebirth", responses((status = 204)))]
async fn rebirth_device(app: AppState, Path(id): Path<String>) -> Done {
    tell(&app, "rebirth", json!({"id": id})).await
}

/// Lists the claims, without their secrets.
#[utoipa::path(get, path = "/api/v5/claims", responses((status = 200, body = ClaimList)))]
async fn list_claims(app: AppState) -> Answer<ClaimList> {
    ask(&app, "listClaims", json!({})).await
}

/// Creates a claim, with which new devices register themselves. No other answer has the claim's secret.
#[utoipa::path(post, path = "/api/v5/claims", request_body = NewClaim, responses((status = 201, body = ClaimRow)))]
async fn create_claim(app: AppState, Json(new): Json<NewClaim>) -> Result<impl IntoResponse, ApiError> {
    let claim = ask::<ClaimRow>(&app, "createClaim", json!(new)).await?;
    Ok((StatusCode::CREATED, Extension(Audit::Detail(claim.key.clone())), claim))
}

/// Deletes a claim. The devices that have come by the claim stay.
#[utoipa::path(delete, path = "/api/v5/claims/{key}", responses((status = 204)))]
async fn delete_claim(app: AppState, Path(key): Path<String>) -> Done {
    tell(&app, "deleteClaim", json!({"key": key})).await
}
