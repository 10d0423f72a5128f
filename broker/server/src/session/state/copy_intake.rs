//! Delivery to a replicated session. The publisher's node numbers each message and chooses its holders. Each holder
//! adds the message to its own queue. [`intake`](primer::cluster::replica::intake) makes the decisions.

use std::sync::Arc;

use primer::{
    cluster::{
        Receivers, UnderReplicated,
        replica::{
            MessageId, Supply,
            bundles::{Addressing, Bundles},
            intake::{Arrival, DiskHealth, Intake, Storage},
            wire::Addressee,
        },
    },
    drops::Reason,
    journal::Whereabouts,
    limits::COPIES_DISK_PERCENT,
};
use primer_core::{
    backlog::{OverflowPolicy, Position},
    commit::Refused,
};
use primer_mqtt::codec::packet::QoS;

use super::SessionState;
use crate::{
    access,
    hub::Hub,
    limits::READY_KEPT_MAX,
    publish::batch::{Batch, Burst},
    schema::{self, Ids},
    session::delivery::{self, Delivered, DeliveryOptions, Queued},
};

/// Message for the queue of one holder.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Held<'h> {
    pub(crate) burst: Burst<'h, 'h>,
    pub(crate) index: usize,
    /// Options of the delivery, with the final QoS.
    pub(crate) options: DeliveryOptions<'h>,
    pub(crate) message_id: MessageId,
    pub(crate) supply: Supply,
    /// True if the local node decides about the message by the overflow policy. Other holders only need room.
    pub(crate) is_first: bool,
}

impl SessionState {
    /// Delivers publications to a replicated session. Returns false, and does nothing, if the publications are for this
    /// node alone.
    #[cold]
    #[inline(never)]
    pub(super) fn deliver_to_holders(
        &mut self,
        hub: &Hub,
        batch: &mut Batch<'_>,
        options: &DeliveryOptions<'_>,
        burst: Burst<'_, '_>,
        which: impl Iterator<Item = usize>,
        answer: &mut impl FnMut(usize, Delivered),
    ) -> bool {
        let first = burst.first();
        let is_leader = self.replica.as_ref().is_some_and(|replica| replica.ownership.is_leader());
        let options = DeliveryOptions { qos: options.qos.min(first.qos), ..*options };
        let queues_qos0 = batch.options.queue_qos0;
        let is_kept = |qos| qos != QoS::AtMostOnce || queues_qos0;
        let is_addressed = is_kept(first.qos) && !options.is_direct && !access::is_of_one_node(first.topic);
        // Another node has addressed its message to the session by name, and has routed it here for other subscribers.
        let is_elsewhere = if is_addressed { batch.is_foreign && options.share.is_none() } else { !is_leader };
        if is_elsewhere {
            which.for_each(|index| answer(index, Delivered::Gone));
            return true;
        }
        if !is_addressed || is_leader && !is_kept(options.qos) {
            return false;
        }
        self.place(hub);
        let mut note = Vec::new();
        schema::note(&mut note, options.qos, options.retain, options.ids, options.share.map(|share| &**share));
        schema::set_was_retained(&mut note, first.retain);
        let (epoch, placement) = self.replica.as_ref().map_or((0, 0), |one| (one.note.epoch, one.messages.placement()));
        let addressee =
            Addressee { client_id: self.client_id.to_string(), epoch, note, placement, ..Addressee::default() };
        let mut bundles = Bundles::default();
        for index in which {
            if is_kept(options.qos) {
                let delivered = self.copy(hub, batch, burst, index, options, &mut bundles);
                let is_under_replicated = self
                    .replica
                    .as_ref()
                    .is_some_and(|one| one.messages.holders().len() < batch.options.cluster.node.redundancy.copies);
                if is_under_replicated
                    && !matches!(delivered, Delivered::Queued(Err(_)))
                    && first.qos != QoS::AtMostOnce
                    && batch.short(first.topic) == UnderReplicated::Wait
                {
                    answer(index, batch.elsewhere(Receivers::Awaited(hub.replication.await_copies())));
                }
                answer(index, delivered);
            } else if let Some(replica) = &self.replica {
                if replica.ownership.is_connected() {
                    batch.address(index..index + 1, replica.ownership.leader(), addressee.clone());
                } else {
                    self.count_drops(hub, Reason::Offline, 1);
                }
                answer(index, Delivered::Live);
            }
        }
        for Addressing { node, indexes, addressee } in bundles.into_addressings(&addressee) {
            batch.address(indexes, node, addressee);
        }
        true
    }

    /// Numbers a message, holds a copy if the local node is a holder, and adds it to the bundles of the other holders.
    fn copy(
        &mut self,
        hub: &Hub,
        batch: &mut Batch<'_>,
        burst: Burst<'_, '_>,
        index: usize,
        options: DeliveryOptions<'_>,
        bundles: &mut Bundles,
    ) -> Delivered {
        let (Some(replica), Some(cluster)) = (&mut self.replica, hub.plane.node.cluster()) else {
            return Delivered::Gone;
        };
        let own = cluster.node();
        let short = batch.short(burst.first().topic);
        let mut message = match replica.messages.address(&hub.replication.view(), short) {
            Ok(message) => message,
            Err(why) => {
                self.count_drops(hub, Reason::TooFewCopies, 1);
                return Delivered::Queued(Err(why));
            }
        };
        let message_id = message.message_id;
        let may_be_cut_off = || {
            !replica.ownership.is_served_in(&hub.replication.view())
                && hub.replication.membership().may_miss_clients(batch.now_ms)
        };
        let mut delivered = Delivered::Live;
        if message.holders.contains(&own) {
            // The own messages of a node have no backlog.
            let supply = Supply::Published { is_merging: false };
            let is_first = message.first == Some(own);
            delivered = self.hold(hub, batch, &Held { burst, index, options, message_id, supply, is_first });
        } else if may_be_cut_off() {
            // The next cut may leave this node with the client and without the holders. Its new messages would then
            // overtake this one. The acknowledgement does not depend on the spare copy.
            self.hold(hub, batch, &Held { burst, index, options, message_id, supply: Supply::Spare, is_first: false });
        }
        if let (Delivered::Queued(Err(_)), Some(replica)) = (&delivered, &mut self.replica) {
            if replica.messages.handle_own_refusal(own, &mut message) {
                return delivered;
            }
            delivered = Delivered::Live;
        }
        hub.count_under_replicated(u64::from(message.counts_as_under_replicated()));
        bundles.add(own, index, &message);
        delivered
    }

    /// Adds a message to the queue, unless the message is held or done.
    pub(crate) fn hold(&mut self, hub: &Hub, batch: &mut Batch<'_>, held: &Held<'_>) -> Delivered {
        self.ensure_stored(hub);
        let arrival = Arrival { message_id: held.message_id, supply: held.supply, is_first: held.is_first };
        let short = || hub.options.load().cluster.short(held.burst.first().topic);
        let storage = arrival.storage(self.disk_health(hub), self.is_connected(), short);
        let room = self.check_room(hub, held).and_then(|()| match storage {
            Storage::Disk => self.check_disk(hub, held),
            Storage::Memory(_) => Ok(()),
            Storage::Nowhere(why) => Err(why),
        });
        if let Some(replica) = &mut self.replica
            && let Some(replaced) = replica.messages.replace_spare(arrival, room.is_ok())
        {
            self.remove_all(&[replaced]);
        }
        let Some(replica) = &mut self.replica else { return Delivered::Gone };
        replica.is_retiring = false;
        // After a start or a partition, other nodes may hold older messages that they have not offered yet. The
        // catch-up parks new messages, which would otherwise overtake those.
        let may_lack = held.supply != Supply::Spare && std::mem::take(&mut replica.may_lack);
        if may_lack && hub.replication.membership().is_merging(batch.now_ms) {
            replica.messages.catch_up();
        }
        let intake = replica.messages.take_in(batch.now_ms, arrival, room, self.queue.next_position().0);
        let refusal = storage.refusal().map(|why| Delivered::Queued(Err(why)));
        batch.message_id = Some(held.message_id);
        let delivered = match intake {
            // A repetition is confirmed like the first copy, which may still be on its way to the disk.
            Intake::Known => {
                batch.awaits_earlier = true;
                refusal.unwrap_or(if self.durable.is_some() { Delivered::Stored } else { Delivered::Live })
            }
            Intake::Miss(why) => Delivered::Queued(Err(why)),
            Intake::Keep(position) => {
                let is_stored = self.durable.is_some() && storage == Storage::Disk;
                let delivered = self.hold_copy(hub, batch, held, Position(position), is_stored);
                refusal.unwrap_or(delivered)
            }
            Intake::ByPolicy(position) => self.hold_by_policy(hub, batch, held, Position(position)),
        };
        batch.message_id = None;
        self.store_spares(hub);
        if !arrival.decides() && self.is_connected() {
            self.pump(hub, batch.now_ms);
        }
        self.schedule(hub);
        delivered
    }

    pub(super) fn disk_health(&self, hub: &Hub) -> DiskHealth {
        let Some(journal) = hub.plane.journal().filter(|_| self.durable.is_some()) else { return DiskHealth::Sound };
        match journal.takes_writes() {
            Err(why) => DiskHealth::Refusing(why),
            Ok(()) if journal.is_hung() => DiskHealth::Hung,
            Ok(()) => DiskHealth::Sound,
        }
    }

    /// Checks that a message fits without dropping another message. A follower has twice the room of the leader,
    /// because a follower hears late of acknowledgements.
    fn check_room(&self, hub: &Hub, held: &Held<'_>) -> Result<(), Refused> {
        let Some(replica) = &self.replica else { return Ok(()) };
        let is_follower = !replica.ownership.is_leader() && !held.is_first;
        let bounds = self.queue.bounds();
        let share = if is_follower { 2 } else { 1 };
        let bytes = self.queue.bytes() + held.burst.get(held.index).len();
        if self.queue.len() / share >= bounds.messages_max || bytes / share > bounds.bytes_max {
            return Err(Refused::QueueFull);
        }
        let must_trim = held.is_first && bounds.overflow == OverflowPolicy::DropOldest && self.must_make_way(hub);
        if must_trim || self.has_no_memory(hub) { Err(Refused::MemoryFull) } else { Ok(()) }
    }

    /// Checks that the store has room. A copy that makes the store evict other messages is worse than a copy that is
    /// known to be missing.
    fn check_disk(&self, hub: &Hub, held: &Held<'_>) -> Result<(), Refused> {
        let Some(journal) = hub.plane.journal() else { return Ok(()) };
        let is_awaited = held.is_first || self.is_connected() && !self.has_next();
        if !is_awaited && journal.is_above(COPIES_DISK_PERCENT) {
            return Err(Refused::DiskLimit);
        }
        journal.admits()
    }

    /// Queues a message as a broker without a cluster does.
    fn hold_by_policy(&mut self, hub: &Hub, batch: &mut Batch<'_>, held: &Held<'_>, position: Position) -> Delivered {
        self.queue.skip_to(position);
        let mut delivered = Delivered::Gone;
        // Recorded first, because the message may be sent, and be done, at once.
        if let Some(replica) = &mut self.replica {
            replica.messages.insert(position.0, held.message_id);
        }
        let options = &held.options;
        let which = std::iter::once(held.index);
        self.enqueue(hub, batch, options, held.burst, which, &mut |_, answer| delivered = answer);
        if let Some(replica) = self.replica.as_mut().filter(|_| self.queue.next_position() == position) {
            match delivered {
                Delivered::Queued(Err(_)) => replica.messages.remove(position.0),
                _ => replica.messages.finish(position.0), // a dead letter
            }
        }
        delivered
    }

    /// Queues a message for which there is room.
    fn hold_copy(
        &mut self,
        hub: &Hub,
        batch: &mut Batch<'_>,
        held: &Held<'_>,
        position: Position,
        is_stored: bool,
    ) -> Delivered {
        let Some(replica) = &mut self.replica else { return Delivered::Gone };
        let Held { burst, index, options, message_id, .. } = *held;
        let publication = burst.get(index);
        let ids = Ids::from_slice(options.ids);
        let cost = delivery::cost(publication.len(), &ids);
        let expires_at_ms = publication.expires_at_ms;
        let qos = options.qos;
        let retain = options.retain;
        let share = options.share.map(Arc::clone);
        let was_retained = publication.retain;
        let mut item = Queued { qos, retain, was_retained, ids, share, cost, expires_at_ms, ..Queued::blank() };
        if is_stored {
            let ticket = batch.ticket(index);
            ticket.add();
            item.at = Whereabouts::With(ticket);
        } else {
            item.message = Some(batch.own_message(burst, index));
        }
        self.queue.insert(position, item);
        assert!(replica.messages.insert(position.0, message_id), "an admitted message is new");
        hub.counters.repaired.add(u64::from(matches!(held.supply, Supply::Stale | Supply::Repaired)));
        if self.queue.ready_len() > READY_KEPT_MAX || self.attachment.connected().is_none() {
            self.queue.chill();
        }
        let Some(durable) = self.durable.as_mut().filter(|_| is_stored) else {
            return Delivered::Queued(Ok(self.queue.confirm()));
        };
        // The node with the connection reports the client's acknowledgement, which then spares the write here.
        let is_connected_elsewhere = replica.ownership.is_connected() && !replica.ownership.is_leader();
        if qos == QoS::AtLeastOnce
            && is_connected_elsewhere
            && let Some(journal) = hub.plane.journal()
        {
            let wait = journal.store().delivery_wait();
            durable.promptness.on_arrival(batch.now_ms, wait, position.0, &batch.ticket(index));
        }
        batch.destination(index, durable.queue, position.0, &options, was_retained);
        Delivered::Stored
    }
}
