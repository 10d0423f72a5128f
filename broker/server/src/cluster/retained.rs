//! Retained messages, which are the same at all nodes of a cluster.
//!
//! The last publish counts, wherever it was made. Its time is in the store, so that a message that was replaced or
//! deleted while a node was off does not come back with that node. Deletions are remembered for 7 days, and
//! for as long as a member is away.

use std::sync::Arc;

use primer::{
    cluster::{
        Cluster, Confirmation, DELETIONS_KEPT_MS, DELETIONS_MAX, Forwarded, LOST_MS, QUIET_MS, last_values::Recipient,
    },
    face::{Journal, RetainedMessage},
    journal::{Change, Draft, QueueState},
};
use primer_core::{
    commit::Refused,
    message::{Message, NEVER_MS, Parts},
};
use primer_mqtt::codec::packet::QoS;
use serde_json::json;

use super::retained_notes::Notes;
use crate::{
    access,
    hub::Hub,
    publish::{
        batch::{Batch, Burst, Publication, qos_of},
        retaining::{self, Keeping},
    },
    schema,
    session::delivery::Delivered,
};

/// Maximum number of refused messages that are tried again at once.
const AGAIN_MAX: usize = 1024;
/// Maximum length of a payload in the report of a partition.
const SHOWN_CHARS_MAX: usize = 200;

/// Retains a message at all nodes. Returns the answer of the store, and the confirmation that the publisher waits for.
pub(crate) fn retain(
    hub: &Hub,
    cluster: &Cluster,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
) -> (Delivered, Option<Arc<Confirmation>>) {
    let mut notes = hub.retained_notes.lock();
    let topic = publication.topic;
    hub.replication.before_retained(Recipient::LIVE, topic);
    let stamp = cluster.next_retained_stamp(topic);
    let is_known = || hub.plane.retained.get(topic).is_some() || cluster.retained(topic).is_some();
    if publication.payload.is_empty() && !is_known() && cluster.is_whole() {
        // Clients delete many topics that have no message. That counts only if a node that is away may have one.
        return (retaining::keep(hub, batch, publication, Keeping { is_vital: false, stamp: None }), None);
    }
    let kept =
        keep(hub, batch, publication, Keeping { is_vital: access::is_sys(topic), stamp: Some(stamp) }, &mut notes);
    let delivered = retaining::answer(hub, kept);
    if matches!(delivered, Delivered::Queued(Err(_))) {
        return (delivered, None);
    }
    let message = batch.own_message(Burst::one(publication), 0);
    let forwarded = Forwarded { message, qos: publication.qos as u8, retain: true };
    let confirmation = cluster.retain(&forwarded, stamp);
    (delivered, confirmation.filter(|_| publication.qos != QoS::AtMostOnce))
}

/// Takes over the retained messages of topics that other nodes have changed.
pub(crate) fn take_over<'t>(hub: &Hub, topics: impl IntoIterator<Item = &'t Box<str>>) {
    let Some(cluster) = hub.plane.node.cluster() else { return };
    let mut batch = Batch::of_task(hub);
    topics.into_iter().for_each(|topic| take_over_one(hub, cluster, &mut batch, topic));
    batch.finish(hub);
}

/// Makes the retained store follow the row of a topic.
///
/// The feed has chosen the last writer, so the function does not ask which stamp is higher. Local publishes change
/// store and feed under the same lock, so the row is never older than the store, and late or repeated calls do no harm.
fn take_over_one(hub: &Hub, cluster: &Cluster, batch: &mut Batch<'_>, topic: &str) {
    let has_subscribers = hub.has_subscribers(topic); // the routing table is locked before the notes
    let mut notes = hub.retained_notes.lock();
    let Some((message, stamp)) = cluster.retained(topic) else { return };
    let present = hub.plane.retained.get(topic);
    let is_known = match (&message, &present) {
        (None, None) => hub.plane.journal().is_none() || notes.deletions.get(&topic.into()).is_some(),
        (Some(_), Some(present)) => present.stamp.as_deref() == Some(&stamp),
        _ => false,
    };
    if is_known {
        return; // nothing to write
    }
    let (message, qos) = content_of(topic, message);
    let membership = cluster.membership();
    if let Some(before) = present.as_ref().filter(|before| before.message.payload() != message.payload())
        && before
            .stamp
            .as_deref()
            .is_some_and(|own| !own.is_by(stamp.node) && membership.is_of_partition(batch.now_ms, own.unix_ms))
        && membership.is_of_partition(batch.now_ms, stamp.unix_ms)
        && !hub.replication.has_will(topic)
    {
        let shown = |message: &Message| {
            String::from_utf8_lossy(message.payload()).chars().take(SHOWN_CHARS_MAX).collect::<String>()
        };
        hub.replication
            .note_conflict(json!({"retained": topic, "kept": shown(&message), "replaced": shown(&before.message)}));
    }
    // The row has waited for the end of a cut, for a third node, or for the local disk.
    let is_late =
        membership.is_healing(batch.now_ms) || cluster.stamp().unix_ms > stamp.unix_ms.saturating_add(QUIET_MS);
    if let Some(before) = present.as_ref().filter(|_| is_late) {
        hub.replication.note_replaced(before.clone(), &message);
    }
    let publication = Publication::of_message(&message, qos, true, batch.now_ms);
    batch.next_burst();
    // The cluster has accepted the message. A refusal here would leave the nodes different, so `tidy` tries again.
    if keep(hub, batch, &publication, Keeping { is_vital: true, stamp: Some(stamp) }, &mut notes).is_err() {
        notes.refused.insert(topic.into());
    } else if is_late && has_subscribers {
        note_missed(hub, batch.now_ms, present.as_ref(), &message);
    }
    batch.store(hub, Burst::one(&publication));
}

/// Notes that subscribers are left with the value before a late row, unless the message of the row still arrives.
fn note_missed(hub: &Hub, now_ms: u64, before: Option<&RetainedMessage>, new: &Message) {
    // Subscribers are not told of an expiry. The node of the publisher notices it a moment before the others.
    let is_expiry = new.payload().is_empty() && before.is_some_and(|kept| kept.message.is_expired(now_ms + LOST_MS));
    if is_expiry {
        return;
    }
    let payload = before.map_or(&[][..], |kept| kept.message.payload());
    hub.replication.note_stale(now_ms, Recipient::LIVE, new.topic(), payload);
}

/// Forgets old deletions, and takes over messages that the store of this node has refused earlier.
pub(crate) fn tidy(hub: &Hub) {
    let Some((journal, cluster)) = hub.plane.journal().zip(hub.plane.node.cluster()) else { return };
    // No deletion is due at the time 0. A member that is away would bring back what it has not seen deleted.
    let now_ms = journal.to_steady_ms(hub.plane.clock.now_ms()).filter(|_| cluster.is_whole()).unwrap_or(0);
    let mut draft = Draft::default();
    let mut again = Vec::new();
    {
        let mut notes = hub.retained_notes.lock();
        forget_deletions(journal, &mut notes, &mut draft, now_ms);
        if journal.admits().is_ok() {
            again.extend(std::iter::from_fn(|| notes.refused.pop_first()).take(AGAIN_MAX));
        }
    }
    journal.store().note(draft);
    take_over(hub, &again);
}

/// Forgets deletions that are due at `now_ms`, or too many.
fn forget_deletions(journal: &Journal, notes: &mut Notes, draft: &mut Draft, now_ms: u64) {
    let is_full = notes.deletions.len() > DELETIONS_MAX;
    while let Some(topic) = notes.deletions.pop_due(if is_full { u64::MAX } else { now_ms }) {
        draft.change(Change::Remove { queue: journal.retained.id, key: schema::deletion_key(&topic) });
        if is_full {
            return;
        }
    }
}

/// Returns the retained message of a topic in the cluster, which the local store may have refused. A deletion is an
/// empty message.
pub(super) fn of_cluster(cluster: &Cluster, topic: &str) -> Option<(Message, QoS)> {
    cluster.retained(topic).map(|(value, _)| content_of(topic, value))
}

fn content_of(topic: &str, value: Option<Forwarded>) -> (Message, QoS) {
    match value {
        Some(Forwarded { message, qos, .. }) => (message, qos_of(qos)),
        None => (deletion_of(topic), QoS::AtMostOnce),
    }
}

fn deletion_of(topic: &str) -> Message {
    Message::new(&Parts { topic, properties: &[], payload: &[], expires_at_ms: NEVER_MS })
}

/// Changes the retained message of a topic at this node, with the deletions in the store.
fn keep(
    hub: &Hub,
    batch: &mut Batch<'_>,
    publication: &Publication<'_>,
    keeping: Keeping,
    notes: &mut Notes,
) -> Result<Delivered, Refused> {
    let delivered = retaining::try_to_keep(hub, batch, publication, keeping)?;
    let (Some(journal), Some(stamp)) = (hub.plane.journal(), keeping.stamp) else { return Ok(delivered) };
    let queue = journal.retained.id;
    let topic = publication.topic;
    notes.refused.remove(topic);
    if publication.payload.is_empty() {
        let now_ms = journal.to_steady_ms(batch.now_ms).unwrap_or(0);
        notes.deletions.insert(now_ms + DELETIONS_KEPT_MS, topic.into());
        let key = schema::deletion_key(topic);
        let value = schema::deletion(stamp, now_ms);
        batch.draft.change(Change::Put { queue, key, value });
        forget_deletions(journal, notes, &mut batch.draft, 0); // only a surplus: `tidy` looks at the ages
    } else if notes.deletions.cancel(&topic.into()) {
        batch.draft.change(Change::Remove { queue, key: schema::deletion_key(topic) });
    }
    Ok(delivered)
}

/// Tells the other nodes about a retained message that was found in the store.
///
/// The message keeps its stored stamp, and so loses against each publish or deletion that the node has missed.
pub(crate) fn restore(hub: &Hub, message: &Message, qos: u8, note: &[u8]) {
    let Some(cluster) = hub.plane.node.cluster().filter(|_| !access::is_sys(message.topic())) else { return };
    let stamp = schema::retained_stamp(note).unwrap_or_else(|| cluster.first_stamp());
    // No acknowledgement depends on the confirmation.
    let _ = cluster.retain(&Forwarded { message: message.clone(), qos, retain: true }, stamp);
}

/// Tells the cluster about all retained messages of a node that joins while it is running. Messages of the cluster are
/// later.
pub(super) fn announce(hub: &Hub) {
    for kept in hub.plane.retained.all() {
        restore(hub, &kept.message, kept.qos, &[]);
    }
}

/// Restores the deletions from the store.
pub(crate) fn restore_deletions(hub: &Hub, known: &QueueState) {
    let Some(cluster) = hub.plane.node.cluster() else { return };
    let mut notes = hub.retained_notes.lock();
    for (key, value) in &known.entries {
        let Some((topic, (stamp, at_ms))) = schema::deleted_topic(key).zip(schema::read_deletion(value)) else {
            continue;
        };
        notes.deletions.insert(at_ms + DELETIONS_KEPT_MS, topic.into());
        let forwarded = Forwarded { message: deletion_of(topic), qos: 0, retain: true };
        // No acknowledgement depends on the confirmation.
        let _ = cluster.retain(&forwarded, stamp);
    }
}

/// Lets [`tidy`] store the row of a topic, which the store of this node has refused.
///
/// The row stays at the other nodes. Writing the local message back would replace what they have acknowledged since
/// this disk has failed.
pub(crate) fn store_later(hub: &Hub, topic: &str) {
    if hub.plane.node.cluster().is_some() {
        hub.retained_notes.lock().refused.insert(topic.into());
    }
}

/// Deletes the expired message of a topic at all nodes, if the message was published at this node.
///
/// The deletion is stamped just after the message, and not with the present time, so that a later publish stays even if
/// this node has not heard of it.
pub(crate) fn expire(hub: &Hub, now_ms: u64, topic: &str) {
    let Some(cluster) = hub.plane.node.cluster() else { return };
    let _order_guard = hub.retained_notes.lock();
    if let Some((Some(present), stamp)) = cluster.retained(topic)
        && present.message.is_expired(now_ms)
        && stamp.is_by(cluster.node())
    {
        let forwarded = Forwarded { message: deletion_of(topic), qos: 0, retain: true };
        // No acknowledgement depends on the confirmation.
        let _ = cluster.retain(&forwarded, stamp.after(stamp));
    }
}
