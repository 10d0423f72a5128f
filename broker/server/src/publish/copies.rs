//! Handles messages for replicated sessions on the publisher's node, in three steps:
//!
//! 1. [`address`] runs under each session's lock. It numbers the messages, chooses their holders, and holds the local
//!    node's copy. The fan-out collects the returned copies for the other holders.
//! 2. [`send`] runs after the fan-out. It sends each holder its copies in *bundles*, each with one frame and one reply.
//!    [`holder`] implements the receiving side.
//! 3. [`settle`] runs when a holder replies, and releases the acknowledgement. If the holder stops responding or is out
//!    of space, the local node first [holds the message instead](stand_in), and keeps offering it until the holders
//!    have it.
//!
//! The decisions are made by [`primer_sessions::admission`].

use std::{
    ops::Range,
    sync::Arc,
    task::{Wake, Waker},
};

use primer::{
    NodeId, UnderReplicated,
    drops::{Reason, reason_of},
    frontend::{
        cluster::{Confirmation, MessageId, Receivers},
        storage::CommitId,
    },
};
use primer_core::{
    commit::{DurableStore as _, Refused},
    message::Message,
    row::RowWriter,
};
use primer_mqtt::codec::packet::QoS;
use primer_sessions::{
    DeliveryPath, ReplicaReport, ReportPurpose,
    admission::NOT_HELD,
    bundles::{self, AddressedRange, Bundles, BurstSegment},
    wire::{Addressee, Addressees, Message as _, Notice, SessionReport},
};

use super::{
    batch::PublishBatch,
    holder::{self, HeldMessage},
};
use crate::{
    access,
    limits::BUNDLE_BYTES_MAX,
    publication::Burst,
    replication::{replicas, send_notice},
    schema,
    session::{
        SessionState,
        delivery::{DeliveryOptions, DeliveryResult, DeliverySource},
        hub::{Hub, Plane},
    },
};

/// Delivers publications to a replicated session, and returns the copies for other nodes. Returns `None`, and does
/// nothing, if the publications are for this node alone.
#[cold]
#[inline(never)]
pub(crate) fn address(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    state: &mut SessionState,
    options: &DeliveryOptions<'_>,
    burst: Burst<'_, '_>,
    which: impl Iterator<Item = usize>,
    answer: &mut impl FnMut(usize, DeliveryResult),
) -> Option<Vec<AddressedRange>> {
    let first = burst.first();
    let is_leader = state.replica.as_ref().is_some_and(|replica| replica.ownership.is_leader());
    let options = DeliveryOptions { qos: options.qos.min(first.qos), ..*options };
    let queues_qos0 = batch.options.queue_qos0;
    let is_queued = |qos| qos != QoS::AtMostOnce || queues_qos0;
    let is_addressed = is_queued(first.qos)
        && options.source != DeliverySource::Direct
        && !access::is_node_local_sys_topic(first.topic);
    // The other node addressed the session directly, and only routed this message here for other subscribers.
    let is_foreign = options.source == DeliverySource::OtherNode;
    let is_elsewhere = if is_addressed { is_foreign && options.share.is_none() } else { !is_leader };
    if is_elsewhere {
        which.for_each(|index| answer(index, DeliveryResult::Gone));
        return Some(Vec::new());
    }
    if !is_addressed || is_leader && !is_queued(options.qos) {
        return None;
    }
    replicas::place(hub, state);
    let mut note = Vec::new();
    schema::note(&mut note, options.qos, options.retain, options.ids, options.share.map(|share| &**share));
    schema::set_was_retained(&mut note, first.retain);
    let (epoch, placement) =
        state.replica.as_ref().map_or((0, 0), |replica| (replica.note.epoch, replica.messages.placement()));
    let addressee =
        Addressee { client_id: state.client_id.to_string(), epoch, note, placement, ..Addressee::default() };
    let mut copies = Vec::new();
    let mut bundles = Bundles::default();
    for index in which {
        if is_queued(options.qos) {
            let delivered = number(hub, batch, state, burst, index, options, &mut bundles);
            let is_under_replicated = state
                .replica
                .as_ref()
                .is_some_and(|replica| replica.messages.holders().len() < batch.options.cluster.node.redundancy.copies);
            if is_under_replicated
                && !matches!(delivered, DeliveryResult::Queued(Err(_)))
                && first.qos != QoS::AtMostOnce
                && batch.under_replicated(first.topic) == UnderReplicated::Wait
            {
                answer(index, batch.elsewhere(Receivers::Awaited(hub.replication.await_copies())));
            }
            answer(index, delivered);
        } else if let Some(replica) = &state.replica {
            if replica.ownership.is_connected() {
                let node = replica.ownership.leader();
                copies.push(AddressedRange { node, indexes: index..index + 1, addressee: addressee.clone() });
            } else {
                state.count_drops(hub, Reason::Offline, 1);
            }
            answer(index, DeliveryResult::Live);
        }
    }
    copies.extend(bundles.into_addressings(&addressee));
    Some(copies)
}

/// Numbers a message, holds a copy if the local node is a holder, and adds it to the other holders' bundles.
fn number(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    state: &mut SessionState,
    burst: Burst<'_, '_>,
    index: usize,
    options: DeliveryOptions<'_>,
    bundles: &mut Bundles,
) -> DeliveryResult {
    let (Some(replica), Some(cluster)) = (&mut state.replica, hub.plane.node.cluster()) else {
        return DeliveryResult::Gone;
    };
    let own = cluster.node();
    let under_replicated = batch.under_replicated(burst.first().topic);
    let mut message = match replica.messages.address(&hub.replication.view(), under_replicated) {
        Ok(message) => message,
        Err(why) => {
            state.count_drops(hub, Reason::TooFewCopies, 1);
            return DeliveryResult::Queued(Err(why));
        }
    };
    let message_id = message.message_id;
    let may_be_cut_off = || {
        !replica.ownership.is_served_in(&hub.replication.view())
            && hub.replication.membership().may_miss_clients(batch.now_ms)
    };
    let mut delivered = DeliveryResult::Live;
    if message.holders.contains(&own) {
        // A node's own messages never have a backlog.
        let path = DeliveryPath::Published { is_merging: false };
        let is_first = message.first == Some(own);
        delivered = holder::hold(hub, batch, state, &HeldMessage { burst, index, options, message_id, path, is_first });
    } else if may_be_cut_off() {
        // The next partition may leave this node with the client but without the holders, and its new messages would
        // then overtake this one. The acknowledgement does not depend on the spare copy.
        holder::hold(
            hub,
            batch,
            state,
            &HeldMessage { burst, index, options, message_id, path: DeliveryPath::Spare, is_first: false },
        );
    }
    if let (DeliveryResult::Queued(Err(_)), Some(replica)) = (&delivered, &mut state.replica) {
        if replica.messages.handle_own_refusal(own, &mut message) {
            return delivered;
        }
        delivered = DeliveryResult::Live;
    }
    hub.count_under_replicated(u64::from(message.counts_as_under_replicated()));
    bundles.add(own, index, &message);
    delivered
}

/// Sends the copies that [`address`] returned for all of a burst's sessions.
#[cold]
pub(crate) fn send(
    hub: &Hub,
    batch: &mut PublishBatch<'_>,
    burst: Burst<'_, '_>,
    copies: Vec<AddressedRange>,
    answer: &mut dyn FnMut(usize, DeliveryResult),
) {
    let Some(hub) = hub.me() else { return };
    for BurstSegment { node, indexes: Range { start, end }, all } in bundles::split_at_boundaries(copies) {
        // A single reply can't report that just one message was rejected, whether by the first holder or for a missing
        // copy.
        let may_refuse = || {
            all.iter().any(|addressee| addressee.is_first)
                || batch.under_replicated(burst.first().topic) == UnderReplicated::Reject
        };
        let is_bundled = end - start > 1 && !may_refuse();
        let mut index = start;
        while index < end {
            let (count, more_payloads) = pack_bundle(burst, index..if is_bundled { end } else { index + 1 });
            let all = all.iter().map(|addressee| addressee.later(index - start)).collect();
            let user = burst.first().user.map(ToString::to_string).unwrap_or_default();
            let addressees = Addressees { all, is_repair: false, more_payloads, user };
            let message = batch.own_message(burst, index);
            let settled = send_bundle(&hub, batch, node, message, addressees);
            if let DeliveryResult::Elsewhere(number) = batch.elsewhere(Receivers::Awaited(settled)) {
                (index..index + count).for_each(|index| answer(index, DeliveryResult::Elsewhere(number)));
            }
            index += count;
        }
    }
}

/// Returns the number of publications in the bundle that starts at the first of `indexes`, and the payloads after the
/// first.
fn pack_bundle(burst: Burst<'_, '_>, indexes: Range<usize>) -> (usize, Vec<u8>) {
    let first = burst.get(indexes.start);
    let mut payloads = RowWriter::default();
    payloads.0.reserve(BUNDLE_BYTES_MAX.min((indexes.len() - 1) * first.len()));
    let mut count = 1;
    for next in indexes.skip(1).map(|index| burst.get(index)) {
        let can_merge = next.forward == first.forward && next.expires_at_ms == first.expires_at_ms;
        // Count each message's full size, because the receiver stores the topic and properties with each one.
        if !can_merge || (count + 1) * first.len().max(next.len()) > BUNDLE_BYTES_MAX {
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
    batch: &mut PublishBatch<'_>,
    node: NodeId,
    message: Message,
    addressees: Addressees,
) -> Arc<Confirmation> {
    let Some(cluster) = hub.plane.node.cluster() else { return Confirmation::of(0) };
    let under_replicated = batch.under_replicated(message.topic());
    let sent = cluster.send_copy(node, message.clone(), addressees.encode_to_vec(), &mut batch.wakers);
    let hub = Arc::clone(hub);
    let confirmation = Confirmation::of(1);
    let settled = Arc::clone(&confirmation);
    sent.then(move |answer| {
        let reaction =
            HolderReplyAction::to(answer, under_replicated, addressees.all.iter().any(Addressee::needs_copy));
        settle(&hub, reaction, SentBundle { node, message, addressees, under_replicated }, settled);
    });
    confirmation
}

/// A message or bundle awaiting a holder's reply.
struct SentBundle {
    node: NodeId,
    message: Message,
    addressees: Addressees,
    under_replicated: UnderReplicated,
}

/// What the publisher's node does after a holder replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HolderReplyAction {
    /// Count the copy.
    Confirm,
    /// Reject the publish, and discard the message on the followers.
    Withdraw(Refused),
    /// Reject the publish because a copy is missing.
    Reject,
    /// Hold the message in place of the holder.
    StandIn,
}

impl HolderReplyAction {
    /// Returns the action for a holder's reply. `answer` is `None` if the holder stopped responding. `needs_copy` is
    /// false for a message that is only forwarded to a connected client.
    ///
    /// Only the first holder can reject a message. No reply and [`NOT_HELD`] both leave a copy missing. If an
    /// unresponsive holder has the message after all, the copies are deduplicated by ID.
    fn to(answer: Option<Result<(), Refused>>, under_replicated: UnderReplicated, needs_copy: bool) -> Self {
        match answer {
            Some(Ok(())) => Self::Confirm,
            Some(Err(why)) if why != NOT_HELD => Self::Withdraw(why),
            _ if under_replicated == UnderReplicated::Reject && needs_copy => Self::Reject,
            _ => Self::StandIn,
        }
    }
}

/// Responds to a bundle's publishers once the holder has replied or stopped responding.
fn settle(hub: &Arc<Hub>, reaction: HolderReplyAction, bundle: SentBundle, settled: Arc<Confirmation>) {
    let SentBundle { node, message, addressees, under_replicated } = bundle;
    if matches!(reaction, HolderReplyAction::Reject | HolderReplyAction::StandIn) {
        let undelivered = addressees.all.iter().filter(|addressee| !addressee.needs_copy()).count();
        hub.plane.drops.add(Reason::NodeBehind, undelivered as u64);
    }
    match reaction {
        HolderReplyAction::Confirm => settled.confirm(Ok(())),
        HolderReplyAction::Withdraw(why) => {
            withdraw(&hub.plane, node, &addressees);
            settled.confirm(Err(why));
        }
        HolderReplyAction::Reject => {
            hub.plane.drops.add(Reason::TooFewCopies, 1);
            settled.confirm(Err(Refused::TooFewCopies));
        }
        HolderReplyAction::StandIn => stand_in(hub, &message, addressees, under_replicated, settled),
    }
}

/// Asks the first holder to discard a rejected message on the followers, which have already accepted it.
fn withdraw(plane: &Plane, node: NodeId, addressees: &Addressees) {
    let report = |addressee: &Addressee| {
        let held = MessageId { writer: addressee.writer, number: addressee.number }.into();
        let report = ReplicaReport { held, ..ReplicaReport::empty(ReportPurpose::Withdraw) };
        SessionReport::new(&addressee.client_id, addressee.epoch, &report, None)
    };
    let reports = addressees.all.iter().filter(|addressee| addressee.is_first).map(report).collect();
    if let Some(cluster) = plane.node.cluster() {
        // No acknowledgement depends on the confirmation.
        let _ = send_notice(cluster, node, Notice { reports, ..Notice::default() });
    }
}

/// Holds a message in place of a holder, and responds to the publisher once it is stored.
fn stand_in(
    hub: &Arc<Hub>,
    message: &Message,
    mut addressees: Addressees,
    under_replicated: UnderReplicated,
    mut settled: Arc<Confirmation>,
) {
    addressees.all.retain(Addressee::needs_copy);
    let mut batch = PublishBatch::begin(hub);
    let holding = holder::hold_all(hub, &mut batch, message, &addressees, DeliveryPath::Spare);
    let commit = if holding.awaits_store { batch.submit_awaited(hub) } else { None };
    batch.finish(hub);
    if holding.awaits_copies(under_replicated) {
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

/// Confirms with a commit's outcome. Doesn't need a runtime, because the host application may publish from any thread.
fn confirm_when_stored(hub: &Arc<Hub>, commit: CommitId, settled: Arc<Confirmation>) {
    struct Stored(Arc<Hub>, CommitId, Arc<Confirmation>);
    impl Wake for Stored {
        fn wake(self: Arc<Self>) {
            let Self(hub, commit, settled) = &*self;
            settled.confirm(
                hub.plane.storage().and_then(|storage| storage.outcome(*commit)).unwrap_or(Err(Refused::DiskFailed)),
            );
        }
    }
    let waker = Waker::from(Arc::new(Stored(Arc::clone(hub), commit, settled)));
    if !hub.plane.storage().is_some_and(|storage| storage.store().wake_when(commit, &waker)) {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: Refused = Refused::DiskFailed;

    #[test]
    fn publisher_node_stands_in_unless_all_copies_required() {
        for answer in [None, Some(Err(NOT_HELD))] {
            assert_eq!(HolderReplyAction::to(answer, UnderReplicated::Wait, true), HolderReplyAction::StandIn);
            assert_eq!(HolderReplyAction::to(answer, UnderReplicated::Reject, true), HolderReplyAction::Reject);
        }
        assert_eq!(
            HolderReplyAction::to(Some(Err(FAILED)), UnderReplicated::Accept, true),
            HolderReplyAction::Withdraw(FAILED)
        );
    }
}
