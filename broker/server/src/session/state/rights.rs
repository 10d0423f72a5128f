//! Permissions of a client to read the messages of its session.
//!
//! Most clients may read all messages of their subscriptions, and only a flag is checked for them. For other clients,
//! each message is checked twice: when it is published, if the reader is known, and when it leaves the queue, because
//! the client or its rights may have changed by then. Messages leased from a queue are not checked: consuming is a
//! separate right, which is checked when the consumer joins. Records of a log are checked when the session takes them.

use std::sync::Arc;

use primer::drops::Reason;
use primer_core::backlog::Position;
use primer_mqtt::ReasonCode;

use super::SessionState;
use crate::{
    access::Identity,
    hub::{Hub, Timer},
    limits::SWEEP_INTERVAL,
    schema,
    session::{delivery::Queued, subscription_rights::is_readable},
};

impl SessionState {
    /// Sets the identity of the connected client. Returns true if the user or the grant has changed, or was unknown.
    pub(crate) fn read_by(&mut self, hub: &Hub, identity: &Arc<Identity>) -> bool {
        self.membership.join(&hub.parties, identity);
        let before = self.reader.replace(Arc::clone(identity));
        before.is_none_or(|before| {
            (&before.username, before.standing) != (&identity.username, identity.standing)
                || !before.has_grant_of(identity)
        })
    }

    /// Restores the identity of the client that was connected last before a restart.
    pub(crate) fn was_read_by(&mut self, hub: &Hub, mut identity: Identity) {
        if identity.client_id == self.client_id {
            identity.client_id = Arc::clone(&self.client_id); // one copy of the text
        }
        self.membership.join(&hub.parties, &identity);
        self.will.iter_mut().for_each(|will| will.set_user(&identity));
        self.reader = Some(Arc::new(identity));
        self.ask_anew(hub, true);
        self.ask_about_will(hub);
    }

    /// Returns true if `newcomer` has to be refused because the session belongs to another user.
    pub(crate) fn is_anothers(&self, hub: &Hub, newcomer: &Identity) -> bool {
        let Some(owner) = self.reader.as_ref().filter(|_| !self.is_expired(hub.plane.clock.now_ms())) else {
            return false;
        };
        let is_anothers = !hub.may_take_over(owner, newcomer);
        if is_anothers {
            let name =
                |identity: &Identity| identity.username.as_deref().unwrap_or_default().escape_debug().to_string();
            let client = newcomer.client_id.escape_debug();
            let user = name(newcomer);
            let owner = name(owner);
            let what = format_args!("CONNECT of {client} as user '{user}': its session is that of user '{owner}'");
            hub.denials.tell(hub.plane.clock.now_ms(), what);
        }
        is_anothers
    }

    /// Returns true if another user has opened the session under the newcomer's own name. The newcomer then gets
    /// a new session.
    pub(crate) fn is_planted(&self, hub: &Hub, newcomer: &Identity) -> bool {
        let owner = self.reader.as_ref().filter(|owner| hub.authenticator.may_stay(owner));
        let (Some(owner), Some(user)) = (owner.and_then(|owner| owner.proven()), newcomer.proven()) else {
            return false;
        };
        let is_device = newcomer.grant.as_ref().is_some_and(|grant| grant.revision.is_some());
        owner != user && (is_device || user == &*newcomer.client_id)
    }

    /// Checks the subscriptions again. `has_changed` is true if the rights or the user may have changed: queued
    /// messages may then be unreadable, even if all subscriptions are readable. The session stays restricted until
    /// these messages are gone.
    pub(crate) fn ask_anew(&mut self, hub: &Hub, has_changed: bool) {
        let is_left = (has_changed || self.is_restricted) && !self.queue.is_empty();
        self.is_restricted =
            self.reader.as_ref().filter(|reader| hub.decider.restricts(reader)).is_some_and(|reader| {
                let is_readable = |whole: &str| is_readable(&*hub.decider, hub.options.load().dialect, reader, whole);
                is_left || self.subscriptions.any(|whole| !is_readable(whole))
            });
        if has_changed {
            self.announce_all(hub);
        }
    }

    /// Applies changed rights. Disconnects a client that may not connect any more, and stops all reading, consuming and
    /// publishing of the will that is not permitted any more.
    pub(crate) fn access_changed(&mut self, hub: &Hub) {
        self.check_login(hub);
        self.ask_anew(hub, true);
        if self.is_connected() {
            self.join_queues_anew(hub);
            self.wake();
        }
    }

    /// Disconnects a client whose login is revoked, and drops a will that it may not publish any more.
    pub(crate) fn check_login(&mut self, hub: &Hub) {
        self.ask_about_will(hub);
        if let Some(reason) = self.identity().and_then(|identity| hub.revocation(identity)) {
            tracing::info!(client = &*self.client_id, "is not let in any more, and is disconnected");
            self.attachment.request_close(reason);
            self.wake();
        }
    }

    /// Disconnects a client with an expired grant, or sets the timer for the expiry. The expiry is a time of the wall
    /// clock, so the housekeeper calls this again at each sweep.
    pub(crate) fn watch_grant(&mut self, hub: &Hub) {
        let Some(end_s) = self.grant_end_s().filter(|_| self.attachment.close_reason().is_none()) else { return };
        let clock = &hub.plane.clock;
        let left_ms = end_s.saturating_mul(1000).saturating_sub(clock.unix_ms());
        if left_ms == 0 {
            self.attachment.force_close(ReasonCode::NOT_AUTHORIZED);
            self.wake();
        } else if u128::from(left_ms) <= 2 * SWEEP_INTERVAL.as_millis() {
            hub.arm(clock.now_ms() + left_ms, Timer::GrantEnd(Arc::clone(&self.client_id)));
        }
    }

    fn grant_end_s(&self) -> Option<u64> {
        self.identity()?.grant.as_ref()?.expires_unix_s
    }

    /// Drops a will that the client may not publish any more.
    pub(crate) fn ask_about_will(&mut self, hub: &Hub) {
        if let (Some(will), Some(reader)) = (&self.will, &self.reader)
            && !will.is_allowed(hub, reader)
        {
            will.give_up(hub, &self.client_id);
            self.cancel_will(hub);
            if let (Some(durable), Some(journal)) = (&mut self.durable, hub.plane.journal()) {
                durable.remove(schema::WILL.into());
                durable.note(journal);
            }
        }
    }

    /// Returns true if the session counts as a subscriber for a topic that matches one of its filters.
    pub(crate) fn takes(&self, hub: &Hub, topic: &str) -> bool {
        !self.has_ended() && (!self.is_restricted || self.may_read(hub, topic))
    }

    /// Returns true if the client may read messages of this topic.
    pub(crate) fn may_read(&self, hub: &Hub, topic: &str) -> bool {
        self.reader.as_ref().is_none_or(|reader| hub.decider.may_read(reader, topic))
    }

    /// Returns the identity of the client that is connected or was connected last.
    pub(crate) const fn reader(&self) -> Option<&Arc<Identity>> {
        self.reader.as_ref()
    }

    /// Returns the identity whose rights have to be checked for each message, if any.
    pub(super) fn restricted_reader(&self) -> Option<Arc<Identity>> {
        self.reader.clone().filter(|_| self.is_restricted)
    }

    /// Removes a message that the client may not read from the queue, and counts it.
    pub(super) fn withhold(&mut self, hub: &Hub, position: Position) {
        self.take_out(position);
        self.count_drops(hub, Reason::NotReadable, 1);
    }
}

/// Returns true if a message may be sent to `reader`. Messages that are only in the store are checked after loading.
pub(super) fn may_go(hub: &Hub, reader: Option<&Identity>, item: &Queued) -> bool {
    match (reader, &item.message) {
        (Some(reader), Some(message)) if item.lease.is_none() => hub.decider.may_read(reader, message.topic()),
        _ => true,
    }
}
