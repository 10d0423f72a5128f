//! Request authentication.

use std::{net::SocketAddr, sync::Arc};

use axum::http::{
    HeaderMap, HeaderName, StatusCode,
    header::{AUTHORIZATION, COOKIE, HOST, SET_COOKIE},
    uri::Authority,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use primer_broker::{access::Credential, admin::console::Actor};

use super::{
    keys,
    tokens::{TokenHolder, digest},
};
use crate::{app::App, error::ApiError, options::Role};

/// The authenticated sender of a request.
#[derive(Debug, Clone)]
pub(crate) struct HttpCaller {
    pub(crate) actor: Actor,
    pub(crate) role: Role,
    pub(crate) proof: AuthMethod,
    /// Used to revalidate anything that outlives the request, such as a stream.
    pub(crate) credential: Credential,
}

#[derive(Debug, Clone)]
pub(crate) enum AuthMethod {
    Cookie(String),
    Bearer(String),
    Key,
}

impl HttpCaller {
    pub(crate) async fn of(app: &Arc<App>, headers: &HeaderMap, peer: SocketAddr) -> Result<Self, ApiError> {
        let given = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let by_cookie = || cookies(headers).find_map(|token| Self::from_token(app, token, peer, AuthMethod::Cookie));
        let (caller, code, message, hint) = match given {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => (
                Self::from_token(app, token, peer, AuthMethod::Bearer),
                "BAD_TOKEN",
                "invalid or expired token",
                "sign in again",
            ),
            Some((scheme, pair)) if scheme.eq_ignore_ascii_case("basic") => (
                Self::from_key(app, pair, peer, is_browser(headers)).await,
                "BAD_API_KEY_OR_SECRET",
                "invalid API key or secret",
                "create a key with `primer key create NAME`",
            ),
            _ => (
                None,
                "AUTHORIZATION_HEADER_ERROR",
                "authentication required",
                "sign in, or use Basic authentication with an API key from `primer key create NAME`",
            ),
        };
        // A reverse proxy may use the header for its own password.
        caller.or_else(by_cookie).ok_or_else(|| ApiError::new(StatusCode::UNAUTHORIZED, code, message).with_hint(hint))
    }

    pub(crate) fn require(&self, role: Role) -> Result<(), ApiError> {
        let message = || {
            format!(
                "permission denied: the {} role is required, but {:?} has the {} role",
                role.name(),
                self.actor.name,
                self.role.name()
            )
        };
        self.role
            .includes(role)
            .then_some(())
            .ok_or_else(|| ApiError::new(StatusCode::FORBIDDEN, "UNAUTHORIZED_ROLE", message()))
    }

    /// Rechecks the credential. Call this after reading the body, since a caller can delay the body until after its
    /// credential is revoked.
    pub(crate) fn require_valid(&self) -> Result<(), ApiError> {
        if self.credential.holds() {
            return Ok(());
        }
        Err(ApiError::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", "credentials have expired or been revoked"))
    }

    pub(crate) fn can_view_payloads(&self) -> bool {
        self.role.includes(Role::Operator)
    }

    fn from_token(app: &Arc<App>, token: &str, peer: SocketAddr, proof: fn(String) -> AuthMethod) -> Option<Self> {
        let TokenHolder { name, role, credential } = app.sessions.touch(token)?;
        let actor = Actor { name, peer };
        let holder = actor.clone();
        let session = token.to_owned();
        let credential = credential
            .and(app.credential(move |app| app.sessions.touch(&session).is_some() && app.web_listener.admits(&holder)));
        credential.holds().then(|| Self { actor, role, proof: proof(token.to_owned()), credential })
    }

    async fn from_key(app: &Arc<App>, pair: &str, peer: SocketAddr, is_browser: bool) -> Option<Self> {
        let pair = String::from_utf8(BASE64_STANDARD.decode(pair).ok()?).ok()?;
        let (name, secret) = pair.split_once(':')?;
        let actor = Actor { name: name.into(), peer };
        let Some(key) = keys::find(app.console.node(), &app.policy.read().keys, name) else {
            // A browser may be sending credentials meant for a reverse proxy.
            if !is_browser {
                app.console.note_refusal(&actor, "unknown or deleted API key");
            }
            return None;
        };
        let is_correct = digest(secret) == key.sha256;
        if is_correct {
            app.console.record_sign_in(&actor, "signed in with an API key");
        } else {
            app.console.note_refusal(&actor, "invalid API key secret");
        }
        if key.is_from_file {
            app.web_listener.throttle(&actor, secret, is_correct).await;
        }
        let role = key.role;
        let holder = actor.clone();
        let stored = Credential::with_secret(key.secret_ref(name), || true);
        let is_current = app.credential(move |app| {
            let present = keys::find(app.console.node(), &app.policy.read().keys, &holder.name);
            present.as_ref() == Some(&key) && app.web_listener.admits(&holder)
        });
        let credential = stored.and(is_current);
        (is_correct && credential.holds()).then_some(Self { actor, role, proof: AuthMethod::Key, credential })
    }
}

fn is_browser(headers: &HeaderMap) -> bool {
    headers.contains_key("sec-fetch-site") || cookies(headers).next().is_some()
}

/// Browsers share cookies across ports, so the name includes the port that the browser connects to, which may be a
/// tunnel's.
fn cookie_name(headers: &HeaderMap) -> String {
    let port = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok()?.port_u16());
    format!("primer_{}=", port.unwrap_or(0))
}

fn cookies(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let name = cookie_name(headers);
    headers
        .get_all(COOKIE)
        .iter()
        .filter_map(|line| std::str::from_utf8(line.as_bytes()).ok())
        .flat_map(|line| line.split(';'))
        .filter_map(move |pair| pair.trim().strip_prefix(&name))
}

pub(crate) fn set_cookie(app: &App, headers: &HeaderMap, token: &str) -> [(HeaderName, String); 1] {
    let secure = if app.web_listener.tls().is_some() { "; Secure" } else { "" };
    [(SET_COOKIE, format!("{}{token}; Path=/; HttpOnly; SameSite=Strict{secure}", cookie_name(headers)))]
}
