//! Delivery to a session: QoS 0 messages go into the connection's buffer, QoS 1 and 2 messages into the queue.

use std::sync::Arc;

use primer::{
    drops::Reason,
    journal::{Store, Whereabouts},
};
use primer_core::{
    backlog::{Bounds, OverflowPolicy},
    commit::Refused,
};
use primer_mqtt::{ReasonCode, codec::packet::QoS, session::Sent};

use super::SessionState;
use crate::{
    hub::Hub,
    limits::{ANSWERS_BYTES_MAX, PUMP_BYTES_MAX, READY_KEPT_MAX},
    publish::{
        batch::{Batch, Burst, Publication},
        enqueue,
    },
    schema::Ids,
    session::delivery::{self, Delivered, DeliveryOptions, Queued},
};

impl SessionState {
    /// Writes QoS 0 messages into the connection's buffer, or drops them without a connection.
    pub(crate) fn send_now(
        &mut self,
        hub: &Hub,
        batch: &mut Batch<'_>,
        options: &DeliveryOptions<'_>,
        burst: Burst<'_, '_>,
        which: impl ExactSizeIterator<Item = usize>,
    ) {
        if !self.is_connected() {
            // Figures and events of the broker itself do not count as lost messages.
            if !burst.first().topic.starts_with("$SYS/") {
                self.note_drops(hub, Reason::Offline, which.len() as u64, burst.first().topic);
            }
            return;
        }
        self.traffic.sent = self.traffic.sent.wrapping_add(which.len() as u32);
        let all = which.len() == burst.len();
        if all && batch.is_shared && options.ids.is_empty() && options.retain == burst.first().shared_retain {
            let frame_bytes_max = batch.frames.frame_bytes_max(burst);
            if let Some(version) = self.machine.takes_plain(frame_bytes_max)
                && self.has_room_for(hub, batch, frame_bytes_max * burst.len())
            {
                self.outbox.extend_from_slice(batch.frames.frames(version, burst));
                let payload_bytes = batch.frames.payload_bytes();
                batch.count_sent(burst.len(), payload_bytes);
                return;
            }
        }
        for index in which {
            self.send_one_now(hub, batch, options, burst.get(index));
        }
    }

    /// Returns true if the client keeps causing answers without reading them.
    pub(crate) fn never_reads(&self, hub: &Hub) -> bool {
        self.backlog() > hub.unread_bytes_max().saturating_add(ANSWERS_BYTES_MAX)
    }

    /// Gives the queue the bounds in effect. Returns false while the queue keeps its former bounds, because the new
    /// ones would drop messages.
    pub(crate) fn follow_bounds(&mut self, hub: &Hub) -> bool {
        let bounds = &hub.queue_bounds.load();
        Arc::ptr_eq(self.queue.bounds(), bounds) || self.queue.set_bounds(bounds)
    }

    /// Returns true if the limits allow `bytes` more without a check of each message.
    fn has_room_for(&self, hub: &Hub, batch: &Batch<'_>, bytes: usize) -> bool {
        let bytes = self.backlog() + bytes;
        bytes <= batch.options.outbox_bytes_max && (bytes <= PUMP_BYTES_MAX || !self.has_no_memory(hub))
    }

    fn send_one_now(
        &mut self,
        hub: &Hub,
        batch: &mut Batch<'_>,
        options: &DeliveryOptions<'_>,
        publication: &Publication<'_>,
    ) {
        if self.backlog() > PUMP_BYTES_MAX && self.has_no_memory(hub) {
            self.drop_unsent(hub, Reason::MemoryFull, publication);
            return;
        }
        if self.backlog() > batch.options.outbox_bytes_max {
            self.drop_unsent(hub, Reason::SlowConsumer, publication);
            if batch.options.disconnect_slow_consumers && self.attachment.close_reason().is_none() {
                self.attachment.force_close(ReasonCode::QUOTA_EXCEEDED);
                hub.counters.totals.slow_closed.add(1);
            }
            return;
        }
        match self.machine.send_at_most_once(&publication.as_delivery(QoS::AtMostOnce, options), &mut self.outbox) {
            Sent::Written => batch.count_sent(1, publication.payload.len()),
            Sent::TooLarge => self.drop_unsent(hub, Reason::TooLarge, publication),
            Sent::Offline => self.drop_unsent(hub, Reason::Offline, publication),
        }
    }

    #[cold]
    fn drop_unsent(&mut self, hub: &Hub, reason: Reason, publication: &Publication<'_>) {
        self.traffic.sent = self.traffic.sent.wrapping_sub(1);
        self.note_drops(hub, reason, 1, publication.topic);
    }

    /// Queues QoS 1 and 2 messages, and sends them immediately as far as the client's window allows.
    pub(super) fn enqueue(
        &mut self,
        hub: &Hub,
        batch: &mut Batch<'_>,
        options: &DeliveryOptions<'_>,
        burst: Burst<'_, '_>,
        which: impl ExactSizeIterator<Item = usize> + Clone,
        answer: &mut impl FnMut(usize, Delivered),
    ) {
        let mut credit = if self.has_next() { 0 } else { self.credit(hub) };
        let mut room = PUMP_BYTES_MAX.saturating_sub(self.backlog());
        let goes_at_all = credit > 0 && room > 0;
        // Messages that are sent immediately take no memory for long.
        let is_greedy = !goes_at_all && self.membership.is_greedy(&hub.plane.budget);
        let keeps_dead = batch.options.overflow_to_dead_letters;
        let rejects = self.queue.bounds().overflow == OverflowPolicy::Reject;
        if self.must_make_way(hub) {
            self.make_way(which.clone().map(|index| burst.get(index).len()).sum());
            self.account(hub);
        }
        let is_at_its_end = self.membership.is_at_its_end(&hub.plane.budget, burst.first().len());
        if is_at_its_end || (is_greedy && !keeps_dead && rejects) {
            self.count_drops(hub, Reason::MemoryFull, which.len() as u64);
            which.for_each(|index| answer(index, Delivered::Queued(Err(Refused::MemoryFull))));
            return;
        }
        // Messages that are sent immediately share the memory of their read. Waiting messages must not pin that memory.
        for index in which {
            let goes_at_once = credit > 0 && room > 0;
            let ids = Ids::from_slice(options.ids);
            let share = options.share.cloned();
            let publication = burst.get(index);
            credit = credit.saturating_sub(1);
            room = room.saturating_sub(publication.len());
            if goes_at_all && self.is_full(delivery::cost(publication.len(), &ids) as usize) {
                self.pump(hub, batch.now_ms); // messages that can be sent now are not trimmed
            }
            let cost = delivery::cost(publication.len(), &ids) as usize;
            if keeps_dead && (is_greedy || !self.queue.fits(batch.now_ms, cost)) {
                let dead = enqueue::dead_letter(hub, batch, burst, index, &self.client_id);
                if let Err(why) = &dead {
                    self.count_drops(hub, primer::drops::reason_of(*why), 1);
                }
                answer(index, dead.unwrap_or_else(|why| Delivered::Queued(Err(why))));
                continue;
            }
            let answered = if self.durable.is_none() {
                let message = if goes_at_once { batch.message(publication) } else { batch.own_message(burst, index) };
                let mut item = Queued::new(message, options.qos, options.retain, ids, share);
                item.was_retained = publication.retain;
                Delivered::Queued(self.queue.push(batch.now_ms, item))
            } else {
                let message = goes_at_once.then(|| batch.message(publication));
                let item = Queued { message, qos: options.qos, retain: options.retain, ids, share, ..Queued::blank() };
                self.store(hub, batch, options, publication, index, item)
            };
            answer(index, answered);
        }
        if goes_at_all {
            self.pump(hub, batch.now_ms);
        } else {
            if self.queue.ready_len() > READY_KEPT_MAX || !self.is_connected() {
                self.queue.chill();
            }
            self.count_dropped(hub);
        }
    }

    /// Returns true if the backlog has to shrink for lack of memory. Short backlogs go last, and of those the ones of
    /// connected clients.
    pub(crate) fn must_make_way(&self, hub: &Hub) -> bool {
        let budget = &hub.plane.budget;
        match self.queue.memory() - self.queue.leased_bytes() {
            0 => false,
            1..=PUMP_BYTES_MAX if self.is_connected() => self.membership.is_greedy(budget),
            1..=PUMP_BYTES_MAX => self.membership.is_nearly_greedy(budget),
            bytes => !self.queue.is_compact(budget.limit()) && self.membership.is_crowded_by(budget, bytes),
        }
    }

    /// Checks that a session that rejects when it is full has room for a burst.
    pub(crate) fn check_room_for(&mut self, hub: &Hub, now_ms: u64, burst: Burst<'_, '_>) -> Result<(), Refused> {
        // The copy of a session whose client is at another node hears late of acknowledgements.
        let is_away = self.replica.as_ref().is_some_and(|replica| !replica.ownership.is_connected());
        let Bounds { messages_max, overflow, .. } = **self.queue.bounds();
        let decides = overflow == OverflowPolicy::Reject && (is_away || self.is_served_here());
        if !decides || !self.takes(hub, burst.first().topic) {
            return Ok(());
        }
        let cost = burst.iter().map(|one| delivery::cost(one.len(), &Ids::None) as usize).sum();
        let fits = self.queue.fits(now_ms, cost) && self.queue.len() + burst.len() <= messages_max;
        self.count_dropped(hub);
        if !fits {
            return Err(Refused::QueueFull);
        }
        if self.queue.has_ready() && self.has_no_memory(hub) { Err(Refused::MemoryFull) } else { Ok(()) }
    }

    /// Drops the oldest messages, as at the high watermark of the queue. A queue in memory frees at least `bytes` if it
    /// can, so that large messages in place of small ones do not make it grow.
    fn make_way(&mut self, bytes: usize) {
        let goal = self.queue.memory().saturating_sub(bytes);
        while self.queue.thin_out() > 0 {
            if self.durable.is_some() || self.queue.memory() <= goal {
                break;
            }
        }
    }

    /// Adds a publication to the queue of a persistent session, in the store as well. `item` has the content only
    /// if the message is sent immediately.
    fn store(
        &mut self,
        hub: &Hub,
        batch: &mut Batch<'_>,
        options: &DeliveryOptions<'_>,
        publication: &Publication<'_>,
        index: usize,
        mut item: Queued,
    ) -> Delivered {
        let (Some(durable), Some(journal)) = (&mut self.durable, hub.plane.journal()) else { return Delivered::Gone };
        if let Err(why) = journal.admits() {
            self.count_drops(hub, primer::drops::reason_of(why), 1);
            return Delivered::Queued(Err(why));
        }
        let ticket = batch.ticket(index);
        ticket.add();
        item.at = Whereabouts::With(Arc::clone(&ticket));
        item.cost = delivery::cost(publication.len(), &item.ids);
        item.was_retained = publication.retain;
        item.expires_at_ms = publication.expires_at_ms;
        let goes_at_once = item.message.is_some();
        let qos = item.qos;
        match self.queue.push(batch.now_ms, item) {
            // The store gives the proof, and not the queue.
            Ok(_) => {
                let position = self.queue.last_position().0;
                // At QoS 2, the delivery itself waits for the store.
                if goes_at_once && qos != QoS::ExactlyOnce {
                    let wait = batch.options.data.as_ref().map(|data| data.store.delivery_wait).unwrap_or_default();
                    durable.promptness.on_arrival(batch.now_ms, wait, position, &ticket);
                }
                batch.destination(
                    index,
                    durable.queue,
                    position,
                    &DeliveryOptions { qos, ..*options },
                    publication.retain,
                );
                Delivered::Stored
            }
            Err(why) => {
                // The message is not submitted yet, so that no change has to record the release.
                let _ = Store::release(&ticket);
                Delivered::Queued(Err(why))
            }
        }
    }

    /// Returns true if the queue has to make room for a message of `cost` bytes.
    fn is_full(&self, cost: usize) -> bool {
        let Bounds { messages_max, bytes_max, .. } = **self.queue.bounds();
        self.queue.len() >= messages_max || self.queue.bytes() + cost > bytes_max
    }
}
