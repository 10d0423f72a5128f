//! Checks a session against the accounts and the ACL on CONNECT, after a restart, and when permissions change.

use std::sync::Arc;

use primer::drops::reason_of;
use primer_core::commit::Refused;

use super::{
    consume,
    hub::{Hub, Plane},
    state::SessionState,
    will::SessionWill,
};
use crate::{access::Identity, publication::targets, schema, stats::BrokerStats};

/// Restores the identity of the last client connected before a restart.
pub(crate) fn restore_reader(hub: &Hub, state: &mut SessionState, mut identity: Identity) {
    if identity.client_id == state.client_id {
        identity.client_id = Arc::clone(&state.client_id); // one copy of the text
    }
    state.memory.join(&hub.tenants, &identity, state.subscriptions.filters());
    state.will.set_user(&identity);
    state.permissions.set_reader(&Arc::new(identity));
    check_subscriptions(hub, state, true);
    check_will(hub, state);
}

/// Returns true if `newcomer` must be rejected because the session belongs to another user.
pub(crate) fn is_owned_by_other_user(hub: &Hub, state: &SessionState, newcomer: &Identity) -> bool {
    let Some(owner) = state.permissions.reader().filter(|_| !state.is_expired(hub.plane.clock.now_ms())) else {
        return false;
    };
    let has_other_owner = !hub.access.may_take_over(owner, newcomer);
    if has_other_owner {
        hub.stats.denials.log(hub.plane.clock.now_ms(), || {
            let _span = newcomer.span().entered();
            let owner = owner.username.as_deref().unwrap_or_default();
            tracing::info!(owner, "session belongs to another user; rejecting connection");
        });
    }
    has_other_owner
}

/// Applies changed permissions. Disconnects the client if it may no longer connect, and stops any reads, consumers and
/// will that are no longer permitted.
pub(crate) fn access_changed(hub: &Hub, state: &mut SessionState) {
    check_login(hub, state);
    check_subscriptions(hub, state, true);
    if state.is_connected() {
        consume::rejoin_queues(hub, state);
        state.attachment.wake();
    }
}

/// Rechecks the subscriptions. `has_changed` is true if the permissions or the user may have changed.
pub(crate) fn check_subscriptions(hub: &Hub, state: &mut SessionState, has_changed: bool) {
    let has_queued = !state.active.queue.is_empty();
    state.permissions.check_all(&hub.settings, &hub.access, state.subscriptions.filters(), has_queued, has_changed);
    if has_changed {
        state.announce_all(hub);
    }
}

/// Closes connections whose logins have been revoked. Visits every session.
pub(crate) fn check_logins(hub: &Hub) {
    hub.access.count_change();
    for session in hub.registry.all() {
        check_login(hub, &mut session.lock());
    }
}

/// Disconnects a client whose login has been revoked, and drops its will if that is no longer permitted.
fn check_login(hub: &Hub, state: &mut SessionState) {
    check_will(hub, state);
    if let Some(identity) = state.attachment.identity()
        && let Some(reason) = hub.access.revocation(identity)
    {
        identity.span().in_scope(|| tracing::info!("client is no longer authorized to connect; disconnecting"));
        state.attachment.request_close(reason);
        state.attachment.wake();
    }
}

/// Drops the will if the client may no longer publish it.
fn check_will(hub: &Hub, state: &mut SessionState) {
    if let (Some(will), Some(reader)) = (state.will.get(), state.permissions.reader())
        && !will.is_allowed(&hub.access, reader)
    {
        drop_denied_will(&hub.plane, &hub.stats, will, &state.client_id);
        state.cancel_will(&hub.replication);
        if let (Some(durable), Some(storage)) = (&mut state.durable, hub.plane.storage()) {
            durable.remove(schema::WILL.into());
            durable.note(storage);
        }
    }
}

/// Checks a connecting client's will. Returns false if the client must be rejected. If denied publishes are
/// dropped, only the will is dropped and the client is accepted.
pub(crate) fn admit_will(hub: &Hub, identity: &Identity, will: &mut Option<Box<SessionWill>>) -> bool {
    will.iter_mut().for_each(|will| will.set_user(identity));
    let Some(denied) = will.as_ref().filter(|will| !will.is_allowed(&hub.access, identity)) else { return true };
    let topic = denied.topic();
    let is_dropped = targets::is_plain(topic) && hub.settings.drops_denied(topic);
    hub.stats.denials.log(hub.plane.clock.now_ms(), || {
        let (qos, retain) = (denied.qos as u8, denied.retain);
        if is_dropped {
            tracing::info!(topic, qos, retain, "not authorized to publish to will topic; ignoring will message");
        } else {
            tracing::info!(topic, qos, retain, "not authorized to publish to will topic; rejecting connection");
        }
    });
    if is_dropped {
        *will = None;
    }
    is_dropped
}

/// Counts a will as dropped, because its client may no longer publish to the topic and is not connected to be
/// notified.
pub(crate) fn drop_denied_will(plane: &Plane, stats: &BrokerStats, will: &SessionWill, client_id: &str) {
    stats.denials.log(plane.clock.now_ms(), || {
        tracing::info!(
            parent: None,
            client = client_id,
            topic = will.topic(),
            "client is no longer authorized to publish; dropping will message"
        );
    });
    plane.drops.add(reason_of(Refused::NotAuthorized), 1);
}
