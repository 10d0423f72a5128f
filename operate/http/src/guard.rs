//! Checks that run before a handler: host and origin for every request, then the route's required role.

use std::{
    net::IpAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use axum::{
    Extension, body,
    body::{Body, HttpBody},
    extract::{Query, Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, header, uri::Authority},
    middleware::Next,
    response::{IntoResponse, Response},
};
use futures_util::StreamExt;
use percent_encoding::percent_decode_str;
use primer_broker::{access::Credential, diagnostics::format_arguments};
use serde_json::Value;
use tokio::time::timeout;

use crate::{
    app::{App, AppState},
    auth::caller::{AuthMethod, HttpCaller},
    error::ApiError,
    limits::{ANSWER_TIME, BODY_BYTES_MAX, HEAD_BYTES_MAX, HEAD_TIME},
    options::Role,
    peer::HttpPeer,
};

/// Who may call a route.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RouteAccess {
    Open,
    /// Viewers, or anyone if `public_metrics` is set.
    Metrics,
    Role(Role),
}

impl From<Role> for RouteAccess {
    fn from(role: Role) -> Self {
        Self::Role(role)
    }
}

/// Response extension that controls a request's audit log entry. By default, the method and path are logged.
#[derive(Debug, Clone)]
pub(crate) enum AuditDetail {
    Nothing,
    Detail(String),
}

pub(crate) async fn every(app: AppState, request: Request, next: Next) -> Response {
    let late = |_| {
        ApiError::unavailable("request timed out after 30s")
            .with_hint("the change may still be applied; check before retrying")
            .into_response()
    };
    let mut response = match check_site(&app, request.headers()) {
        Ok(()) => as_json(timeout(ANSWER_TIME, next.run(request)).await.unwrap_or_else(late)).await,
        Err(error) => error.into_response(),
    };
    app.answers[usize::from(response.status().as_u16() / 100).clamp(2, 5) - 2].fetch_add(1, Relaxed);
    // A `Basic` challenge would make browsers prompt for a key, and then send it with forged requests.
    let challenge = (response.status() == StatusCode::UNAUTHORIZED).then_some((header::WWW_AUTHENTICATE, "Bearer"));
    let defaults = [
        (header::CONTENT_SECURITY_POLICY, "default-src 'none'; frame-ancestors 'none'"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    for (name, value) in defaults
        .into_iter()
        .chain(challenge)
        .chain(app.is_crowded.load(Relaxed).then_some((header::CONNECTION, "close")))
    {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Rejects cross-site requests, including those that use DNS rebinding. Only browsers matter here, and they always send
/// `Host`.
fn check_site(app: &App, headers: &HeaderMap) -> Result<(), ApiError> {
    let [host, origin] = [header::HOST, header::ORIGIN]
        .map(|name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).to_lowercase()));
    if let Some(host) = host.as_deref().filter(|host| !is_allowed_host(app, host)) {
        return Err(ApiError::new(
            StatusCode::MISDIRECTED_REQUEST,
            "MISDIRECTED_REQUEST",
            format!("host {host:?} is not allowed"),
        )
        .with_hint("add the host name to `http.hosts`, or connect by IP address"));
    }
    if origin.is_some_and(|origin| origin.split_once("://").is_none_or(|(_, site)| Some(site) != host.as_deref())) {
        return Err(cross_origin_error());
    }
    Ok(())
}

fn is_allowed_host(app: &App, host: &str) -> bool {
    let name_of = |text: &str| Some(text.parse::<Authority>().ok()?.host().trim_end_matches('.').to_lowercase());
    name_of(host).is_some_and(|name| {
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || name == "localhost"
            || name.strip_suffix(".local").unwrap_or(&name).eq_ignore_ascii_case(&app.host_name)
            || app.policy.read().hosts.iter().any(|known| name_of(known).as_ref() == Some(&name))
    })
}

fn cross_origin_error() -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN", "Origin header is missing or does not match the Host header")
        .with_hint("if you use a reverse proxy, configure it to forward the Host header")
}

/// Converts axum's own rejections to the common JSON error format.
async fn as_json(response: Response) -> Response {
    if !response.status().is_client_error()
        || response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json")
    {
        return response;
    }
    let (head, text) = response.into_parts();
    let text = String::from_utf8_lossy(&body::to_bytes(text, HEAD_BYTES_MAX).await.unwrap_or_default()).into_owned();
    let error = match head.status {
        StatusCode::METHOD_NOT_ALLOWED => ApiError::new(head.status, "METHOD_NOT_ALLOWED", "method not allowed")
            .with_hint("see /api-docs for the supported methods"),
        StatusCode::PAYLOAD_TOO_LARGE => ApiError::too_large(),
        StatusCode::UNSUPPORTED_MEDIA_TYPE => ApiError::new(head.status, "UNSUPPORTED_MEDIA_TYPE", text),
        _ => ApiError::bad(text),
    };
    error.into_response()
}

pub(crate) async fn route(
    State((app, access)): State<(Arc<App>, RouteAccess)>,
    peer: Extension<Arc<HttpPeer>>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let role = match access {
        RouteAccess::Role(role) => role,
        RouteAccess::Metrics if !app.policy.read().has_public_metrics => Role::Viewer,
        RouteAccess::Metrics | RouteAccess::Open => return Ok(next.run(request).await),
    };
    let caller = HttpCaller::of(&app, request.headers(), peer.address).await?;
    let path = percent_decode_str(request.uri().path().trim_start_matches("/api/v5")).decode_utf8_lossy();
    let what = format!("{} {path}", request.method());
    let refused =
        |_: &ApiError| app.console.note_refusal(&caller.actor, &format!("{what} requires the {} role", role.name()));
    caller.require(role).inspect_err(refused)?;
    peer.is_known.store(true, Relaxed);
    request.extensions_mut().insert(caller.clone());
    if request.method().is_safe() {
        return Ok(next.run(request).await.map(|body| abort_when_revoked(body, caller.credential)));
    }
    if matches!(caller.proof, AuthMethod::Cookie(_)) && !request.headers().contains_key(header::ORIGIN) {
        return Err(cross_origin_error());
    }
    // Publishing and consuming are not audited, and are canceled if the caller disconnects.
    if matches!(role, Role::Publisher | Role::Worker) {
        return Ok(next.run(request).await);
    }
    let (head, unread) = request.into_parts();
    let bytes = timeout(HEAD_TIME, body::to_bytes(unread, BODY_BYTES_MAX))
        .await
        .map_err(|_| ApiError::bad("timed out after 10s waiting for the request body"))?;
    let bytes = bytes.map_err(|_| ApiError::too_large())?;
    let query = Query::<Value>::try_from_uri(&head.uri).map(|query| query.0).unwrap_or_default();
    let request = Request::from_parts(head, bytes.clone().into());
    // Run in a separate task, so that the change is completed and logged even if the caller disconnects.
    let permit = Arc::clone(&app.changes).acquire_owned().await;
    caller.require_valid()?;
    let change = primer::frontend::system::spawn(async move {
        let response = next.run(request).await;
        match response.extensions().get() {
            Some(AuditDetail::Nothing) => {}
            _ if response.status().is_client_error() => {
                app.console.note_refusal(&caller.actor, &format!("{what} failed"));
            }
            Some(AuditDetail::Detail(detail)) => {
                app.console.record_change(&caller.actor, &with_arguments(&format!("{what} {detail}"), &query, &bytes));
            }
            None => app.console.record_change(&caller.actor, &with_arguments(&what, &query, &bytes)),
        }
        app.console.save_audit().await;
        drop(permit);
        response
    });
    Ok(change.await?)
}

/// Appends the fields of a JSON body and the query parameters to the summary of a change, except for the object that
/// the summary already names.
fn with_arguments(summary: &str, query: &Value, body: &[u8]) -> String {
    let request: Value = serde_json::from_slice(body).unwrap_or_default();
    let is_named = |name: &str, value: &Value| {
        ["id", "name", "who"].contains(&name) && summary.split(' ').any(|word| value.as_str() == Some(word))
    };
    format!("{summary}{}{}", format_arguments(&request, is_named), format_arguments(query, is_named))
}

/// Aborts a download once the caller's credential is no longer valid.
fn abort_when_revoked(body: Body, credential: Credential) -> Body {
    if body.size_hint().exact().is_some() {
        return body;
    }
    let checked = move |chunk| {
        if credential.holds() { chunk } else { Err(axum::Error::new("credentials have expired or been revoked")) }
    };
    Body::from_stream(body.into_data_stream().map(checked))
}
