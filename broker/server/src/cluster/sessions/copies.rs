//! Messages for replicated sessions, on their way from the publisher's node to the holders.
//!
//! A follower gets the messages of a burst in *bundles*, each with one frame and one answer.
//!
//! The publisher waits for all holders. If a holder falls silent or has no room, the publisher's node holds the message
//! instead, and offers it until the holders have it. [`intake`](primer::cluster::replica::intake) makes the decisions.

use std::{
    ops::Range,
    sync::Arc,
    task::{Wake, Waker},
};

use primer::{
    cluster::{
        Confirmation, NodeId, Receivers, UnderReplicated,
        last_values::Recipient,
        replica::{
            MessageId, Purpose, Report, Supply,
            bundles::{self, Piece},
            intake::{Holding, Reaction},
            wire::{Addressee, Addressees, Message as _, Notice, SessionReport},
        },
    },
    drops::{Reason, reason_of},
    journal::CommitId,
};
use primer_core::{
    commit::{Durable as _, Refused},
    message::Message,
    row::Writer,
};
use primer_mqtt::codec::packet::QoS;

use crate::{
    cluster::retained,
    hub::Hub,
    limits::BUNDLE_BYTES_MAX,
    publish::batch::{Batch, Burst, Publication},
    schema::{self, Ids},
    session::{
        delivery::{Delivered, DeliveryOptions},
        state::{copy_intake::Held, durable::ids_of},
    },
};

/// Sends the publications of a burst to the holders that the sessions have [named](Batch::address).
#[cold]
pub(crate) fn send(hub: &Hub, batch: &mut Batch<'_>, burst: Burst<'_, '_>, answer: &mut dyn FnMut(usize, Delivered)) {
    let addressings = batch.take_addressed();
    let Some(hub) = hub.me() else { return };
    for Piece { node, indexes: Range { start, end }, all } in bundles::cut_at_borders(addressings) {
        // One answer could not tell that a single message is refused: by the first holder, or for a missing copy.
        let may_refuse =
            || all.iter().any(|one| one.is_first) || batch.short(burst.first().topic) == UnderReplicated::Reject;
        let is_bundled = end - start > 1 && !may_refuse();
        let mut index = start;
        while index < end {
            let (count, more_payloads) = pack_bundle(burst, index..if is_bundled { end } else { index + 1 });
            let all = all.iter().map(|one| one.later(index - start)).collect();
            let addressees = Addressees { all, is_repair: false, more_payloads };
            let message = batch.own_message(burst, index);
            let settled = send_bundle(&hub, batch, node, message, addressees);
            if let Delivered::Elsewhere(number) = batch.elsewhere(Receivers::Awaited(settled)) {
                (index..index + count).for_each(|index| answer(index, Delivered::Elsewhere(number)));
            }
            index += count;
        }
    }
}

/// Returns the number of publications in the bundle that begins with the first of `indexes`, and the further payloads.
fn pack_bundle(burst: Burst<'_, '_>, indexes: Range<usize>) -> (usize, Vec<u8>) {
    let first = burst.get(indexes.start);
    let mut payloads = Writer::default();
    payloads.0.reserve(BUNDLE_BYTES_MAX.min((indexes.len() - 1) * first.len()));
    let mut count = 1;
    for next in indexes.skip(1).map(|index| burst.get(index)) {
        let is_alike = next.forward == first.forward && next.expires_at_ms == first.expires_at_ms;
        // Each message counts whole, because the receiver stores topic and properties with each.
        if !is_alike || (count + 1) * first.len().max(next.len()) > BUNDLE_BYTES_MAX {
            break;
        }
        payloads.bytes(next.payload);
        count += 1;
    }
    (count, payloads.0)
}

/// Sends a message or a bundle. Returns the confirmation that their publishers wait for.
fn send_bundle(
    hub: &Arc<Hub>,
    batch: &mut Batch<'_>,
    node: NodeId,
    message: Message,
    addressees: Addressees,
) -> Arc<Confirmation> {
    let Some(cluster) = hub.plane.node.cluster() else { return Confirmation::of(0) };
    let short = batch.short(message.topic());
    let sent = cluster.send_copy(node, message.clone(), &addressees, &mut batch.wakers);
    let hub = Arc::clone(hub);
    let confirmation = Confirmation::of(1);
    let settled = Arc::clone(&confirmation);
    sent.then(move |answer| {
        let reaction = Reaction::to(answer, short, addressees.all.iter().any(Addressee::needs_copy));
        if matches!(reaction, Reaction::Reject | Reaction::StandIn) {
            let undelivered = addressees.all.iter().filter(|one| !one.needs_copy()).count();
            hub.plane.drops.add(Reason::NodeBehind, undelivered as u64);
        }
        match reaction {
            Reaction::Confirm => settled.confirm(Ok(())),
            Reaction::Withdraw(why) => {
                withdraw(&hub, node, &addressees);
                settled.confirm(Err(why));
            }
            Reaction::Reject => {
                hub.plane.drops.add(Reason::TooFewCopies, 1);
                settled.confirm(Err(Refused::TooFewCopies));
            }
            Reaction::StandIn => stand_in(&hub, &message, addressees, short, settled),
        }
    });
    confirmation
}

/// Lets the first holder end a refused message at the followers, which have accepted it.
fn withdraw(hub: &Hub, node: NodeId, addressees: &Addressees) {
    let report = |one: &Addressee| {
        let held = MessageId { writer: one.writer, number: one.number }.into();
        let report = Report { held, ..Report::empty(Purpose::Withdraw) };
        SessionReport::new(&one.client_id, one.epoch, &report, None)
    };
    let reports = addressees.all.iter().filter(|one| one.is_first).map(report).collect();
    if let Some(cluster) = hub.plane.node.cluster() {
        // No acknowledgement depends on the confirmation.
        let _ = cluster.send_notice(node, Notice { reports, ..Notice::default() });
    }
}

/// Holds a message in place of a holder, and answers the publisher once the message is stored.
fn stand_in(
    hub: &Arc<Hub>,
    message: &Message,
    mut addressees: Addressees,
    short: UnderReplicated,
    mut settled: Arc<Confirmation>,
) {
    addressees.all.retain(Addressee::needs_copy);
    let mut batch = Batch::begin(hub);
    let holding = hold_all(hub, &mut batch, message, &addressees, Supply::Spare);
    let commit = if holding.awaits_store { batch.submit_awaited(hub) } else { None };
    batch.finish(hub);
    if holding.awaits_copies(short) {
        let stored = Confirmation::of(1);
        let outer = settled;
        let both = Confirmation::all([Arc::clone(&stored), hub.replication.await_copies()]).unwrap_or_default();
        both.then(move |answer| outer.confirm(answer.unwrap_or(Ok(()))));
        settled = stored;
    } else {
        hub.count_under_replicated(holding.missing_copies());
    }
    match (holding.refused, commit) {
        (Some(why), _) => {
            hub.plane.drops.add(reason_of(why), 1);
            settled.confirm(Err(why));
        }
        (None, Some(commit)) => confirm_when_stored(hub, commit, settled),
        (None, None) => settled.confirm(Ok(())),
    }
}

/// Confirms with the outcome of a commit. Needs no runtime, because the host program may publish from any thread.
fn confirm_when_stored(hub: &Arc<Hub>, commit: CommitId, settled: Arc<Confirmation>) {
    struct Stored(Arc<Hub>, CommitId, Arc<Confirmation>);
    impl Wake for Stored {
        fn wake(self: Arc<Self>) {
            let Self(hub, commit, settled) = &*self;
            settled.confirm(
                hub.plane.journal().and_then(|journal| journal.outcome(*commit)).unwrap_or(Err(Refused::DiskFailed)),
            );
        }
    }
    let waker = Waker::from(Arc::new(Stored(Arc::clone(hub), commit, settled)));
    if !hub.plane.journal().is_some_and(|journal| journal.store().wake_when(commit, &waker)) {
        waker.wake();
    }
}

/// Holds a message of another node for the sessions that the node has named.
pub(crate) fn receive(hub: &Hub, batch: &mut Batch<'_>, message: &Message, addressees: &[u8]) -> Holding {
    let Ok(addressees) = Addressees::decode(addressees) else {
        return Holding { is_partial: true, ..Holding::default() };
    };
    let is_repair = addressees.is_repair;
    let is_merging = hub.replication.membership().is_merging(batch.now_ms);
    let supply = if is_repair { Supply::Repaired } else { Supply::Published { is_merging } };
    let mut holding = hold_all(hub, batch, message, &addressees, supply);
    holding.awaits_store |= is_repair; // a client may wait for the message, which is read from the store
    holding
}

/// Holds a message, or a bundle, for each addressed session.
fn hold_all(hub: &Hub, batch: &mut Batch<'_>, message: &Message, addressees: &Addressees, supply: Supply) -> Holding {
    let was_retained = addressees.all.iter().any(|one| schema::was_retained(&one.note));
    // Retained messages travel alone, as they do in bursts. The lengths at most double the bytes of a bundle.
    let bytes_max = if was_retained { 0 } else { 2 * BUNDLE_BYTES_MAX };
    let Some(more) = addressees.read_more_payloads(bytes_max) else {
        return Holding { is_partial: true, ..Holding::default() };
    };
    let first = Publication::of_message(message, QoS::ExactlyOnce, was_retained, batch.now_ms);
    let further = more.into_iter().map(|payload| Publication { payload, ..first });
    let publications: Vec<Publication<'_>> = std::iter::once(first).chain(further).collect();
    let burst = Burst::new(&publications).expect("a bundle has a first message");
    batch.next_burst();
    let is_unqueued_value = was_retained && addressees.all.iter().any(|one| !one.needs_copy());
    if is_unqueued_value {
        hub.replication.before_retained(&[Recipient::Unqueued], first.topic);
    }
    let mut intake = BundleIntake { hub, burst, supply, holding: Holding::default() };
    addressees.all.iter().for_each(|one| intake.hold_for(batch, one));
    if is_unqueued_value {
        retained::after_arrival(hub, batch.now_ms, &[Recipient::Unqueued], first.topic, first.payload);
    }
    batch.store(hub, burst);
    intake.holding
}

/// Bundle of messages at a holder, with the result so far.
struct BundleIntake<'r> {
    hub: &'r Hub,
    burst: Burst<'r, 'r>,
    supply: Supply,
    holding: Holding,
}

impl BundleIntake<'_> {
    /// Holds the messages for one session.
    ///
    /// A session that is unknown here, or of another epoch, makes the result partial and is no refusal. Either node may
    /// be the one that lacks the latest row, so the sender keeps the messages.
    fn hold_for(&mut self, batch: &mut Batch<'_>, one: &Addressee) {
        let Self { hub, burst, supply, ref mut holding } = *self;
        let stands_in = supply == Supply::Spare;
        let topic = burst.first().topic;
        let (Some(session), Some(mut note)) = (hub.registry.get(&one.client_id), schema::read_note(&one.note)) else {
            holding.is_partial |= one.needs_copy();
            return;
        };
        if schema::has_many_ids(&one.note) {
            note.ids = Ids::from_slice(&ids_of(hub, &session, topic));
        }
        let ids = note.ids.as_slice();
        let share = note.share.as_ref();
        let options = DeliveryOptions { qos: note.qos, retain: note.retain, ids, share, is_direct: false };
        let message_id_of =
            |index: usize| MessageId { writer: one.writer, number: one.number.saturating_add(index as u64) };
        // The sender may not know yet that the disk has failed, and will hold the message itself.
        let may_decide = || stands_in || hub.plane.journal().is_none_or(|journal| journal.takes_writes().is_ok());
        let is_first = one.is_first && may_decide();
        let mut state = session.lock();
        state.place(hub);
        let Some(replica) = state.replica.as_mut().filter(|replica| replica.note.epoch == one.epoch) else {
            holding.is_partial |= one.needs_copy();
            return;
        };
        holding.known +=
            (0..burst.len()).filter(|index| replica.messages.has_seen(message_id_of(*index))).count() as u64;
        if stands_in {
            replica.messages.offer(batch.now_ms);
        } else if one.needs_copy() && supply.is_new() {
            replica.messages.check_placement(batch.now_ms, one.placement);
        }
        // A message for the last process of this node is stale, and must not be parked between new messages.
        let is_stale = supply.is_new()
            && one.placement != replica.messages.placement()
            && hub.replication.membership().is_starting(batch.now_ms);
        let supply = if is_stale { Supply::Stale } else { supply };
        state.ensure_buffer();
        if one.needs_copy() {
            let needs_sync = is_first || hub.options.load().cluster.syncs_copies(topic);
            for index in 0..burst.len() {
                match state.hold(
                    hub,
                    batch,
                    &Held { burst, index, options, message_id: message_id_of(index), supply, is_first },
                ) {
                    Delivered::Queued(Err(why)) if is_first && !is_stale => holding.refused = Some(why),
                    Delivered::Queued(Err(_)) | Delivered::Gone => holding.is_partial = true,
                    Delivered::Stored => holding.awaits_store |= needs_sync,
                    _ => {}
                }
            }
        } else if !state.is_restricted || state.may_read(hub, topic) {
            state.send_now(hub, batch, &options, burst, 0..burst.len());
        }
        state.schedule(hub);
        session.note_room(&state);
        state.touch(hub, &mut batch.wakers);
    }
}
