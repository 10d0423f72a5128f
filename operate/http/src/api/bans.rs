//! Endpoints for listing, creating and deleting bans.

use axum::{
    Extension, Json,
    extract::{Path, Query},
    response::IntoResponse,
};
use primer_broker::bans::{self, Ban, BanKind};
use serde::{Deserialize, Serialize};

use super::{
    pagination::{Page, Paging, cut, read_time, time},
    routes::{Routes, routes},
};
use crate::{
    app::{App, AppState},
    auth::caller::Caller,
    error::{Answer, ApiError, Done},
    guard::Audit,
    options::Role,
};

pub(super) fn add(all: &mut Routes) {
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

fn canonical(kind: BanKind, who: &str) -> Result<String, ApiError> {
    kind.canonical(who).map_err(|wanted| ApiError::bad(format!("`who` must be {wanted}, got {:?}", cut(who))))
}

/// Operators ban single clients. The ban of a user or an address can shut out many, and needs an administrator.
fn check_role(caller: &Caller, kind: BanKind) -> Result<(), ApiError> {
    caller.require(if matches!(kind, BanKind::ClientId) { Role::Operator } else { Role::Administrator })
}

async fn set(app: &App, kind: BanKind, who: String, ban: Option<Ban>) -> Done {
    app.walk(move |console| console.set_ban(kind, &who, ban.as_ref()))
        .await?
        .map_err(|error| ApiError::bad(error.to_string()))?;
    app.synced().await
}

/// Lists the active bans.
#[utoipa::path(
    get, path = "/api/v5/banned", params(Paging), responses((status = 200, body = Page<Banned>))
)]
async fn list_bans(app: AppState, paging: Query<Paging>) -> Answer<Page<Banned>> {
    app.walk(move |console| Json(paging.of(bans::all(console.node()), Banned::from))).await
}

/// Bans and disconnects a client, user or IP address on all nodes. Operators can only ban by `clientid`.
#[utoipa::path(
    post, path = "/api/v5/banned", request_body = NewBan, responses((status = 200, body = Banned))
)]
async fn create_ban(
    app: AppState,
    caller: Extension<Caller>,
    Json(new): Json<NewBan>,
) -> Result<impl IntoResponse, ApiError> {
    check_role(&caller, new.r#as)?;
    let kind = new.r#as;
    let who = canonical(new.r#as, &new.who)?;
    let at_unix_ms = app.console.node().backend().clock().common_unix_ms();
    let until_unix_ms = match new.until {
        Some(Until::Seconds(seconds)) => Some(seconds.saturating_mul(1_000)),
        Some(Until::Text(text)) if text != "infinity" => Some(read_time("until", &text, 1_000)?),
        _ => None,
    };
    if until_unix_ms.is_some_and(|until| until <= at_unix_ms) {
        return Err(ApiError::bad(format!(
            "`until` must be in the future (the broker's clock reads {})",
            time(at_unix_ms)
        )));
    }
    if bans::get(app.console.node(), kind, &who).is_some() {
        return Err(
            ApiError::exists(format!("{:?} is already banned", cut(&who))).with_hint("delete the existing ban first")
        );
    }
    let ban = Ban {
        kind,
        who: who.clone(),
        by: new.by.unwrap_or_else(|| caller.actor.name.to_string()),
        reason: new.reason.unwrap_or_default(),
        at_unix_ms,
        until_unix_ms,
    };
    set(&app, kind, who.clone(), Some(ban.clone())).await?;
    Ok((Extension(Audit::Detail(who)), Json(Banned::from(ban))))
}

/// Deletes a ban. Operators can only delete `clientid` bans.
#[utoipa::path(delete, path = "/api/v5/banned/{as}/{who}", responses((status = 204)))]
async fn delete_ban(app: AppState, caller: Extension<Caller>, Path((kind, who)): Path<(BanKind, String)>) -> Done {
    check_role(&caller, kind)?;
    let ban = bans::get(app.console.node(), kind, &canonical(kind, &who)?)
        .ok_or_else(|| ApiError::missing(format!("ban for {:?} not found", cut(&who))))?;
    set(&app, kind, ban.who, None).await
}
