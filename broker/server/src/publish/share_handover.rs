//! Hands over an ended session's stored messages. Share group messages are reassigned to other members, except at QoS 2
//! [MQTT-4.8.2-5]. All others are dropped and counted.
//!
//! The session's queue is deleted after the last message has been handed over. If the process exits before then, the
//! next one finds the session and ends it again.

use primer::{
    drops::Reason,
    frontend::storage::{Draft, LoadResult, LoadedMessage, Location, Move, QueueId, StoreChange, want},
};
use primer_core::backlog::Stub;
use primer_mqtt::codec::packet::QoS;

use super::{batch::PublishBatch, share_groups};
use crate::{
    publication::{Burst, Publication},
    schema,
    session::{
        StoredRemnant,
        delivery::{DeliveryResult, SessionItem},
        hub::{Hub, Plane},
        uncommitted::{PendingSessionMove, ReassignedMessage, ShareHandover},
    },
};

/// Ends the stored part of a session. Once the draft is durable, the session cannot come back. Returns the messages to
/// hand over at that point. If there is a will, [`DueWill`](crate::session::will::DueWill) deletes the queue once the
/// will is durable.
pub(crate) fn end(
    plane: &Plane,
    draft: &mut Draft,
    StoredRemnant { mut durable, stubs, is_shared, has_will }: StoredRemnant,
) -> Option<ShareHandover> {
    let queue = durable.queue;
    if is_shared && !stubs.is_empty() {
        durable.move_changes(draft);
        mark_ended(draft, queue);
        return Some(ShareHandover { queue, taken: Vec::new(), rest: stubs, undeliverable: 0 });
    }
    plane.drops.add(Reason::SessionEnded, stubs.len() as u64);
    durable.move_changes(draft);
    if !has_will {
        draft.change(StoreChange::Drop(queue));
    }
    None
}

/// Marks a stored session as expired, in case a later process finds it before its queue is deleted.
pub(crate) fn mark_ended(draft: &mut Draft, queue: QueueId) {
    draft.change(StoreChange::Put { queue, key: schema::EXPIRY.into(), value: 0_u32.to_le_bytes().into() });
    draft.change(StoreChange::Put { queue, key: schema::GONE_AT.into(), value: schema::ENDED.to_le_bytes().into() });
}

fn reassign_stored(hub: &Hub, batch: &mut PublishBatch<'_>, stub: &Stub, loaded: &LoadedMessage) -> bool {
    let message = hub.plane.storage().and_then(|storage| schema::loaded_message(storage, stub, loaded));
    let (Some(note), Some(message)) = (schema::read_note(&loaded.note), message) else { return false };
    let Some(share) = note.share.filter(|_| note.qos != QoS::ExactlyOnce) else { return false };
    if message.is_expired(batch.now_ms) {
        return false;
    }
    reassign_message(&ReassignedMessage { message, qos: note.qos, retain: note.retain, share }, hub, batch)
}

/// Test helper that hands over stored messages in a batch that will be rejected.
#[cfg(test)]
pub(crate) fn reassign_in_batch(hub: &Hub, batch: PublishBatch<'_>, mut rest: ShareHandover, loaded: Vec<LoadResult>) {
    assert!(rest.take_next());
    reassign_loaded(rest, hub, batch, loaded);
}

/// Hands over the messages that an ended session had in memory.
pub(crate) fn reassign_from_memory(hub: &Hub, batch: &mut PublishBatch<'_>, left: Vec<SessionItem>) {
    let mut undeliverable = 0;
    let mut handed_on = Vec::new();
    for item in left {
        match (item.share, item.message) {
            (Some(share), Some(message)) if item.qos != QoS::ExactlyOnce => {
                handed_on.push(ReassignedMessage { message, qos: item.qos, retain: item.retain, share });
            }
            _ => undeliverable += 1,
        }
    }
    hub.plane.drops.add(Reason::SessionEnded, undeliverable);
    reassign_all(hub, batch, handed_on);
}

/// Retries a handover whose commit failed, using the group's current members.
pub(crate) fn retry_reassign(hub: &Hub, batch: &mut PublishBatch<'_>, handed_on: Vec<ReassignedMessage>) {
    tracing::warn!(
        count = handed_on.len(),
        "failed to reassign shared subscription messages from ended session; retrying"
    );
    reassign_all(hub, batch, handed_on);
}

fn reassign_all(hub: &Hub, batch: &mut PublishBatch<'_>, mut handed_on: Vec<ReassignedMessage>) {
    let mut undeliverable = 0;
    handed_on.retain(|message| {
        let len = batch.draft.len();
        undeliverable += u64::from(!reassign_message(message, hub, batch));
        batch.draft.len() > len // the store may still refuse the message
    });
    hub.plane.drops.add(Reason::SessionEnded, undeliverable);
    if !handed_on.is_empty() {
        batch.moves(&hub.uncommitted, PendingSessionMove::Shared(handed_on));
    }
}

/// Hands over the next few stored messages, oldest first, once the previous ones are durable. If the previous ones
/// failed, retries them.
pub(crate) fn resume_handover(mut handover: ShareHandover, hub: &Hub, is_durable: bool) {
    if is_durable {
        hub.plane.drops.add(Reason::SessionEnded, std::mem::take(&mut handover.undeliverable));
        handover.taken.clear();
    } else if !handover.taken.is_empty() {
        tracing::warn!(
            count = handover.taken.len(),
            "failed to reassign shared subscription messages from ended session; retrying"
        );
        handover.taken.drain(..).for_each(|stub| handover.rest.insert(stub));
        handover.undeliverable = 0;
    }
    load_next(handover, hub);
}

/// Loads the next few messages as soon as the cluster links have capacity.
fn load_next(mut handover: ShareHandover, hub: &Hub) {
    if let Some((links_ready, hub)) = hub.replication.await_links().zip(hub.me()) {
        return links_ready.then(move |_| load_next(handover, &hub));
    }
    if !handover.take_next() {
        return;
    }
    hub.replication.charge_links(handover.taken.iter().map(|stub| stub.cost as usize).sum());
    let wants = handover.taken.iter().map(|stub| want(handover.queue, stub)).collect();
    let (Some(taker), Some(storage)) = (hub.me(), hub.plane.storage()) else { return };
    storage.store().load(wants, move |loaded| {
        if loaded.iter().any(|entry| entry.is_unreadable) {
            return resume_handover(handover, &taker, false); // retry; the store already paused before failing
        }
        reassign_loaded(handover, &taker, PublishBatch::begin(&taker), loaded);
    });
}

fn reassign_loaded(mut handover: ShareHandover, hub: &Hub, mut batch: PublishBatch<'_>, loaded: Vec<LoadResult>) {
    for (stub, loaded) in handover.taken.iter().zip(loaded) {
        let message = loaded.message;
        let is_reassigned = message.is_some_and(|message| reassign_stored(hub, &mut batch, stub, &message));
        handover.undeliverable += u64::from(!is_reassigned);
        let at = Location::Nowhere;
        let queue = handover.queue;
        let position = stub.position.0;
        batch.draft.when_durable(Move::Gone { queue, position, at });
    }
    if handover.rest.is_empty() {
        batch.draft.when_durable(Move::Drop(handover.queue));
    }
    batch.moves(&hub.uncommitted, PendingSessionMove::Leftover(handover));
    batch.finish(hub); // the new copies and the removals are one commit
}

fn reassign_message(reassigned: &ReassignedMessage, hub: &Hub, batch: &mut PublishBatch<'_>) -> bool {
    let publication = Publication::from_message(&reassigned.message, reassigned.qos, reassigned.retain, batch.now_ms);
    !matches!(
        share_groups::reassign_message(hub, batch, Burst::one(&publication), &reassigned.share),
        DeliveryResult::Gone
    )
}
