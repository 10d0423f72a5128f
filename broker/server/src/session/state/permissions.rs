//! A client's permissions to read the messages in its session.
//!
//! Most clients may read everything they subscribe to, so only a flag is checked. For the rest, each message is checked
//! twice: when it is published, if the reader is known, and when it leaves the queue, because the client or its
//! permissions may have changed by then. Messages leased from a queue are not checked, because consuming is a separate
//! permission that is checked when the consumer joins. Log records are checked when the session takes them.

use std::sync::Arc;

use super::filters::FilterSet;
use crate::{
    access::Identity,
    access_control::AccessControl,
    session::{delivery::SessionItem, subscription_rights::is_readable},
    settings::BrokerSettings,
};

/// The client whose permissions apply to a session's messages.
#[derive(Debug, Default)]
pub(crate) struct ReadPermissions {
    /// The current or most recent client's identity, even from before a restart. `None` if there has been none.
    reader: Option<Arc<Identity>>,
    /// True if the client may not be allowed to read every subscribed or queued message, so each one is checked.
    is_restricted: bool,
}

impl ReadPermissions {
    /// Sets the client's identity. Returns true if the user or grant has changed, or was previously unknown.
    pub(crate) fn set_reader(&mut self, identity: &Arc<Identity>) -> bool {
        let before = self.reader.replace(Arc::clone(identity));
        before.is_none_or(|before| {
            (&before.username, before.verification) != (&identity.username, identity.verification)
                || !before.has_same_grant(identity)
        })
    }

    /// Enables per-message checks.
    pub(crate) const fn restrict(&mut self) {
        self.is_restricted = true;
    }

    /// Enables per-message checks, unless the client may read everything that a new filter matches.
    pub(crate) fn check_filter(&mut self, settings: &BrokerSettings, access: &AccessControl, whole: &str) {
        self.is_restricted |=
            self.reader_with_rules(access).is_some_and(|reader| !may_read_all(settings, access, reader, whole));
    }

    /// Rechecks all filters. `has_changed` is true if the permissions or the user may have changed, in which case
    /// queued messages may be unreadable even if every filter is readable. The session stays restricted until they are
    /// gone.
    pub(crate) fn check_all(
        &mut self,
        settings: &BrokerSettings,
        access: &AccessControl,
        filters: &FilterSet,
        has_queued: bool,
        has_changed: bool,
    ) {
        let may_have_unreadable = (has_changed || self.is_restricted) && has_queued;
        self.is_restricted = self.reader_with_rules(access).is_some_and(|reader| {
            may_have_unreadable || filters.any(|whole| !may_read_all(settings, access, reader, whole))
        });
    }

    /// Returns the current or most recent client's identity.
    pub(crate) const fn reader(&self) -> Option<&Arc<Identity>> {
        self.reader.as_ref()
    }

    /// Returns the client if any ACL rule restricts it, regardless of its subscriptions.
    pub(crate) fn reader_with_rules(&self, access: &AccessControl) -> Option<&Identity> {
        self.reader.as_deref().filter(|reader| access.decider.restricts(reader))
    }

    /// Returns the identity whose permissions must be checked for each message, if any.
    pub(crate) fn restricted_reader(&self) -> Option<&Arc<Identity>> {
        self.reader.as_ref().filter(|_| self.is_restricted)
    }

    /// Returns true if the client may read a message on this topic, which must match one of its filters.
    #[inline]
    pub(crate) fn may_read(&self, access: &AccessControl, topic: &str) -> bool {
        self.restricted_reader().is_none_or(|reader| access.decider.may_read(reader, topic))
    }

    /// Returns true if a queued message may be sent. Messages that are only in the store are checked after loading.
    #[inline]
    pub(crate) fn may_send(&self, access: &AccessControl, item: &SessionItem) -> bool {
        match (self.restricted_reader(), &item.message) {
            (Some(reader), Some(message)) if item.lease.is_none() => access.decider.may_read(reader, message.topic()),
            _ => true,
        }
    }

    /// Returns true if another user opened the session under the newcomer's name. The newcomer then gets a fresh
    /// session.
    pub(crate) fn is_squatted(&self, access: &AccessControl, newcomer: &Identity) -> bool {
        let owner = self.reader.as_ref().filter(|owner| access.authenticator.may_stay(owner));
        let (Some(owner), Some(user)) = (owner.and_then(|owner| owner.proven()), newcomer.proven()) else {
            return false;
        };
        let is_device = newcomer.grant.as_ref().is_some_and(|grant| grant.revision.is_some());
        owner != user && (is_device || user == &*newcomer.client_id)
    }
}

fn may_read_all(settings: &BrokerSettings, access: &AccessControl, reader: &Identity, whole: &str) -> bool {
    is_readable(&*access.decider, settings.options().dialect, reader, whole)
}
