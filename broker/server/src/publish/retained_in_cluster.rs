//! Keeps retained messages consistent across all nodes in a cluster.
//!
//! The last publish wins, whichever node it was made on. Its timestamp is stored, so a message that was replaced or
//! deleted while a node was down doesn't reappear when that node returns. The replicated table records deletions.

use std::{sync::Arc, time::Duration};

use primer::frontend::cluster::{
    Cluster, Confirmation, ForwardedMessage,
    retained::{Recipient, Replacement},
};
use primer_core::{
    commit::Refused,
    message::{Message, MessageParts, NEVER_MS},
};
use primer_mqtt::codec::packet::QoS;
use serde_json::json;

use super::{
    batch::PublishBatch,
    retained_store::{self, RetainTerms},
};
use crate::{
    access,
    limits::{UNSTORED_GROWTH_BYTES_MAX, UNSTORED_TOPICS_MAX},
    publication::{Burst, Publication, RetainedChange, qos_of},
    schema,
    session::{
        RoutedSubscription,
        delivery::DeliveryResult,
        hub::{Hub, Plane},
        replication_state::NodeReplication,
        retained_notes::RetainedRetries,
    },
    settings::BrokerSettings,
};

/// Maximum number of rejected messages retried at a time.
const RETRY_BATCH_MAX: usize = 1024;

/// Maximum length of a payload in a partition report.
const SHOWN_CHARS_MAX: usize = 200;

/// Result of a retained publish.
pub(crate) struct RetainResult {
    /// The local store's result.
    pub(crate) kept: DeliveryResult,
    /// True if the publish changed its topic's row.
    pub(crate) has_row: bool,
    /// Confirmation that the publisher waits for.
    pub(crate) confirmation: Option<Arc<Confirmation>>,
}

/// Retains a message on all nodes.
pub(crate) fn retain(
    hub: &Hub,
    cluster: &Cluster,
    batch: &mut PublishBatch<'_>,
    publication: &Publication<'_>,
    change: RetainedChange,
) -> RetainResult {
    let mut notes = hub.replication.retained_notes.lock();
    let topic = publication.topic;
    hub.replication.before_retained(Recipient::LIVE, topic);
    let stamp = match change {
        RetainedChange::Published => cluster.retained().next_stamp(topic),
        RetainedChange::RecoveredWill => cluster.retained().stored_will_stamp(topic),
        RetainedChange::Quiet => cluster.retained().next_stamp(topic).quiet(),
    };
    let is_known = || hub.plane.retained.get(topic).is_some() || cluster.retained().get(topic).is_some();
    if publication.payload.is_empty() && !is_known() && cluster.rows().is_fully_synced() {
        // Clients often clear topics that have no retained message. That only matters if an unreachable node may have
        // one.
        let kept = retained_store::keep(hub, batch, publication, RetainTerms { ignores_budget: false, stamp: None });
        return RetainResult { kept, has_row: false, confirmation: None };
    }
    let kept = keep(
        hub,
        batch,
        publication,
        RetainTerms { ignores_budget: access::is_sys(topic), stamp: Some(stamp) },
        &mut notes,
    );
    let is_refused = kept.is_err();
    let kept = retained_store::answer(&hub.plane, kept);
    let message = batch.own_message(Burst::one(publication), 0);
    if is_refused {
        if !retains_despite_rejection(&hub.plane, cluster, &notes, &message) {
            return RetainResult { kept, has_row: false, confirmation: None };
        }
        notes.refused.insert(topic.into(), (message.clone(), publication.qos));
    }
    let forwarded = ForwardedMessage { message, qos: publication.qos as u8, retain: true };
    let mut confirmation = cluster.retained().put(&forwarded, stamp).filter(|_| publication.qos != QoS::AtMostOnce);
    // `$SYS` is never stored, and no publisher is waiting for a rule's output from QoS 0 input.
    let is_promised = !access::is_sys(topic) && !publication.provenance.is_from_qos_0;
    if confirmation.is_some() && is_promised && batch.options.cluster.syncs_copies(topic) {
        // Batch the other node's syncs like the local ones, to spare its flash.
        let store = hub.plane.storage().map(|storage| storage.store());
        let delay = |messages| store.map_or(Duration::ZERO, |store| store.gather_time(batch.patience, messages));
        confirmation = Some(cluster.retained().await_synced(delay));
    }
    RetainResult { kept, has_row: true, confirmation }
}

/// Returns true if a message that the local store rejected should still become the cluster's retained message.
///
/// Subscribers receive the message regardless, and one node's disk must not pin every node to an older value. Such
/// messages aren't charged to any store, so their growth and the number of new topics are limited separately.
fn retains_despite_rejection(plane: &Plane, cluster: &Cluster, notes: &RetainedRetries, message: &Message) -> bool {
    let is_disk_fault = plane.storage().is_some_and(|storage| storage.check_writable().is_err());
    let has_place = cluster.retained().get(message.topic()).is_some() || notes.refused.len() < UNSTORED_TOPICS_MAX;
    let stored_bytes = plane.retained.get(message.topic()).map_or(0, |stored| stored.message.len());
    let has_capacity =
        message.len() <= stored_bytes + UNSTORED_GROWTH_BYTES_MAX && !plane.budget.lacks_memory_for_messages();
    is_disk_fault && has_place && has_capacity
}

/// Applies retained messages that other nodes have changed.
pub(crate) fn take_over<'t>(hub: &Hub, topics: impl IntoIterator<Item = &'t Box<str>>) {
    let Some(cluster) = hub.plane.node.cluster() else { return };
    let mut batch = PublishBatch::for_task(hub);
    topics.into_iter().for_each(|topic| apply_retained_row(hub, cluster, &mut batch, topic));
    batch.finish(hub);
    if hub.plane.budget.is_short() {
        hub.timers.wake_housekeeper(); // these messages cannot be refused, so others have to make room
    }
}

/// Updates the retained store to match a topic's row.
///
/// The feed has already picked the last writer, so there is no need to compare stamps. Local publishes update the store
/// and the feed under the same lock, so the row is never older than the store, and late or repeated calls are harmless.
fn apply_retained_row(hub: &Hub, cluster: &Cluster, batch: &mut PublishBatch<'_>, topic: &str) {
    let recipients = live_recipients(&hub.settings, &hub.plane, cluster, topic); // the routing table is locked before the notes
    let mut notes = hub.replication.retained_notes.lock();
    let present = hub.plane.retained.get(topic);
    // If there is no row, the other nodes deleted the message and dropped the tombstone while this node was cut off.
    let forgotten_deletion = || Some((None, *present.as_ref()?.stamp.as_deref()?));
    let Some((message, stamp)) = cluster.retained().get(topic).or_else(forgotten_deletion) else { return };
    let refused = notes.refused.remove(topic);
    let is_known = match (&message, &present) {
        (None, None) => true,
        (Some(_), Some(present)) => present.stamp.as_deref() == Some(&stamp),
        _ => false,
    };
    if is_known && refused.is_none() {
        return; // nothing to write
    }
    let (message, qos) = message_or_tombstone(topic, message);
    let membership = cluster.membership();
    let replacement = Replacement {
        message: &message,
        stamp,
        before: present.as_ref().map(|before| &before.message),
        stamp_before: present.as_ref().and_then(|before| before.stamp.as_deref().copied()),
    };
    if let Some(before) = replacement.before
        && replacement.is_conflict(batch.now_ms, &membership)
        && !hub.replication.retained_wills.lock().has_topic(topic)
    {
        let shown = |message: &Message| {
            String::from_utf8_lossy(message.payload()).chars().take(SHOWN_CHARS_MAX).collect::<String>()
        };
        hub.replication.record_conflict(json!({"retained": topic, "kept": shown(&message), "replaced": shown(before)}));
    }
    let is_late = replacement.is_late(batch.now_ms, cluster.rows().stamp().time, &membership);
    // Subscribers also receive messages that the store rejects, so they may have any value.
    let was_refused = refused.is_some();
    let before = refused.or_else(|| present.as_ref().map(|kept| (kept.message.clone(), qos_of(kept.qos))));
    if is_late {
        let (before, qos) = before.unwrap_or_else(|| (tombstone_message(topic), qos));
        let before = ForwardedMessage { message: before, qos: qos as u8, retain: true };
        hub.replication.retained_wills.lock().handle_late_row(before, &message);
    }
    let publication = Publication::from_message(&message, qos, true, batch.now_ms);
    batch.next_burst();
    // The cluster has accepted the message. Rejecting it here would leave the nodes inconsistent, so `tidy` retries.
    if keep(hub, batch, &publication, RetainTerms { ignores_budget: true, stamp: Some(stamp) }, &mut notes).is_err() {
        notes.refused.insert(topic.into(), (message.clone(), qos));
    } else if !replacement.is_quiet(batch.now_ms) {
        // The row's message never arrives if a partition dropped it at QoS 0, or if its node has since died.
        let last = (!was_refused).then(|| present.as_ref().map_or(&[][..], |kept| kept.message.payload()));
        hub.replication.record_stale_value(batch.now_ms, &recipients, topic, last);
    }
    batch.store(&hub.plane, Burst::one(&publication));
}

/// Records that subscribers have received a retained message from another node. Must not be called with a session
/// locked.
pub(crate) fn after_arrival(
    plane: &Plane,
    replication: &NodeReplication,
    now_ms: u64,
    recipients: &[Recipient],
    topic: &str,
    payload: &[u8],
) {
    replication.after_retained(&plane.node, now_ms, recipients, topic, payload);
    // The row can arrive on another connection, whose thread may be about to store it and assume the message was lost.
    let stored = plane.retained.get(topic);
    if stored.as_ref().map_or(&[][..], |kept| kept.message.payload()) != payload {
        replication.record_stale_value(now_ms, recipients, topic, Some(payload));
    }
}

/// Returns the local subscribers that receive a topic row's message live rather than through a queue.
fn live_recipients(settings: &BrokerSettings, plane: &Plane, cluster: &Cluster, topic: &str) -> Vec<Recipient> {
    let qos =
        cluster.retained().get(topic).and_then(|(value, _)| value).map_or(QoS::AtMostOnce, |value| qos_of(value.qos));
    let routes = plane.routes.read();
    let has_subscriber = |recipient: &&Recipient| {
        let mut has_any = false;
        routes.matching(topic, |node| {
            has_any |= node.direct().any(|(_, subscription)| matches_recipient(recipient, subscription, qos));
        });
        has_any
    };
    let is_queued = |recipient: &Recipient| *recipient == Recipient::Unqueued && settings.options().queue_qos0;
    Recipient::LIVE.iter().filter(|recipient| !is_queued(recipient)).filter(has_subscriber).cloned().collect()
}

/// Returns true if a subscription belongs to the recipient and may be sent a message at this QoS again.
pub(crate) fn matches_recipient(recipient: &Recipient, subscription: &RoutedSubscription, qos: QoS) -> bool {
    let RoutedSubscription { session, options, .. } = subscription;
    let qos = options.qos.min(qos);
    // With No Local, the value may be the client's own [MQTT-3.8.3-3]. At QoS 2, the client must never get a duplicate.
    if options.no_local || qos == QoS::ExactlyOnce || !session.is_online() {
        return false;
    }
    match recipient {
        Recipient::Transient => session.lock().replica.is_none(),
        Recipient::Unqueued => qos == QoS::AtMostOnce && session.lock().replica.is_some(),
        Recipient::Session(client_id) => session.client_id == *client_id,
    }
}

/// Retries messages that this node's store rejected earlier.
pub(crate) fn tidy(hub: &Hub) {
    if hub.plane.storage().is_some_and(|storage| storage.admits().is_ok()) {
        let mut notes = hub.replication.retained_notes.lock();
        let again = std::iter::from_fn(|| notes.refused.pop_first()).map(|(topic, _)| topic);
        let again: Vec<Box<str>> = again.take(RETRY_BATCH_MAX).collect();
        drop(notes);
        // Clients that subscribed in the meantime were sent an older value, or none.
        again.iter().for_each(|topic| hub.replication.record_replay(topic));
        take_over(hub, &again);
    }
}

/// Returns the cluster's retained message for a topic, which the local store may have rejected. A deletion is returned
/// as an empty message.
pub(crate) fn cluster_message(cluster: &Cluster, topic: &str) -> Option<(Message, QoS)> {
    cluster.retained().get(topic).map(|(value, _)| message_or_tombstone(topic, value))
}

fn message_or_tombstone(topic: &str, value: Option<ForwardedMessage>) -> (Message, QoS) {
    match value {
        Some(ForwardedMessage { message, qos, .. }) => (message, qos_of(qos)),
        None => (tombstone_message(topic), QoS::AtMostOnce),
    }
}

pub(super) fn tombstone_message(topic: &str) -> Message {
    Message::new(&MessageParts { topic, properties: &[], payload: &[], expires_at_ms: NEVER_MS })
}

/// Updates a topic's retained message on this node.
fn keep(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    publication: &Publication<'_>,
    terms: RetainTerms,
    notes: &mut RetainedRetries,
) -> Result<DeliveryResult, Refused> {
    let delivered = retained_store::try_store_retained(hub, batch, publication, terms)?;
    notes.refused.remove(publication.topic);
    Ok(delivered)
}

/// Returns true if a stored retained message was deleted, but the process exited before removing it.
pub(crate) fn is_deleted(plane: &Plane, topic: &str, note: &[u8]) -> bool {
    let row = plane.node.cluster().and_then(|cluster| cluster.retained().get(topic));
    matches!(row.zip(schema::retained_stamp(note)), Some(((None, deleted), published)) if deleted > published)
}

/// Announces a retained message found in the store to the other nodes.
///
/// The message keeps its stored stamp, so it loses to any publish or deletion that the node missed. A message without a
/// stamp was published while the node was standalone, and therefore after any deletion it has saved.
pub(crate) fn restore(plane: &Plane, message: &Message, qos: u8, note: &[u8]) {
    let Some(cluster) = plane.node.cluster().filter(|_| !access::is_sys(message.topic())) else { return };
    let after_deletion = || match cluster.retained().get(message.topic())? {
        (None, deleted) => Some(deleted.after(deleted)),
        (Some(_), _) => None,
    };
    let stamp = schema::retained_stamp(note).or_else(after_deletion).unwrap_or_else(|| cluster.rows().first_stamp());
    // No acknowledgement depends on the confirmation.
    let _ = cluster.retained().put(&ForwardedMessage { message: message.clone(), qos, retain: true }, stamp);
}

/// Announces all retained messages of a node that joins at runtime. The cluster's messages count as newer.
pub(crate) fn announce(plane: &Plane) {
    for kept in plane.retained.all() {
        restore(plane, &kept.message, kept.qos, &[]);
    }
}

/// Schedules [`tidy`] to store a topic's row after this node's store rejected it.
///
/// The row is left in place on the other nodes. Writing the local message back would overwrite what they have
/// acknowledged since this disk failed.
pub(crate) fn store_later(plane: &Plane, replication: &NodeReplication, topic: &str) {
    if let Some(refused) = plane.node.cluster().and_then(|cluster| cluster_message(cluster, topic)) {
        replication.retained_notes.lock().refused.insert(topic.into(), refused);
    }
}

/// Deletes a topic's expired message on all nodes, if it was published on this one.
///
/// The deletion is stamped just after the message rather than with the current time, so a later publish survives even
/// if this node hasn't seen it.
pub(crate) fn expire(plane: &Plane, replication: &NodeReplication, now_ms: u64, topic: &str) {
    let Some(cluster) = plane.node.cluster() else { return };
    let _order_guard = replication.retained_notes.lock();
    if let Some((Some(present), stamp)) = cluster.retained().get(topic)
        && present.message.is_expired(now_ms)
        && stamp.is_by(cluster.node())
    {
        let forwarded = ForwardedMessage { message: tombstone_message(topic), qos: 0, retain: true };
        // No acknowledgement depends on the confirmation.
        let _ = cluster.retained().put(&forwarded, stamp.after(stamp));
    }
}
