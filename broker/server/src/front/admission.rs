//! Check of the user name and password of a CONNECT: by the authorities, or else by the authenticator itself.

use std::sync::Arc;

use primer_mqtt::ReasonCode;

use crate::{
    access::{Attempt, Denial, Grant, Ruling, Standing},
    front::{listener::Origin, login_throttle::LoginAttempt},
    hub::Hub,
};

/// Contents of a CONNECT that an authenticator needs.
pub(super) struct Login {
    pub(super) client_id: Arc<str>,
    pub(super) username: Option<Arc<str>>,
    pub(super) password: Option<Vec<u8>>,
    pub(super) origin: Origin,
}

/// Result of a successful login.
pub(super) struct Admission {
    pub(super) username: Option<Arc<str>>,
    pub(super) standing: Standing,
    pub(super) grant: Option<Grant>,
}

impl Login {
    /// Admits or refuses the client.
    pub(super) async fn check(self, hub: &Hub, turn: Option<&LoginAttempt<'_>>) -> Result<Admission, Denial> {
        let (username, attempt) = (self.username.clone(), self.attempt());
        let ruling = match hub.authenticator.consult(&hub.plane.node, &attempt) {
            Some(asking) => asking.await,
            None => Ruling::NotMine(None),
        };
        match ruling {
            Ruling::Yes { user, grant } => {
                let standing = if user.is_some() { Standing::Proven } else { Standing::Claimed };
                // Rules, events and operators would take an unproven name for the user of that name.
                Ok(Admission { username: user, standing, grant: Some(grant) })
            }
            Ruling::No(denial) | Ruling::NotMine(Some(denial)) => Err(denial),
            Ruling::NotMine(None) => match self.authenticate(hub, turn).await {
                Ok(standing) => Ok(Admission { username, standing, grant: None }),
                Err(reason) => Err((reason, "check the user name and the password")),
            },
        }
    }

    /// Calls the authenticator. If it is slow, the call runs on a thread of its own, and only a few at a time, so that
    /// other work can continue.
    async fn authenticate(self, hub: &Hub, turn: Option<&LoginAttempt<'_>>) -> Result<Standing, ReasonCode> {
        if !hub.authenticator.is_slow() {
            return hub.authenticator.authenticate(&self.attempt());
        }
        let permit = match turn {
            Some(turn) => Some(turn.core().await),
            None => None, // without a user name, there is no password to check
        };
        let authenticator = Arc::clone(&hub.authenticator);
        let check = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            authenticator.authenticate(&self.attempt())
        });
        check.await.unwrap_or(Err(ReasonCode::UNSPECIFIED_ERROR))
    }

    fn attempt(&self) -> Attempt<'_> {
        let Self { client_id, username, password, origin } = self;
        Attempt {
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
