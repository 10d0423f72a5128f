//! Retained messages, which are the same at all nodes of a cluster.
//!
//! The last publish counts, wherever it was made. Its time is in the store, so that a message that was replaced or
//! deleted while a node was off does not come back with that node. The replicated table remembers the
//! deletions.

use std::sync::Arc;

use primer::internal::cluster::{Cluster, Confirmation, Forwarded, last_values::Recipient, retained::Replacement};
use primer_core::{
    commit::Refused,
    message::{Message, NEVER_MS, Parts},
};
use primer_mqtt::codec::packet::QoS;
use serde_json::json;

use super::{
    batch::Batch,
    to_retained::{self, RetainTerms},
};
use crate::{
    access,
    limits::{UNSTORED_GROWTH_BYTES_MAX, UNSTORED_TOPICS_MAX},
    publication::{Burst, Publication, RetainedChange, qos_of},
    schema,
    session::{
        Subscription,
        delivery::Delivered,
        hub::{Hub, Plane},
        replication_state::Replication,
        retained_notes::Notes,
    },
    settings::Settings,
};

/// Maximum number of refused messages that are tried again at once.
const AGAIN_MAX: usize = 1024;

/// Maximum length of a payload in the report of a partition.
const SHOWN_CHARS_MAX: usize = 200;

/// Result of a retained publish.
pub(crate) struct Retention {
    /// Answer of the local store.
    pub(crate) kept: Delivered,
    /// True if the publish has changed the row of its topic.
    pub(crate) has_row: bool,
    /// Confirmation that the publisher waits for.
    pub(crate) confirmation: Option<Arc<Confirmation>>,
}

/// Retains a message at all nodes.
pub(crate) fn retain(
    hub: &Hub,
    cluster: &Cluster,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
    change: RetainedChange,
) -> Retention {
    let mut notes = hub.replication.retained_notes.lock();
    let topic = publication.topic;
    hub.replication.before_retained(Recipient::LIVE, topic);
    let stamp = match change {
        RetainedChange::Published => cluster.next_retained_stamp(topic),
        RetainedChange::RecoveredWill => cluster.stored_will_stamp(topic),
        RetainedChange::Quiet => cluster.next_retained_stamp(topic).quiet(),
    };
    let is_known = || hub.plane.retained.get(topic).is_some() || cluster.retained(topic).is_some();
    if publication.payload.is_empty() && !is_known() && cluster.is_whole() {
        // Clients delete many topics that have no message. That counts only if a node that is away may have one.
        let kept = to_retained::keep(hub, batch, publication, RetainTerms { is_vital: false, stamp: None });
        return Retention { kept, has_row: false, confirmation: None };
    }
    let kept =
        keep(hub, batch, publication, RetainTerms { is_vital: access::is_sys(topic), stamp: Some(stamp) }, &mut notes);
    let is_refused = kept.is_err();
    let kept = to_retained::answer(&hub.plane, kept);
    let message = batch.own_message(Burst::one(publication), 0);
    if is_refused {
        if !counts_despite_refusal(&hub.plane, cluster, &notes, &message) {
            return Retention { kept, has_row: false, confirmation: None };
        }
        notes.refused.insert(topic.into(), (message.clone(), publication.qos));
    }
    let forwarded = Forwarded { message, qos: publication.qos as u8, retain: true };
    let confirmation = cluster.retain(&forwarded, stamp).filter(|_| publication.qos != QoS::AtMostOnce);
    Retention { kept, has_row: true, confirmation }
}

/// Returns true if a message that the store has refused becomes the retained one of the cluster all the same.
///
/// Subscribers get the message in any case, and the disk of one node must not keep all nodes at an older value. No
/// store is charged for such messages, so their growth and the number of new topics have limits of their own.
fn counts_despite_refusal(plane: &Plane, cluster: &Cluster, notes: &Notes, message: &Message) -> bool {
    let is_fault_of_disk = plane.storage().is_some_and(|storage| storage.takes_writes().is_err());
    let has_place = cluster.retained(message.topic()).is_some() || notes.refused.len() < UNSTORED_TOPICS_MAX;
    let stored_bytes = plane.retained.get(message.topic()).map_or(0, |stored| stored.message.len());
    let has_room = message.len() <= stored_bytes + UNSTORED_GROWTH_BYTES_MAX && !plane.budget.lacks_room_to_keep();
    is_fault_of_disk && has_place && has_room
}

/// Takes over the retained messages of topics that other nodes have changed.
pub(crate) fn take_over<'t>(hub: &Hub, topics: impl IntoIterator<Item = &'t Box<str>>) {
    let Some(cluster) = hub.plane.node.cluster() else { return };
    let mut batch = Batch::of_task(hub);
    topics.into_iter().for_each(|topic| take_over_one(hub, cluster, &mut batch, topic));
    batch.finish(hub);
    if hub.plane.budget.is_short() {
        hub.timers.wake_housekeeper(); // these messages cannot be refused, so others have to make room
    }
}

/// Makes the retained store follow the row of a topic.
///
/// The feed has chosen the last writer, so the function does not ask which stamp is higher. Local publishes change
/// store and feed under the same lock, so the row is never older than the store, and late or repeated calls do no harm.
fn take_over_one(hub: &Hub, cluster: &Cluster, batch: &mut Batch<'_>, topic: &str) {
    let recipients = live_recipients(&hub.settings, &hub.plane, cluster, topic); // the routing table is locked before the notes
    let mut notes = hub.replication.retained_notes.lock();
    let present = hub.plane.retained.get(topic);
    // Without a row, the other nodes have deleted the message, and have forgotten that while this node was cut off.
    let forgotten_deletion = || Some((None, *present.as_ref()?.stamp.as_deref()?));
    let Some((message, stamp)) = cluster.retained(topic).or_else(forgotten_deletion) else { return };
    let refused = notes.refused.remove(topic);
    let is_known = match (&message, &present) {
        (None, None) => true,
        (Some(_), Some(present)) => present.stamp.as_deref() == Some(&stamp),
        _ => false,
    };
    if is_known && refused.is_none() {
        return; // nothing to write
    }
    let (message, qos) = content_of(topic, message);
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
        hub.replication.note_conflict(json!({"retained": topic, "kept": shown(&message), "replaced": shown(before)}));
    }
    let is_late = replacement.is_late(batch.now_ms, cluster.stamp().time, &membership);
    // Subscribers also get the messages that the store refuses, and may then have any value.
    let was_refused = refused.is_some();
    let before = refused.or_else(|| present.as_ref().map(|kept| (kept.message.clone(), qos_of(kept.qos))));
    if is_late {
        let (before, qos) = before.unwrap_or_else(|| (deletion_of(topic), qos));
        let before = Forwarded { message: before, qos: qos as u8, retain: true };
        hub.replication.retained_wills.lock().handle_late_row(before, &message);
    }
    let publication = Publication::of_message(&message, qos, true, batch.now_ms);
    batch.next_burst();
    // The cluster has accepted the message. A refusal here would leave the nodes different, so `tidy` tries again.
    if keep(hub, batch, &publication, RetainTerms { is_vital: true, stamp: Some(stamp) }, &mut notes).is_err() {
        notes.refused.insert(topic.into(), (message.clone(), qos));
    } else if !replacement.is_quiet(batch.now_ms) {
        // The message of the row never arrives if a cut has dropped it at QoS 0, or if its node has died meanwhile.
        let last = (!was_refused).then(|| present.as_ref().map_or(&[][..], |kept| kept.message.payload()));
        hub.replication.note_stale(batch.now_ms, &recipients, topic, last);
    }
    batch.store(&hub.plane, Burst::one(&publication));
}

/// Records that subscribers have got a retained message of another node. No session may be locked.
pub(crate) fn after_arrival(
    plane: &Plane,
    replication: &Replication,
    now_ms: u64,
    recipients: &[Recipient],
    topic: &str,
    payload: &[u8],
) {
    replication.after_retained(&plane.node, now_ms, recipients, topic, payload);
    // The row can come on another connection. Its thread may be about to store it, and to take the message for lost.
    let stored = plane.retained.get(topic);
    if stored.as_ref().map_or(&[][..], |kept| kept.message.payload()) != payload {
        replication.note_stale(now_ms, recipients, topic, Some(payload));
    }
}

/// Returns the subscribers at this node for which the message of a topic's row is on its way, and not in a queue.
fn live_recipients(settings: &Settings, plane: &Plane, cluster: &Cluster, topic: &str) -> Vec<Recipient> {
    let qos = cluster.retained(topic).and_then(|(value, _)| value).map_or(QoS::AtMostOnce, |value| qos_of(value.qos));
    let routes = plane.routes.read();
    let has_subscriber = |recipient: &&Recipient| {
        let mut has_any = false;
        routes.matching(topic, |node| has_any |= node.direct().any(|(_, one)| is_among(recipient, one, qos)));
        has_any
    };
    let is_queued = |recipient: &Recipient| *recipient == Recipient::Unqueued && settings.options().queue_qos0;
    Recipient::LIVE.iter().filter(|recipient| !is_queued(recipient)).filter(has_subscriber).cloned().collect()
}

/// Returns true if a subscription belongs to the recipient, and may get a message at this QoS again.
pub(crate) fn is_among(recipient: &Recipient, subscription: &Subscription, qos: QoS) -> bool {
    let Subscription { session, options, .. } = subscription;
    let qos = options.qos.min(qos);
    // With No Local the value may be the client's own [MQTT-3.8.3-3]. At QoS 2 the client must get nothing twice.
    if options.no_local || qos == QoS::ExactlyOnce || !session.is_online() {
        return false;
    }
    match recipient {
        Recipient::Transient => session.lock().replica.is_none(),
        Recipient::Unqueued => qos == QoS::AtMostOnce && session.lock().replica.is_some(),
        Recipient::Session(client_id) => session.client_id == *client_id,
    }
}

/// Takes over messages that the store of this node has refused earlier.
pub(crate) fn tidy(hub: &Hub) {
    if hub.plane.storage().is_some_and(|storage| storage.admits().is_ok()) {
        let mut notes = hub.replication.retained_notes.lock();
        let again = std::iter::from_fn(|| notes.refused.pop_first()).map(|(topic, _)| topic);
        let again: Vec<Box<str>> = again.take(AGAIN_MAX).collect();
        drop(notes);
        take_over(hub, &again);
    }
}

/// Returns the retained message of a topic in the cluster, which the local store may have refused. A deletion is an
/// empty message.
pub(crate) fn of_cluster(cluster: &Cluster, topic: &str) -> Option<(Message, QoS)> {
    cluster.retained(topic).map(|(value, _)| content_of(topic, value))
}

fn content_of(topic: &str, value: Option<Forwarded>) -> (Message, QoS) {
    match value {
        Some(Forwarded { message, qos, .. }) => (message, qos_of(qos)),
        None => (deletion_of(topic), QoS::AtMostOnce),
    }
}

pub(super) fn deletion_of(topic: &str) -> Message {
    Message::new(&Parts { topic, properties: &[], payload: &[], expires_at_ms: NEVER_MS })
}

/// Changes the retained message of a topic at this node.
fn keep(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
    terms: RetainTerms,
    notes: &mut Notes,
) -> Result<Delivered, Refused> {
    let delivered = to_retained::try_to_keep(hub, batch, publication, terms)?;
    notes.refused.remove(publication.topic);
    Ok(delivered)
}

/// Returns true if a retained message in the store is deleted: the process has ended before it could remove it.
pub(crate) fn is_deleted(plane: &Plane, topic: &str, note: &[u8]) -> bool {
    let row = plane.node.cluster().and_then(|cluster| cluster.retained(topic));
    matches!(row.zip(schema::retained_stamp(note)), Some(((None, deleted), published)) if deleted > published)
}

/// Tells the other nodes about a retained message that was found in the store.
///
/// The message keeps its stored stamp, and so loses against each publish or deletion that the node has missed. A
/// message without a stamp was published while the node was in no cluster, and so after a deletion that it has saved.
pub(crate) fn restore(plane: &Plane, message: &Message, qos: u8, note: &[u8]) {
    let Some(cluster) = plane.node.cluster().filter(|_| !access::is_sys(message.topic())) else { return };
    let after_deletion = || match cluster.retained(message.topic())? {
        (None, deleted) => Some(deleted.after(deleted)),
        (Some(_), _) => None,
    };
    let stamp = schema::retained_stamp(note).or_else(after_deletion).unwrap_or_else(|| cluster.first_stamp());
    // No acknowledgement depends on the confirmation.
    let _ = cluster.retain(&Forwarded { message: message.clone(), qos, retain: true }, stamp);
}

/// Tells the cluster about all retained messages of a node that joins while it is running. Messages of the cluster are
/// later.
pub(crate) fn announce(plane: &Plane) {
    for kept in plane.retained.all() {
        restore(plane, &kept.message, kept.qos, &[]);
    }
}

/// Lets [`tidy`] store the row of a topic, which the store of this node has refused.
///
/// The row stays at the other nodes. Writing the local message back would replace what they have acknowledged since
/// this disk has failed.
pub(crate) fn store_later(plane: &Plane, replication: &Replication, topic: &str) {
    if let Some(refused) = plane.node.cluster().and_then(|cluster| of_cluster(cluster, topic)) {
        replication.retained_notes.lock().refused.insert(topic.into(), refused);
    }
}

/// Deletes the expired message of a topic at all nodes, if the message was published at this node.
///
/// The deletion is stamped just after the message, and not with the present time, so that a later publish stays even if
/// this node has not heard of it.
pub(crate) fn expire(plane: &Plane, replication: &Replication, now_ms: u64, topic: &str) {
    let Some(cluster) = plane.node.cluster() else { return };
    let _order_guard = replication.retained_notes.lock();
    if let Some((Some(present), stamp)) = cluster.retained(topic)
        && present.message.is_expired(now_ms)
        && stamp.is_by(cluster.node())
    {
        let forwarded = Forwarded { message: deletion_of(topic), qos: 0, retain: true };
        // No acknowledgement depends on the confirmation.
        let _ = cluster.retain(&forwarded, stamp.after(stamp));
    }
}
