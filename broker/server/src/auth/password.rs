//! Checks the username and password in a CONNECT against the device registry, the auth providers, or the authenticator.

use std::sync::Arc;

use primer_access::device_secret::looks_like_secret;
use primer_mqtt::ReasonCode;

use super::login_throttle::LoginAttempt;
use crate::{
    access::{AuthDecision, AuthRequest, Denial, Grant, Verification},
    access_control::AccessControl,
    device_service::DeviceLogin,
    session::hub::Plane,
    transport::origin::ConnectionOrigin,
};

/// The CONNECT fields that an authenticator needs.
pub(crate) struct LoginRequest {
    pub(crate) client_id: Arc<str>,
    pub(crate) username: Option<Arc<str>>,
    pub(crate) password: Option<Vec<u8>>,
    pub(crate) origin: ConnectionOrigin,
}

/// Result of a successful login.
pub(crate) struct AcceptedLogin {
    /// The registered device's ID, which replaces the client ID in the CONNECT.
    pub(crate) client_id: Option<Arc<str>>,
    pub(crate) username: Option<Arc<str>>,
    pub(crate) verification: Verification,
    pub(crate) grant: Option<Grant>,
}

impl LoginRequest {
    /// Accepts or rejects the client.
    pub(crate) async fn check(
        self,
        plane: &Plane,
        access: &AccessControl,
        turn: Option<&LoginAttempt<'_>>,
    ) -> Result<AcceptedLogin, Denial> {
        let username = self.username.clone();
        let attempt = self.attempt();
        let registry = access.devices.service().filter(|_| !attempt.is_certified);
        if let Some(DeviceLogin { names, grant }) = registry.and_then(|devices| devices.log_in(&attempt)).transpose()? {
            let verification = if names.is_some() { Verification::Proven } else { Verification::Claimed };
            let (client_id, username) = names.map_or((None, username), |(id, user)| (Some(id), Some(user)));
            return Ok(AcceptedLogin { client_id, username, verification, grant: Some(grant) });
        }
        let decision = match access.authenticator.consult(&plane.node, &attempt) {
            Some(asking) => asking.await,
            None => AuthDecision::NotMine(None),
        };
        match decision {
            AuthDecision::Yes { user, grant } => {
                let verification = if user.is_some() { Verification::Proven } else { Verification::Claimed };
                // Drop an unverified username: rules, events and operators would mistake it for the real user.
                Ok(AcceptedLogin { client_id: None, username: user, verification, grant: Some(grant) })
            }
            AuthDecision::No(denial) | AuthDecision::NotMine(Some(denial)) => Err(denial),
            AuthDecision::NotMine(None) => match self.authenticate(access, turn).await {
                Ok(verification) => Ok(AcceptedLogin { client_id: None, username, verification, grant: None }),
                Err(reason) => Err((reason, "authentication failed")),
            },
        }
    }

    /// Calls the authenticator. Slow authenticators run on a blocking thread, with limited concurrency, so they don't
    /// stall other work.
    async fn authenticate(
        self,
        access: &AccessControl,
        turn: Option<&LoginAttempt<'_>>,
    ) -> Result<Verification, ReasonCode> {
        if !access.authenticator.is_slow() {
            return access.authenticator.authenticate(&self.attempt());
        }
        let permit = match turn {
            Some(turn) => Some(turn.core().await),
            None => None, // without a user name, there is no password to check
        };
        let authenticator = Arc::clone(&access.authenticator);
        let check = primer::frontend::system::spawn_blocking(move || {
            let _permit = permit;
            authenticator.authenticate(&self.attempt())
        });
        check.await.unwrap_or(Err(ReasonCode::UNSPECIFIED_ERROR))
    }

    fn attempt(&self) -> AuthRequest<'_> {
        let Self { client_id, username, password, origin } = self;
        AuthRequest {
            client_id,
            username: username.as_deref(),
            password: password.as_deref(),
            peer: origin.peer,
            listener: origin.listener.name(),
            is_certified: origin.certified.is_some(),
            allow_anonymous: origin.listener.allow_anonymous(),
            is_operator: origin.is_operator,
        }
    }
}

/// Returns true if the login contains a device secret known to the registry. The username is used if it looks like a
/// secret; otherwise the password is.
pub(crate) fn is_device(access: &AccessControl, username: &str, password: &[u8]) -> bool {
    let secret = if looks_like_secret(username) { username.as_bytes() } else { password };
    access.devices.service().is_some_and(|registry| registry.is_secret(secret))
}
