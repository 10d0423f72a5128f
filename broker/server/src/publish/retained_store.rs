//! Updates this node's retained messages, in memory and on disk.

use std::sync::Arc;

use primer::{
    drops::reason_of,
    frontend::{cluster::Stamp, routing::RetainedMessage, storage::StoredMessage},
};
use primer_core::{address::SYS, commit::Refused};
use primer_mqtt::codec::packet::QoS;

use super::batch::PublishBatch;
use crate::{
    limits::SHOWN_BYTES_MAX,
    publication::Publication,
    schema,
    session::{
        delivery::DeliveryResult,
        hub::{Hub, Plane},
        kept_messages::{KeptAccount, KeptPool},
        uncommitted::{PendingSessionMove, RetainedReplacement},
    },
};

/// Options for a new retained message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetainTerms {
    /// True if the message is kept even when the memory budget is exhausted.
    pub(crate) ignores_budget: bool,
    /// The publish timestamp, in a cluster.
    pub(crate) stamp: Option<Stamp>,
}

/// Updates a topic's retained message. On disk, retained messages live in one of the node's internal queues.
pub(crate) fn keep(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    publication: &Publication<'_>,
    terms: RetainTerms,
) -> DeliveryResult {
    answer(&hub.plane, try_store_retained(hub, batch, publication, terms))
}

/// Returns the result for the publisher, counting any rejection.
pub(crate) fn answer(plane: &Plane, kept: Result<DeliveryResult, Refused>) -> DeliveryResult {
    kept.unwrap_or_else(|why| {
        plane.drops.add(reason_of(why), 1);
        DeliveryResult::Queued(Err(why))
    })
}

/// Updates a topic's retained message without counting a rejection.
///
/// # Errors
/// Fails if the store or memory is full, or the disk is overloaded. The previous message is kept.
pub(crate) fn try_store_retained(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    publication: &Publication<'_>,
    RetainTerms { ignores_budget, stamp }: RetainTerms,
) -> Result<DeliveryResult, Refused> {
    let message = batch.message(publication);
    // `$SYS` only describes the current process. A bridge that was connected to the previous one may be gone.
    let storage = hub.plane.storage().filter(|_| !publication.topic.starts_with(SYS));
    let is_stored = storage.is_some() && !publication.payload.is_empty();
    let account =
        KeptAccount::of(&hub.tenants, batch.client()).filter(|_| !ignores_budget && !publication.payload.is_empty());
    let cost = RetainedMessage::cost_of(&message);
    let pool = match account.as_ref().map(|account| account.find_pool(&hub.plane, &hub.tenants, cost)) {
        Some(Ok(pool)) => pool,
        Some(Err(why)) if hub.plane.retained.grows_by(&message) => return Err(why),
        Some(Err(_)) | None => KeptPool::Share,
    };
    let mut kept = None;
    if let Some(storage) = storage.filter(|_| is_stored) {
        let grows = hub.plane.retained.grows_by(&message);
        if grows { storage.admits_unevictable(&hub.plane.budget) } else { storage.admits() }?;
        let position = storage.retained.next();
        let ticket = batch.ticket(0);
        kept = Some(StoredMessage::with(position, &ticket));
    }
    let position = kept.as_ref().map(|kept| kept.position);
    let qos = publication.qos;
    let publisher = publication.publisher.filter(|id| id.len() <= SHOWN_BYTES_MAX);
    let clock = &hub.plane.clock;
    let unix_s = (stamp.map_or_else(|| clock.unix_ms(), |stamp| clock.cluster_to_unix_ms(stamp.time)) / 1_000) as u32;
    let mut moving = storage.is_some().then(|| hub.uncommitted.lock());
    let new = RetainedMessage {
        deposit: account.map(|account| Arc::new(account.deposit(&hub.tenants, pool, cost))),
        message,
        qos: qos as u8,
        kept,
        stamp: stamp.map(Box::new),
        publisher: publisher.cloned(),
        unix_s,
    };
    let published = hub.plane.retained.publish(&hub.plane.budget, new, ignores_budget || pool == KeptPool::Reserve)?;
    if published.has_deadline {
        hub.timers.wake_housekeeper();
    }
    let Some(storage) = storage else { return Ok(DeliveryResult::Queued(Ok(published.accepted))) };
    if let Some(position) = position {
        let note = schema::with_origin(schema::retained_note(qos, stamp), unix_s, publisher.map(|id| &**id));
        batch.own_destination(0, storage.retained.id, position, &note);
    }
    let before = published.replaced;
    let was_kept = before.as_ref().and_then(|before| before.kept.clone());
    let has_changed = position.is_some() || was_kept.is_some();
    if let Some(was_kept) = was_kept {
        batch.draft.when_durable(was_kept.moves(storage.retained.id));
    }
    if let Some(moving) = moving.as_mut().filter(|_| has_changed) {
        let topic = publication.topic.into();
        let replaced = RetainedReplacement { topic, position, before, inherits: false };
        batch.moved.push(moving.add(PendingSessionMove::Retained(replaced)));
    }
    // The topic may have just been cleared at QoS 0, without a sync. In a cluster, the deletion is a row that must
    // survive a restart, because another node may have a message.
    let may_be_unsaved = stamp.is_some() || storage.check_writable().is_ok();
    let awaits_earlier = !has_changed && qos != QoS::AtMostOnce && may_be_unsaved;
    if awaits_earlier {
        batch.await_earlier_drafts();
    }
    Ok(if has_changed || awaits_earlier {
        DeliveryResult::Stored
    } else {
        DeliveryResult::Queued(Ok(published.accepted))
    })
}
