//! HTTP hook: an external service authenticates each login. While the service is unavailable, its cached responses are
//! used.

mod answer;
mod memory;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use hyper::header::HeaderValue;
use primer::Node;
use primer_broker::access::{AuthDecision, AuthRequest, Authority, Denial, Grant, Issuer, PendingDecision, ReasonCode};
use serde_json::json;
use tokio::{sync::Semaphore, time::timeout};

pub use self::memory::LoginCache;
use self::{answer::HookAnswer, memory::CachedLoginKey};
use crate::{
    options::{HookOptions, HookStyle, OptionError},
    service::ServiceClient,
};

const DENIED: Denial = (ReasonCode::BAD_USER_NAME_OR_PASSWORD, "login denied by the authentication hook");
const IGNORED: Denial =
    (ReasonCode::BAD_USER_NAME_OR_PASSWORD, "authentication hook returned `ignore` or a 4xx status");
const EXPIRED: Denial = (ReasonCode::NOT_AUTHORIZED, "authentication hook returned an `expire_at` in the past");
const BUSY: Denial = (ReasonCode::SERVER_BUSY, "too many logins are waiting for the authentication hook");
const AWAY: Denial =
    (ReasonCode::SERVER_UNAVAILABLE, "authentication hook is unavailable and no cached login was found");
const CHANGED: Denial = (
    ReasonCode::BAD_USER_NAME_OR_PASSWORD,
    "authentication hook is unavailable and the password does not match the cached login",
);

/// An authority that delegates to an HTTP service.
#[derive(Debug)]
pub struct AuthHook {
    service: ServiceClient,
    style: HookStyle,
    /// Marked as sensitive, so `Debug` hides the value.
    authorization: Option<HeaderValue>,
    timeout: Duration,
    requests: Semaphore,
    /// True if the last request got no usable response.
    is_away: AtomicBool,
    keep: Duration,
    memory: LoginCache,
}

impl AuthHook {
    /// Loads the CA certificates. Does not open a connection.
    ///
    /// # Errors
    /// Returns an error if the CA file or the header value is invalid.
    pub fn load(options: &HookOptions, memory: &LoginCache) -> Result<Self, OptionError> {
        let service = ServiceClient::new(&options.url, options.service_cafile.as_deref(), "hook.service_cafile")?;
        let authorization = options.authorization.as_ref().map(|secret| HeaderValue::from_str(&secret.0)).transpose();
        let why = "must be a valid HTTP header value".into();
        let mut authorization = authorization.map_err(|_| OptionError { key: "hook.authorization", why })?;
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));
        Ok(Self {
            service,
            style: options.style,
            authorization,
            timeout: options.timeout,
            requests: Semaphore::new(options.requests_max.min(Semaphore::MAX_PERMITS)),
            is_away: AtomicBool::new(false),
            keep: options.keep,
            memory: memory.clone(),
        })
    }

    async fn judge(&self, node: &Node, attempt: &AuthRequest<'_>) -> AuthDecision {
        // The login throttle counts attempts by user name, and JSON can only carry UTF-8.
        let (Some(user), Ok(password)) = (attempt.username, std::str::from_utf8(attempt.password.unwrap_or_default()))
        else {
            return AuthDecision::NotMine(None);
        };
        let login = CachedLoginKey::new(&self.service.url, user, attempt.client_id, password, self.keep);
        let yes = |grant| AuthDecision::Yes { user: Some(Arc::from(user)), grant };
        let is_expired = |grant: &Grant| grant.is_expired(node.backend().clock().unix_ms());
        let refusal = match self.request(attempt, password).await {
            Some(HookAnswer::Allow(grant)) if !is_expired(&grant) => {
                self.memory.remember(node, login, grant.clone());
                return yes(grant);
            }
            Some(HookAnswer::Allow(_)) => AuthDecision::No(EXPIRED),
            Some(HookAnswer::Invalid(why)) => AuthDecision::No((ReasonCode::NOT_AUTHORIZED, why)),
            Some(HookAnswer::Deny) => AuthDecision::No(DENIED),
            Some(HookAnswer::Ignore) => AuthDecision::NotMine(Some(IGNORED)),
            // Otherwise, a flood of logins could admit a user whom the service now denies.
            None if !self.is_away.load(Relaxed) => return AuthDecision::No(BUSY),
            Some(HookAnswer::Unusable(_)) | None => {
                return match self.memory.recall(node, login).await {
                    Some((true, grant)) if !is_expired(&grant) => yes(grant),
                    Some((false, _)) => AuthDecision::No(CHANGED),
                    _ => AuthDecision::No(AWAY),
                };
            }
        };
        self.memory.forget(node, login).await;
        refusal
    }

    /// Queries the service. Returns `None` if no request slot becomes free in time.
    async fn request(&self, attempt: &AuthRequest<'_>, password: &str) -> Option<HookAnswer> {
        let _permit = timeout(self.timeout, self.requests.acquire()).await.ok()?.ok()?;
        let mut body = json!({"clientid": attempt.client_id, "username": attempt.username, "password": password});
        if self.style == HookStyle::Emqx {
            body["peerhost"] = attempt.peer.ip().to_canonical().to_string().into();
            body["listener"] = attempt.listener.into();
        }
        let body = Some(Bytes::from(body.to_string()));
        let answer = match self.service.call(body, self.authorization.as_ref(), self.timeout).await {
            Ok((status, body)) => HookAnswer::read(self.style, status, &body),
            Err(why) => HookAnswer::Unusable(why),
        };
        let url = &self.service.url;
        match (&answer, self.is_away.swap(matches!(answer, HookAnswer::Unusable(_)), Relaxed)) {
            (HookAnswer::Unusable(error), false) => {
                tracing::warn!(
                    %url,
                    error = error.message.as_str(),
                    hint = error.hint.as_deref(),
                    "authentication hook failed; accepting only cached logins"
                );
            }
            (HookAnswer::Unusable(_), true) | (_, false) => {}
            (_, true) => tracing::info!(%url, "authentication hook recovered"),
        }
        Some(answer)
    }
}

impl Authority for AuthHook {
    fn issuer(&self) -> Issuer {
        Issuer::Hook
    }

    fn ask<'a>(&'a self, node: &'a Node, attempt: &'a AuthRequest<'a>) -> PendingDecision<'a> {
        Box::pin(self.judge(node, attempt))
    }
}
