//! Handles message copies on a holder of a replicated session, in three steps:
//!
//! 1. [`receive`] decodes the sessions named by the publisher's node.
//! 2. [`hold_all`] unpacks the bundle, and locks each of these sessions.
//! 3. [`hold`] adds one message to the queue of one session, and to the batch for the store.
//!
//! `cluster/arrivals.rs` then commits the batch and replies. The publisher's node enters at step 3 if it is a holder
//! itself, and at step 2 if it stands in for one. The decisions are made by
//! [`primer_sessions::admission`].

use std::sync::Arc;

use primer::{
    frontend::{
        cluster::{MessageId, retained::Recipient},
        storage::Location,
    },
    limits::COPIES_DISK_PERCENT,
};
use primer_core::{
    backlog::{OverflowPolicy, Position},
    commit::Refused,
    message::Message,
};
use primer_mqtt::codec::packet::QoS;
use primer_sessions::{
    DeliveryPath,
    admission::{HoldResult, HolderArrival, IntakeAction, StorageTarget},
    wire::{Addressee, Addressees, Message as _},
};

use super::{batch::PublishBatch, retained_in_cluster, session_queue};
use crate::{
    limits::{BUNDLE_BYTES_MAX, READY_KEPT_MAX},
    publication::{Burst, Publication},
    replication::replicas,
    schema::{self, SubscriptionIds},
    session::{
        SessionState,
        delivery::{self, DeliveryOptions, DeliveryResult, DeliverySource, SessionItem},
        hub::{Hub, Plane},
        loading::ids_of,
        state::durable::disk_health,
    },
    stats::BrokerStats,
};

/// Holds a message from another node for the sessions that node named.
pub(crate) fn receive(hub: &Hub, batch: &mut PublishBatch<'_>, message: &Message, addressees: &[u8]) -> HoldResult {
    let Ok(addressees) = Addressees::decode(addressees) else {
        return HoldResult { is_partial: true, ..HoldResult::default() };
    };
    let is_repair = addressees.is_repair;
    let is_merging = hub.replication.membership().is_merging(batch.now_ms);
    let path = if is_repair { DeliveryPath::Repaired } else { DeliveryPath::Published { is_merging } };
    let mut holding = hold_all(hub, batch, message, &addressees, path);
    holding.awaits_store |= is_repair; // a client may wait for the message, which is read from the store
    holding
}

/// Holds a message, or a bundle, for each addressed session.
pub(super) fn hold_all(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    message: &Message,
    addressees: &Addressees,
    path: DeliveryPath,
) -> HoldResult {
    let was_retained = addressees.all.iter().any(|addressee| schema::was_retained(&addressee.note));
    // Retained messages are never bundled, just as in bursts. Length prefixes at most double a bundle's size.
    let bytes_max = if was_retained { 0 } else { 2 * BUNDLE_BYTES_MAX };
    let Some(more) = addressees.read_more_payloads(bytes_max) else {
        return HoldResult { is_partial: true, ..HoldResult::default() };
    };
    let user = (!addressees.user.is_empty()).then(|| addressees.user.as_str().into());
    let first = Publication::from_message(message, QoS::ExactlyOnce, was_retained, batch.now_ms);
    let first = Publication { user: user.as_ref(), ..first };
    let further = more.into_iter().map(|payload| Publication { payload, ..first });
    let publications: Vec<Publication<'_>> = std::iter::once(first).chain(further).collect();
    let burst = Burst::new(&publications).expect("a bundle has at least one message");
    batch.next_burst();
    let is_unqueued_value = was_retained && addressees.all.iter().any(|addressee| !addressee.needs_copy());
    if is_unqueued_value {
        hub.replication.before_retained(&[Recipient::Unqueued], first.topic);
    }
    let mut intake = BundleIntake { hub, burst, path, holding: HoldResult::default() };
    addressees.all.iter().for_each(|addressee| intake.hold_for_session(batch, addressee));
    if is_unqueued_value {
        retained_in_cluster::after_arrival(
            &hub.plane,
            &hub.replication,
            batch.now_ms,
            &[Recipient::Unqueued],
            first.topic,
            first.payload,
        );
    }
    batch.store(&hub.plane, burst);
    intake.holding
}

/// A bundle being processed on a holder, with the result so far.
struct BundleIntake<'r> {
    hub: &'r Hub,
    burst: Burst<'r, 'r>,
    path: DeliveryPath,
    holding: HoldResult,
}

impl BundleIntake<'_> {
    /// Holds the messages for one session.
    ///
    /// A session that is unknown here, or has a different epoch, makes the result partial rather than a rejection.
    /// Either node may be missing the latest row, so the sender keeps the messages.
    fn hold_for_session(&mut self, batch: &mut PublishBatch<'_>, addressee: &Addressee) {
        let Self { hub, burst, path, ref mut holding } = *self;
        let stands_in = path == DeliveryPath::Spare;
        let topic = burst.first().topic;
        let (Some(session), Some(mut note)) =
            (hub.registry.get(&addressee.client_id), schema::read_note(&addressee.note))
        else {
            holding.is_partial |= addressee.needs_copy();
            return;
        };
        if schema::has_many_ids(&addressee.note) {
            note.ids = SubscriptionIds::from_slice(&ids_of(&hub.plane, &session, topic));
        }
        let ids = note.ids.as_slice();
        let share = note.share.as_ref();
        let options = DeliveryOptions {
            qos: note.qos,
            retain: note.retain,
            ids,
            share,
            source: DeliverySource::OtherNode,
            shares_frames: false,
            message_id: None,
        };
        let message_id_of = |index: usize| MessageId {
            writer: addressee.writer,
            number: addressee.number.saturating_add(index as u64),
        };
        // The sender may not know yet that the disk has failed, and will hold the message itself.
        let may_decide = || stands_in || hub.plane.storage().is_none_or(|storage| storage.check_writable().is_ok());
        let is_first = addressee.is_first && may_decide();
        let mut state = session.lock();
        replicas::place(hub, &mut state);
        let Some(replica) = state.replica.as_mut().filter(|replica| replica.note.epoch == addressee.epoch) else {
            holding.is_partial |= addressee.needs_copy();
            return;
        };
        holding.known +=
            (0..burst.len()).filter(|index| replica.messages.has_seen(message_id_of(*index))).count() as u64;
        if stands_in {
            replica.messages.offer(batch.now_ms);
        } else if addressee.needs_copy() && path.is_new() {
            replica.messages.check_placement(batch.now_ms, addressee.placement);
        }
        // A message meant for this node's previous process is stale, and must not be parked among new messages.
        let is_stale = path.is_new()
            && addressee.placement != replica.messages.placement()
            && hub.replication.membership().is_starting(batch.now_ms);
        let path = if is_stale { DeliveryPath::Stale } else { path };
        state.ensure_buffer();
        if addressee.needs_copy() {
            let needs_sync = is_first || hub.settings.options().cluster.syncs_copies(topic);
            for index in 0..burst.len() {
                let held = HeldMessage { burst, index, options, message_id: message_id_of(index), path, is_first };
                match hold(hub, batch, &mut state, &held) {
                    DeliveryResult::Queued(Err(why)) if is_first && !is_stale => holding.refused = Some(why),
                    DeliveryResult::Queued(Err(_)) | DeliveryResult::Gone => holding.is_partial = true,
                    DeliveryResult::Stored => holding.awaits_store |= needs_sync,
                    _ => {}
                }
            }
        } else if state.permissions.may_read(&hub.access, topic) {
            session_queue::send_now(hub, batch, &mut state, &options, burst, 0..burst.len());
        }
        state.schedule(&hub.replication);
        session.update_capacity(&state);
        state.touch(&hub.plane, &mut batch.wakers);
    }
}

/// A message for one holder's queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct HeldMessage<'h> {
    pub(super) burst: Burst<'h, 'h>,
    pub(super) index: usize,
    /// Delivery options, with the final QoS.
    pub(super) options: DeliveryOptions<'h>,
    pub(crate) message_id: MessageId,
    pub(super) path: DeliveryPath,
    /// True if this node applies the overflow policy to the message. Other holders only need space for it.
    pub(super) is_first: bool,
}

/// Adds a message to the queue, unless it is already held or complete.
pub(super) fn hold(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    state: &mut SessionState,
    held: &HeldMessage<'_>,
) -> DeliveryResult {
    replicas::ensure_stored(&hub.plane, &hub.registry, state);
    state.page_out_if_offline(&hub.plane);
    let arrival = HolderArrival { message_id: held.message_id, path: held.path, is_first: held.is_first };
    let under_replicated = || hub.settings.options().cluster.under_replicated(held.burst.first().topic);
    let storage = arrival.storage(
        disk_health(hub.plane.storage(), state.durable.as_deref()),
        state.is_connected(),
        under_replicated,
    );
    let capacity_check = check_capacity(&hub.plane, state, held).and_then(|()| match storage {
        StorageTarget::Disk => check_disk(&hub.plane, state, held),
        StorageTarget::Memory(_) => Ok(()),
        StorageTarget::Nowhere(why) => Err(why),
    });
    if let Some(replica) = &mut state.replica
        && let Some(replaced) = replica.messages.replace_spare(arrival, capacity_check.is_ok())
    {
        state.remove_all(&[replaced]);
    }
    let Some(replica) = &mut state.replica else { return DeliveryResult::Gone };
    replica.expect_copy(&hub.replication, batch.now_ms, held.path == DeliveryPath::Spare);
    let decision =
        replica.messages.take_in(batch.now_ms, arrival, capacity_check, state.active.queue.next_position().0);
    let refusal = storage.refusal().map(|why| DeliveryResult::Queued(Err(why)));
    let delivered = match decision {
        // Confirm a duplicate like the first copy, which may not have reached the disk yet.
        IntakeAction::Known => {
            batch.await_earlier_drafts();
            refusal.unwrap_or(if state.durable.is_some() { DeliveryResult::Stored } else { DeliveryResult::Live })
        }
        IntakeAction::Miss(why) => DeliveryResult::Queued(Err(why)),
        IntakeAction::Keep(position) => {
            let is_stored = state.durable.is_some() && storage == StorageTarget::Disk;
            let delivered = hold_copy(&hub.plane, &hub.stats, batch, state, held, Position(position), is_stored);
            refusal.unwrap_or(delivered)
        }
        IntakeAction::ByPolicy(position) => hold_by_policy(hub, batch, state, held, Position(position)),
    };
    state.store_spares(&hub.plane);
    if !arrival.decides() && state.is_connected() {
        state.pump(hub, batch.now_ms);
    }
    state.schedule(&hub.replication);
    delivered
}

/// Checks that a message fits without dropping another. A follower has twice the leader's capacity, because it learns
/// of acknowledgements late.
fn check_capacity(plane: &Plane, state: &SessionState, held: &HeldMessage<'_>) -> Result<(), Refused> {
    let Some(replica) = &state.replica else { return Ok(()) };
    let is_follower = !replica.ownership.is_leader() && !held.is_first;
    let bounds = state.active.queue.bounds();
    let share = if is_follower { 2 } else { 1 };
    let bytes = state.active.queue.bytes() + held.burst.get(held.index).len();
    if state.active.queue.len() / share >= bounds.messages_max || bytes / share > bounds.bytes_max {
        return Err(Refused::QueueFull);
    }
    let must_trim = held.is_first && bounds.overflow == OverflowPolicy::DropOldest && state.must_trim_backlog(plane);
    if must_trim || state.memory.is_exhausted(&plane.budget) { Err(Refused::MemoryFull) } else { Ok(()) }
}

/// Checks that the store has space. A copy that forces the store to evict other messages is worse than one that is
/// known to be missing.
fn check_disk(plane: &Plane, state: &SessionState, held: &HeldMessage<'_>) -> Result<(), Refused> {
    let Some(storage) = plane.storage() else { return Ok(()) };
    // On such a disk, a page is requested only when the client has nothing else to receive.
    let is_requested = held.path == DeliveryPath::Repaired;
    let is_awaited = held.is_first || state.is_connected() && (is_requested || !state.has_next());
    if !is_awaited && storage.is_above(COPIES_DISK_PERCENT) {
        return Err(Refused::DiskLimit);
    }
    storage.admits()
}

/// Queues a message the way a standalone broker would.
fn hold_by_policy(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    state: &mut SessionState,
    held: &HeldMessage<'_>,
    position: Position,
) -> DeliveryResult {
    state.active.queue.storage().skip_to(position);
    let mut delivered = DeliveryResult::Gone;
    // Record it first, because the message may be sent and completed immediately.
    if let Some(replica) = &mut state.replica {
        replica.messages.insert(position.0, held.message_id);
    }
    let options = &DeliveryOptions { message_id: Some(held.message_id), ..held.options };
    let which = std::iter::once(held.index);
    session_queue::enqueue(hub, batch, state, options, held.burst, which, &mut |_, answer| delivered = answer);
    if let Some(replica) = state.replica.as_mut().filter(|_| state.active.queue.next_position() == position) {
        match delivered {
            DeliveryResult::Queued(Err(_)) => replica.messages.remove(position.0),
            _ => replica.messages.finish(position.0), // a dead letter
        }
    }
    delivered
}

/// Queues a message that is known to fit.
fn hold_copy(
    plane: &Plane,
    stats: &BrokerStats,
    batch: &mut PublishBatch<'_>,
    state: &mut SessionState,
    held: &HeldMessage<'_>,
    position: Position,
    is_stored: bool,
) -> DeliveryResult {
    let Some(replica) = &mut state.replica else { return DeliveryResult::Gone };
    let HeldMessage { burst, index, options, message_id, .. } = *held;
    let publication = burst.get(index);
    let ids = SubscriptionIds::from_slice(options.ids);
    let cost = delivery::cost(publication.len(), &ids);
    let expires_at_ms = publication.expires_at_ms;
    let qos = options.qos;
    let retain = options.retain;
    let share = options.share.map(Arc::clone);
    let was_retained = publication.retain;
    let mut item = SessionItem { qos, retain, was_retained, ids, share, cost, expires_at_ms, ..SessionItem::blank() };
    if is_stored {
        let ticket = batch.ticket(index);
        ticket.add();
        item.at = Location::With(ticket);
    } else {
        item.message = Some(batch.own_message(burst, index));
    }
    state.active.queue.replication().insert(position, item);
    assert!(replica.messages.insert(position.0, message_id), "an admitted message must be new");
    let is_connected_elsewhere = replica.ownership.is_connected() && !replica.ownership.is_leader();
    state.record_publisher(position, publication.user, cost);
    stats.counters.repaired.add(u64::from(matches!(held.path, DeliveryPath::Stale | DeliveryPath::Repaired)));
    if state.active.queue.inspect().ready_len() > READY_KEPT_MAX || state.attachment.connected().is_none() {
        state.active.queue.memory_mut().page_out();
    }
    let Some(durable) = state.durable.as_mut().filter(|_| is_stored) else {
        return DeliveryResult::Queued(Ok(state.active.queue.confirm()));
    };
    // The node with the connection will report the client's acknowledgement, which can make the write here unnecessary.
    if qos == QoS::AtLeastOnce
        && is_connected_elsewhere
        && let Some(storage) = plane.storage()
    {
        let wait = storage.store().delivery_wait();
        durable.latency_probe.on_arrival(batch.now_ms, wait, position.0, &batch.ticket(index));
    }
    let options = DeliveryOptions { message_id: Some(message_id), ..options };
    batch.destination(index, durable.queue, position.0, &options, was_retained);
    DeliveryResult::Stored
}
