//! Handles subscriptions in their stored form, as read from the store or received from another node.

use std::sync::Arc;

use primer_core::address::FilterAddress;
use primer_mqtt::codec::packet::QoS;

use super::subscribe;
use crate::{
    schema::{self, ShareRef, SubscriptionRecord},
    session::{
        RoutedSubscription, SharedSession,
        feed::log_feed::{LogFeed, RecordSelection},
        hub::{Hub, Plane},
        subscription_rights::{self, split},
    },
};

/// Returns the stored form of one of the session's subscriptions.
pub(crate) fn get(plane: &Plane, session: &SharedSession, whole: &str) -> Option<Box<[u8]>> {
    let (filter, group) = split(whole);
    let routed = plane.routes.read().get(filter, group, session.key).map(|entry| (entry.options, entry.id));
    routed
        .map(|(options, id)| SubscriptionRecord::new(options, id, None).to_bytes())
        .or_else(|| session.lock().consuming.as_ref()?.stored(whole))
}

/// Adds a subscription that is already in the store.
pub(crate) fn restore(hub: &Hub, session: &Arc<SharedSession>, whole: &str, value: &[u8]) {
    let Some(record) = SubscriptionRecord::read(value) else { return };
    let Some(options) = record.options() else { return };
    let id = record.id;
    let (filter, group) = split(whole);
    let address = hub.settings.address_of(whole);
    let mut state = session.lock();
    match (address, record.bookmark()) {
        (Some(FilterAddress::Queue { form, .. }), _) => {
            state.consuming.get_or_insert_default().add(whole, form, options.qos, id);
        }
        (Some(FilterAddress::Log { name, group, form, .. }), Some(bookmark)) => {
            let feed = state.consuming.get_or_insert_default().add(whole, form, options.qos.min(QoS::AtLeastOnce), id);
            if !feed.is_open() {
                feed.log = Some(Box::new(LogFeed::stored(
                    RecordSelection { log: name, group, filter: form.suffix },
                    bookmark,
                )));
            }
        }
        (Some(FilterAddress::Invalid(advice)), _) => {
            hub.stats.denials.log(hub.plane.clock.now_ms(), || {
                tracing::info!(
                    parent: None,
                    client = &*session.client_id,
                    filter = whole,
                    error = advice,
                    "cannot deliver messages to subscription"
                );
            });
        }
        _ => {}
    }
    state.add_subscription(whole);
    state.permissions.check_filter(&hub.settings, &hub.access, whole);
    drop(state);
    if subscription_rights::is_routed(&hub.plane.node, address) {
        let share = group.map(|group| Arc::new(ShareRef { group: group.into(), filter: filter.into() }));
        let entry = RoutedSubscription { session: Arc::clone(session), options, id, share };
        hub.plane.routes.subscribe(session.key, std::iter::once((filter, group, entry)));
        session.lock().announce(hub, whole);
    }
}

/// Adds or removes a subscription, both in memory and in the store.
pub(crate) fn set(hub: &Hub, session: &Arc<SharedSession>, whole: &str, value: Option<&[u8]>) {
    match value {
        Some(value) => restore(hub, session, whole, value),
        None => {
            subscribe::unroute(&hub.plane, session, &[whole]);
            subscribe::remove(&hub.plane, &mut session.lock(), whole);
        }
    }
    let mut state = session.lock();
    if let (Some(durable), Some(storage)) = (&mut state.durable, hub.plane.storage()) {
        match value {
            Some(value) => durable.put(schema::filter_key(whole), value.into()),
            None => durable.remove(schema::filter_key(whole)),
        }
        durable.sync_soon();
        durable.note(storage);
    }
    state.account(&hub.plane);
}
