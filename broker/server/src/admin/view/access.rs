//! Accounts and permissions, evaluated by the same code that authorizes connected clients.

use super::BrokerView;
use crate::{
    access::{Identity, TopicAction},
    access_control::AccessControl,
    admin::effective_rights,
};

/// # Accounts and permissions
impl BrokerView {
    /// Returns the rule that denies a publish to a topic or a subscription to a filter, or `None` if it is allowed.
    #[must_use]
    pub fn denial(&self, identity: &Identity, topic: &str, action: TopicAction) -> Option<String> {
        effective_rights::denial(&self.hub.settings, &self.hub.access, identity, topic, action)
    }

    /// Returns the rule that withholds a topic's messages from a subscriber, or `None` if they are delivered. An
    /// allowed filter can match topics that the client may not read.
    #[must_use]
    pub fn delivery_denial(&self, identity: &Identity, topic: &str) -> Option<String> {
        let decider = &self.hub.access.decider;
        (!decider.may_read(identity, topic)).then(|| decider.explain(identity, topic, TopicAction::Read))
    }

    /// Returns the identity that a user or device would have after logging in. `None` is an anonymous client.
    #[must_use]
    pub fn identity_of(&self, user: Option<&str>) -> Identity {
        effective_rights::identity(&self.hub.access, user)
    }

    /// Returns true if the name belongs to a user with a password, or to a registered device.
    #[must_use]
    pub fn has_account(&self, name: &str) -> bool {
        let AccessControl { authenticator, devices, .. } = &self.hub.access;
        authenticator.guard().map_or_else(|| authenticator.knows_user(name), |guard| guard.has_account(name))
            || devices.service().is_some_and(|service| service.login_for_device(name).is_some())
    }

    /// Returns true if a token issuer or an auth hook can admit users, which the broker cannot list.
    #[must_use]
    pub fn has_external_users(&self) -> bool {
        self.hub.access.authenticator.guard().is_some_and(|guard| !guard.in_force().authorities.is_empty())
    }
}
