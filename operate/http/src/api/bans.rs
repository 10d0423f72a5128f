//! Ban endpoints, backed by the `$CONTROL/ban/v1` commands.

use axum::{
    Extension, Json,
    extract::{Path, Query},
    response::IntoResponse,
};
use primer_broker::{
    bans::{Ban, BanKind},
    commands::ban::{CreateBan, DeleteBan, ListActiveBans},
};
use serde::{Deserialize, Serialize};

use super::{
    pagination::{Page, Paging, read_time, time},
    routes::{ApiRoutes, routes},
};
use crate::{
    app::AppState,
    auth::caller::HttpCaller,
    error::{ApiError, ApiResult, EmptyResult},
    guard::AuditDetail,
    options::Role,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(Role::Viewer, [routes!(list_bans)]);
    all.add(Role::Operator, [routes!(create_ban), routes!(delete_ban)]);
}

#[derive(Serialize, utoipa::ToSchema)]
struct Banned {
    r#as: BanKind,
    who: String,
    by: String,
    reason: String,
    at: String,
    /// Expiry time in RFC 3339 format, or `infinity`.
    until: String,
}

impl From<Ban> for Banned {
    fn from(ban: Ban) -> Self {
        Self {
            r#as: ban.kind,
            who: ban.who,
            by: ban.by,
            reason: ban.reason,
            at: time(ban.at_unix_ms),
            until: ban.until_unix_ms.map_or_else(|| "infinity".to_owned(), time),
        }
    }
}

/// Expiry time: a Unix timestamp in seconds, an RFC 3339 timestamp, or `infinity`.
#[derive(Deserialize, utoipa::ToSchema)]
#[serde(untagged)]
enum Until {
    Seconds(u64),
    Text(String),
}

#[derive(Deserialize, utoipa::ToSchema)]
struct NewBan {
    r#as: BanKind,
    who: String,
    by: Option<String>,
    reason: Option<String>,
    until: Option<Until>,
}

/// Operators ban single clients. The ban of a user or an address can shut out many, and needs an administrator.
fn check_role(caller: &HttpCaller, kind: BanKind) -> Result<(), ApiError> {
    caller.require(if matches!(kind, BanKind::ClientId) { Role::Operator } else { Role::Administrator })
}

/// Lists the active bans.
#[utoipa::path(
    get, path = "/api/v5/banned", params(Paging), responses((status = 200, body = Page<Banned>))
)]
async fn list_bans(app: AppState, paging: Query<Paging>) -> ApiResult<Page<Banned>> {
    let request = ListActiveBans { skip: Some(paging.skip()), limit: Some(paging.limit()) };
    Ok(Json(paging.page_from_listing(app.list(request).await?)))
}

/// Bans and disconnects a client, user or IP address on all nodes. Operators can only ban by `clientid`.
#[utoipa::path(
    post, path = "/api/v5/banned", request_body = NewBan, responses((status = 200, body = Banned))
)]
async fn create_ban(
    app: AppState,
    caller: Extension<HttpCaller>,
    Json(new): Json<NewBan>,
) -> Result<impl IntoResponse, ApiError> {
    check_role(&caller, new.r#as)?;
    let now_unix_ms = app.console.node().backend().clock().common_unix_ms();
    let until_unix_ms = match new.until {
        Some(Until::Seconds(seconds)) => Some(seconds.saturating_mul(1_000)),
        Some(Until::Text(text)) if text != "infinity" => Some(read_time("until", &text, 1_000)?),
        _ => None,
    };
    // The command checks this too, but its error names a different field and does not format the time.
    if until_unix_ms.is_some_and(|until| until <= now_unix_ms) {
        return Err(ApiError::bad(format!(
            "`until` must be in the future (the broker's clock reads {})",
            time(now_unix_ms)
        )));
    }
    let by = Some(new.by.unwrap_or_else(|| caller.actor.name.to_string()));
    let request = CreateBan { r#as: new.r#as, who: new.who, by, reason: new.reason, until_unix_ms, replace: None };
    let Json(ban) = app.call(request).await?;
    Ok((Extension(AuditDetail::Detail(ban.who.clone())), Json(Banned::from(ban))))
}

/// Deletes a ban. Operators can only delete `clientid` bans.
#[utoipa::path(delete, path = "/api/v5/banned/{as}/{who}", responses((status = 204)))]
async fn delete_ban(
    app: AppState,
    caller: Extension<HttpCaller>,
    Path((kind, who)): Path<(BanKind, String)>,
) -> EmptyResult {
    check_role(&caller, kind)?;
    app.run(DeleteBan { r#as: kind, who }).await
}
