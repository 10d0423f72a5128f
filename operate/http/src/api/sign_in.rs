//! Sign-in and sign-out.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::Query,
    http::{HeaderMap, Method, StatusCode},
    response::{IntoResponse, Redirect, Response},
};
use primer_broker::admin::console::Actor;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::routes::{ApiRoutes, routes};
use crate::{
    app::{App, AppState},
    auth::{
        caller::{AuthMethod, HttpCaller, set_cookie},
        commands,
        tokens::TokenHolder,
    },
    error::ApiError,
    guard::{AuditDetail, RouteAccess},
    limits::HEAD_TIME,
    options::Role,
    peer::HttpPeer,
};

pub(super) fn add(all: &mut ApiRoutes) {
    all.add(RouteAccess::Open, [routes!(login)]);
    all.add(Role::Viewer, [routes!(me), routes!(logout)]);
}

#[derive(Deserialize, utoipa::ToSchema)]
struct Login {
    username: String,
    password: String,
}

#[derive(Serialize, utoipa::ToSchema)]
struct SignedIn {
    /// Bearer token. Expires after 12 hours of inactivity, or when the broker restarts.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    username: String,
    role: Role,
    version: &'static str,
}

fn signed_in(actor: &Actor, role: Role, token: Option<String>) -> Json<SignedIn> {
    Json(SignedIn { token, username: actor.name.to_string(), role, version: env!("CARGO_PKG_VERSION") })
}

/// Returns the role of a user. Whoever may make sign-in links needs none to be an administrator.
fn role_of(app: &App, user: &Actor) -> Option<Role> {
    let configured = app.policy.read().users.get(&*user.name).copied();
    configured.or_else(|| app.web_listener.may_issue_commands(user, commands::HANDLER).then_some(Role::Administrator))
}

/// Signs in with a user name and password. The user must have `admin` permissions or a role in `[http]`.
#[utoipa::path(
    post, path = "/api/v5/login", request_body = Login, responses((status = 200, body = SignedIn))
)]
async fn login(
    app: AppState,
    peer: Extension<Arc<HttpPeer>>,
    headers: HeaderMap,
    Json(login): Json<Login>,
) -> Result<Response, ApiError> {
    let actor = Actor { name: login.username.into(), peer: peer.address };
    let check = timeout(HEAD_TIME, app.web_listener.check_password(&actor, &login.password));
    let password = check.await.map_err(|_| {
        ApiError::busy("too many failed sign-in attempts from this address").with_hint("try again later")
    })?;
    let (password, role) =
        password.filter(|_| app.web_listener.admits(&actor)).zip(role_of(&app, &actor)).ok_or_else(|| {
            app.console.note_refusal(&actor, "HTTP sign-in failed");
            ApiError::new(
                StatusCode::UNAUTHORIZED,
                "BAD_USERNAME_OR_PWD",
                "invalid user name or password, or access denied",
            )
            .with_hint("to sign in, a user must have `admin` permissions or a role in `[http]`")
        })?;
    app.console.record_sign_in(&actor, "signed in with a password");
    let user = actor.clone();
    let credential = password.and(app.credential(move |app| role_of(app, &user) == Some(role)));
    let token = app.sessions.issue(TokenHolder { name: Arc::clone(&actor.name), role, credential });
    Ok((set_cookie(&app, &headers, &token), signed_in(&actor, role, Some(token))).into_response())
}

/// Returns the authenticated user and their role.
#[utoipa::path(get, path = "/api/v5/me", responses((status = 200, body = SignedIn)))]
async fn me(caller: Extension<HttpCaller>) -> Json<SignedIn> {
    signed_in(&caller.actor, caller.role, None)
}

/// Signs out and invalidates the session token.
#[utoipa::path(post, path = "/api/v5/logout", responses((status = 204)))]
async fn logout(app: AppState, caller: Extension<HttpCaller>) -> impl IntoResponse {
    if let AuthMethod::Cookie(token) | AuthMethod::Bearer(token) = &caller.proof {
        app.sessions.take(token);
    }
    (Extension(AuditDetail::Nothing), StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
pub(super) struct SignInToken {
    token: Option<String>,
}

/// Trades a sign-in link for a session.
pub(super) async fn by_link(
    app: AppState,
    peer: Extension<Arc<HttpPeer>>,
    method: Method,
    headers: HeaderMap,
    link: Query<SignInToken>,
) -> Response {
    let holder = link.token.as_ref().filter(|_| method == Method::GET).and_then(|token| app.links.take(token));
    let Some(holder) = holder.filter(|holder| holder.credential.holds()) else {
        return Redirect::to("./#/?link=used").into_response();
    };
    tracing::info!(peer = %peer.address, "sign-in link used");
    app.console.record_sign_in(&Actor { name: Arc::clone(&holder.name), peer: peer.address }, "signed in with a link");
    (set_cookie(&app, &headers, &app.sessions.issue(holder)), Redirect::to("./")).into_response()
}
