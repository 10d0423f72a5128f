//! MQTT users and ACL rules, backed by the `$CONTROL/access/v1` commands.

use std::collections::BTreeMap;

use axum::{
    Extension, Json,
    extract::{Path, Query},
    response::IntoResponse,
};
use primer_broker::commands::access::{
    Access, AccessChanged, AccountList, AclRule, AclSubject, AddAclRule, CreateUser, DeleteUser, EffectivePermissions,
    GetAccess, GetPermissions, Preset, RemoveAclRule, SetPassword, SetPermissions, SetRequirement,
};
use serde::{Deserialize, Serialize};

use super::{
    permission_sets::{self, PermissionSet},
    routes::{ApiRoutes, routes},
};
use crate::{app::AppState, error::ApiResult, guard::AuditDetail, options::Role};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(
        Role::Administrator,
        [
            routes!(get_access),
            routes!(get_permissions),
            routes!(create_user),
            routes!(set_permissions),
            routes!(set_password),
            routes!(delete_user),
            routes!(add_acl_rule),
            routes!(remove_acl_rule),
            routes!(set_requirement),
        ],
    );
}

/// Users and ACL rules that are active on this node.
#[derive(Serialize, utoipa::ToSchema)]
struct Accounts {
    #[serde(flatten)]
    list: AccountList,
    /// Permission set of each user whose allow rules match one exactly, by user name.
    permission_sets: BTreeMap<String, PermissionSet>,
}

/// Lists the users, their permission sets, and the active ACL rules.
#[utoipa::path(get, path = "/api/v5/access", responses((status = 200, body = Accounts)))]
async fn get_access(app: AppState) -> ApiResult<Accounts> {
    let Json(list) = app.call(GetAccess {}).await?;
    Ok(app.console.scan(|_| Json(Accounts { permission_sets: permission_sets::by_user(&list.rules), list })).await?)
}

/// Returns the effective permissions of a user, and the rule that applies to a given topic.
#[utoipa::path(
    get,
    path = "/api/v5/access/permissions",
    params(GetPermissions),
    responses((status = 200, body = EffectivePermissions))
)]
async fn get_permissions(app: AppState, Query(request): Query<GetPermissions>) -> ApiResult<EffectivePermissions> {
    app.call(request).await
}

/// Creates a user on all nodes.
#[utoipa::path(
    post,
    path = "/api/v5/access/users",
    request_body = CreateUser,
    responses((status = 200, body = AccessChanged))
)]
async fn create_user(app: AppState, Json(request): Json<CreateUser>) -> impl IntoResponse {
    let preset = request.permissions.map(|preset| format!(" {preset:?}").to_lowercase()).unwrap_or_default();
    (Extension(AuditDetail::Detail(format!("{}{preset}", request.name))), app.call(request).await)
}

/// Either a password or its hash.
#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct NewPassword {
    password: Option<String>,
    /// Password hash, in the format of a password file.
    password_hash: Option<String>,
}

/// Changes a user's password.
#[utoipa::path(
    put,
    path = "/api/v5/access/users/{name}",
    request_body = NewPassword,
    responses((status = 200, body = AccessChanged))
)]
async fn set_password(
    app: AppState,
    Path(name): Path<String>,
    Json(new): Json<NewPassword>,
) -> ApiResult<AccessChanged> {
    let NewPassword { password, password_hash } = new;
    app.call(SetPassword(CreateUser { name, password, password_hash, permissions: None, topic: None })).await
}

/// Permission set to assign to a user.
#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct NewPermissions {
    permissions: Preset,
    /// Topic that the device uses, for a set that is limited to one device. Defaults to the user name, or to
    /// `zigbee2mqtt` for that set.
    topic: Option<String>,
}

/// Replaces a user's allow rules with a permission set. Deny rules are kept.
#[utoipa::path(
    put,
    path = "/api/v5/access/users/{name}/permissions",
    request_body = NewPermissions,
    responses((status = 200, body = AccessChanged))
)]
async fn set_permissions(
    app: AppState,
    Path(name): Path<String>,
    Json(new): Json<NewPermissions>,
) -> impl IntoResponse {
    let NewPermissions { permissions, topic } = new;
    let detail = AuditDetail::Detail(format!("{permissions:?}").to_lowercase());
    (Extension(detail), app.call(SetPermissions { name, permissions, topic }).await)
}

/// Deletes a user and their ACL rules, and discards their sessions and queued messages on all nodes.
#[utoipa::path(
    delete, path = "/api/v5/access/users/{name}", responses((status = 200, body = AccessChanged))
)]
async fn delete_user(app: AppState, Path(name): Path<String>) -> ApiResult<AccessChanged> {
    app.call(DeleteUser { name }).await
}

/// Adds an ACL rule on all nodes.
#[utoipa::path(
    post,
    path = "/api/v5/access/rules",
    request_body = AclRule,
    responses((status = 200, body = AccessChanged))
)]
async fn add_acl_rule(app: AppState, Json(rule): Json<AclRule>) -> impl IntoResponse {
    (Extension(AuditDetail::Detail(rule.to_string())), app.call(AddAclRule(rule)).await)
}

/// Deletes the ACL rule that matches all parameters exactly.
#[utoipa::path(
    delete,
    path = "/api/v5/access/rules",
    params(
        ("who" = inline(AclSubject), Query),
        ("name" = Option<String>, Query),
        ("access" = inline(Access), Query),
        ("topic" = String, Query),
    ),
    responses((status = 200, body = AccessChanged))
)]
async fn remove_acl_rule(app: AppState, Query(rule): Query<AclRule>) -> impl IntoResponse {
    (Extension(AuditDetail::Detail(rule.to_string())), app.call(RemoveAclRule(rule)).await)
}

/// Enables or disables mandatory authentication or ACL enforcement for all clients.
#[utoipa::path(
    put,
    path = "/api/v5/access/requirement",
    request_body = SetRequirement,
    responses((status = 200, body = AccessChanged))
)]
async fn set_requirement(app: AppState, Json(request): Json<SetRequirement>) -> impl IntoResponse {
    let detail = format!("{:?} {}", request.name, if request.is_on { "on" } else { "off" });
    (Extension(AuditDetail::Detail(detail.to_lowercase())), app.call(request).await)
}
