//! Permissions of a client to read the messages of its session.
//!
//! Most clients may read all messages of their subscriptions, and only a flag is checked for them. For other clients,
//! each message is checked twice: when it is published, if the reader is known, and when it leaves the queue, because
//! the client or its rights may have changed by then. Messages leased from a queue are not checked: consuming is a
//! separate right, which is checked when the consumer joins. Records of a log are checked when the session takes them.

use std::sync::Arc;

use super::filters::Filters;
use crate::{
    access::Identity,
    access_control::AccessControl,
    session::{delivery::Queued, subscription_rights::is_readable},
    settings::Settings,
};

/// Client whose rights apply to the messages of a session.
#[derive(Debug, Default)]
pub(crate) struct ReadRights {
    /// Identity of the client that is connected or was connected last, also before a restart. `None` if there was none.
    reader: Option<Arc<Identity>>,
    /// True if the client may not read all messages of its subscriptions or of the queue. Each message is then checked.
    is_restricted: bool,
}

impl ReadRights {
    /// Sets the identity of the client. Returns true if the user or the grant has changed, or was unknown.
    pub(crate) fn set_reader(&mut self, identity: &Arc<Identity>) -> bool {
        let before = self.reader.replace(Arc::clone(identity));
        before.is_none_or(|before| {
            (&before.username, before.verification) != (&identity.username, identity.verification)
                || !before.has_grant_of(identity)
        })
    }

    /// Has each message checked from now on.
    pub(crate) const fn restrict(&mut self) {
        self.is_restricted = true;
    }

    /// Has each message checked from now on, unless the client may read all messages of a new filter.
    pub(crate) fn check_filter(&mut self, settings: &Settings, access: &AccessControl, whole: &str) {
        self.is_restricted |=
            self.reader_with_rules(access).is_some_and(|reader| !may_read_all(settings, access, reader, whole));
    }

    /// Checks all filters again. `has_changed` is true if the rights or the user may have changed: queued messages may
    /// then be unreadable, even if all filters are readable. The session stays restricted until they are gone.
    pub(crate) fn check_all(
        &mut self,
        settings: &Settings,
        access: &AccessControl,
        filters: &Filters,
        has_queued: bool,
        has_changed: bool,
    ) {
        let may_have_unreadable = (has_changed || self.is_restricted) && has_queued;
        self.is_restricted = self.reader_with_rules(access).is_some_and(|reader| {
            may_have_unreadable || filters.any(|whole| !may_read_all(settings, access, reader, whole))
        });
    }

    /// Returns the identity of the client that is connected or was connected last.
    pub(crate) const fn reader(&self) -> Option<&Arc<Identity>> {
        self.reader.as_ref()
    }

    /// Returns the client if any rule of the ACL limits it, whatever its subscriptions are.
    pub(crate) fn reader_with_rules(&self, access: &AccessControl) -> Option<&Identity> {
        self.reader.as_deref().filter(|reader| access.decider.restricts(reader))
    }

    /// Returns the identity whose rights have to be checked for each message, if any.
    pub(crate) fn restricted_reader(&self) -> Option<&Arc<Identity>> {
        self.reader.as_ref().filter(|_| self.is_restricted)
    }

    /// Returns true if the client may read a message of this topic, which matches one of its filters.
    #[inline]
    pub(crate) fn may_read(&self, access: &AccessControl, topic: &str) -> bool {
        self.restricted_reader().is_none_or(|reader| access.decider.may_read(reader, topic))
    }

    /// Returns true if a queued message may be sent. Messages that are only in the store are checked after loading.
    #[inline]
    pub(super) fn may_send(&self, access: &AccessControl, item: &Queued) -> bool {
        match (self.restricted_reader(), &item.message) {
            (Some(reader), Some(message)) if item.lease.is_none() => access.decider.may_read(reader, message.topic()),
            _ => true,
        }
    }

    /// Returns true if another user has opened the session under the newcomer's own name. The newcomer then gets
    /// a new session.
    pub(crate) fn is_planted(&self, access: &AccessControl, newcomer: &Identity) -> bool {
        let owner = self.reader.as_ref().filter(|owner| access.authenticator.may_stay(owner));
        let (Some(owner), Some(user)) = (owner.and_then(|owner| owner.proven()), newcomer.proven()) else {
            return false;
        };
        let is_device = newcomer.grant.as_ref().is_some_and(|grant| grant.revision.is_some());
        owner != user && (is_device || user == &*newcomer.client_id)
    }
}

fn may_read_all(settings: &Settings, access: &AccessControl, reader: &Identity, whole: &str) -> bool {
    is_readable(&*access.decider, settings.options().dialect, reader, whole)
}
