//! Subscriptions to queues and logs. While a client is connected, its session has a consumer for each of these
//! subscriptions. The messages pass through the session's own backlog like all others, together with their leases.
//! PUBACK or PUBCOMP settles a lease. A message that ends in any other way returns to its queue.

use std::{
    collections::BTreeMap,
    sync::Arc,
    task::{Context, Poll},
};

use primer::{ConsumeOptions, Consumer, Delivery, Start, cluster::Confirmation, log::LogError};
use primer_core::{
    address::FilterAddress,
    message::{Message, Parts},
    properties::{Property, put},
};
use primer_mqtt::{
    ReasonCode,
    codec::packet::{PacketId, QoS, RetainHandling, SubscribeOptions},
};

use crate::{
    access::Identity,
    hub::{Hub, Timer},
    limits::{LOGS_READ_MAX, POSITIONS_MS, PREFETCH_MAX, PUMP_BYTES_MAX, QUEUES_CONSUMED_MAX},
    schema::{self, Ids},
    session::{
        SessionState, SharedSession, delivery::Queued, filters, lease::Lease, log_feed::LogFeed, party::Membership,
        subscription_rights,
    },
};

/// Subscription to a queue or a log.
#[derive(Debug)]
struct Subscription {
    /// Filter as the client wrote it.
    whole: Box<str>,
    qos: QoS,
    id: Option<u32>,
    /// Consumer of the queue while a client is connected.
    consumer: Option<Consumer>,
    log: Option<Box<LogFeed>>,
}

impl Subscription {
    fn is_open(&self) -> bool {
        self.consumer.is_some() || self.log.as_ref().is_some_and(|log| log.opened().is_some())
    }

    fn to_stored(&self) -> Box<[u8]> {
        let options = SubscribeOptions {
            qos: self.qos,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::Always,
        };
        schema::log_subscription(options, self.id, self.log.as_ref().map(|log| log.bookmark))
    }
}

/// Subscriptions of a session to queues.
#[derive(Debug, Default)]
pub(crate) struct Consuming {
    subscriptions: Vec<Subscription>,
    /// Index of the subscription that is polled next, modulo their number.
    turn: usize,
    /// True if the session stopped consuming because it had no room.
    has_more: bool,
    /// True if positions in logs have moved, and the other nodes have not been told.
    has_moved: bool,
    /// Leases of QoS 2 messages between PUBREC and PUBCOMP, by packet identifier.
    received: BTreeMap<PacketId, Box<Lease>>,
}

impl Consuming {
    pub(crate) const fn len(&self) -> usize {
        self.subscriptions.len()
    }

    /// Returns a [`filters::slice`] of the filters, beginning at an index.
    fn filters_from(&self, index: usize) -> Vec<Box<str>> {
        filters::slice(self.subscriptions.iter().skip(index).map(|one| &*one.whole))
    }

    /// Returns a subscription in its stored form.
    pub(crate) fn stored(&self, whole: &str) -> Option<Box<[u8]>> {
        self.find(whole).map(Subscription::to_stored)
    }

    /// Returns the confirmation that the SUBACK for a log waits for.
    pub(crate) fn opened(&self, whole: &str) -> Option<Arc<Confirmation>> {
        self.find(whole)?.log.as_ref()?.opened()
    }

    /// Returns the subscriptions to logs in their stored form, if a position has moved since the last call.
    pub(crate) fn take_moved(&mut self) -> Vec<(Box<str>, Box<[u8]>)> {
        let has_moved = std::mem::take(&mut self.has_moved);
        self.subscriptions
            .iter()
            .filter(|one| has_moved && one.log.is_some())
            .map(|one| (one.whole.clone(), one.to_stored()))
            .collect()
    }

    /// Gives a subscription its log, unless the subscription reads already.
    pub(crate) fn set_log(&mut self, whole: &str, log: LogFeed) {
        if let Some(known) = self.subscriptions.iter_mut().find(|known| *known.whole == *whole && !known.is_open()) {
            known.log = Some(Box::new(log));
        }
    }

    fn find(&self, whole: &str) -> Option<&Subscription> {
        self.subscriptions.iter().find(|known| *known.whole == *whole)
    }

    /// Adds a subscription, or replaces the earlier one with the same filter. Consuming starts when a
    /// client is connected.
    pub(crate) fn add(&mut self, whole: &str, qos: QoS, id: Option<u32>) {
        match self.subscriptions.iter_mut().find(|known| *known.whole == *whole) {
            Some(known) => (known.qos, known.id) = (qos, id),
            None => self.subscriptions.push(Subscription { whole: whole.into(), qos, id, consumer: None, log: None }),
        }
    }
}

impl SharedSession {
    /// Returns the filters of the subscriptions to queues and logs, in slices that each take the lock anew. An
    /// UNSUBSCRIBE between two slices can hide another filter.
    pub(crate) fn consumed(&self) -> impl Iterator<Item = Vec<Box<str>>> {
        let mut index = 0;
        std::iter::from_fn(move || {
            let slice = self.lock().consuming.as_ref()?.filters_from(index);
            index += slice.len();
            (!slice.is_empty()).then_some(slice)
        })
    }
}

/// Returns true if `reader` may consume from the queue of a subscription.
fn may_consume(hub: &Hub, reader: Option<&Identity>, whole: &str) -> bool {
    let is_asked = reader.filter(|reader| hub.decider.restricts(reader));
    is_asked.is_none_or(|reader| subscription_rights::may_consume(&*hub.decider, reader, whole))
}

/// Joins the consumer group of a subscription.
fn join(hub: &Hub, by: &Membership, whole: &str, prefetch: u32) -> Result<Option<Consumer>, ReasonCode> {
    let Some(FilterAddress::Queue { name, group, .. }) = FilterAddress::of(whole) else { return Ok(None) };
    let options = ConsumeOptions { keeps_leases: true, ..ConsumeOptions::prefetch(prefetch) };
    let queue = hub.plane.node.queue(name);
    if let Some(queue) = queue.as_ref().ok().filter(|queue| !by.may_begin(&hub.plane.node, &hub.plane.budget, queue)) {
        queue.clone().forget_unless_used();
        return Err(ReasonCode::QUOTA_EXCEEDED);
    }
    let joined = queue.and_then(|queue| queue.group(group)?.consume_with(options));
    joined.map(Some).map_err(|error| {
        let filter = whole.escape_debug();
        hub.denials.tell(hub.plane.clock.now_ms(), format_args!("SUBSCRIBE to the queue of '{filter}': {error}"));
        ReasonCode::QUOTA_EXCEEDED
    })
}

/// Logs why a log cannot be read, and returns the reason code.
fn deny(hub: &Hub, whole: &str, error: &LogError) -> ReasonCode {
    hub.denials.tell(hub.plane.clock.now_ms(), format_args!("SUBSCRIBE to '{}': {error}", whole.escape_debug()));
    if matches!(error, LogError::TooMany(_)) { ReasonCode::QUOTA_EXCEEDED } else { ReasonCode::TOPIC_FILTER_INVALID }
}

impl SessionState {
    /// Starts to consume from all subscribed queues that have no consumer yet.
    pub(crate) fn join_queues(&mut self, hub: &Hub) {
        let prefetch = self.prefetch();
        let reader = self.reader().cloned();
        let Some(consuming) = &mut self.consuming else { return };
        for subscription in consuming.subscriptions.iter_mut().filter(|one| one.consumer.is_none()) {
            if !may_consume(hub, reader.as_deref(), &subscription.whole) {
                continue;
            }
            if let Some(log) = &mut subscription.log {
                let _it_is_logged =
                    log.open(&hub.plane.node, prefetch).map_err(|error| deny(hub, &subscription.whole, &error));
            } else if let Ok(consumer) = join(hub, &self.membership, &subscription.whole, prefetch) {
                subscription.consumer = consumer;
            }
        }
    }

    /// Applies changed rights: leaves queues that may not be consumed from any more, and joins others. Leaving one
    /// queue returns the session's messages of all queues.
    pub(crate) fn join_queues_anew(&mut self, hub: &Hub) {
        let reader = self.reader().cloned();
        let Some(consuming) = &self.consuming else { return };
        let is_lost = |one: &Subscription| one.is_open() && !may_consume(hub, reader.as_deref(), &one.whole);
        if consuming.subscriptions.iter().any(is_lost) {
            self.leave_queues(hub);
        }
        self.join_queues(hub);
    }

    /// Subscribes to a queue.
    ///
    /// # Errors
    /// The queue or the group cannot be created, or the session has too many subscriptions to queues.
    pub(crate) fn subscribe_to_queue(
        &mut self,
        hub: &Hub,
        whole: &str,
        qos: QoS,
        id: Option<u32>,
    ) -> Result<(), ReasonCode> {
        let prefetch = self.prefetch();
        let consuming = self.consuming.get_or_insert_default();
        let is_known = consuming.subscriptions.iter().any(|known| *known.whole == *whole && known.consumer.is_some());
        if !is_known && consuming.subscriptions.len() >= QUEUES_CONSUMED_MAX {
            return Err(ReasonCode::QUOTA_EXCEEDED);
        }
        let consumer = if is_known { None } else { join(hub, &self.membership, whole, prefetch)? };
        consuming.add(whole, qos, id);
        if let Some(known) = consuming.subscriptions.iter_mut().find(|known| *known.whole == *whole) {
            known.consumer = known.consumer.take().or(consumer);
        }
        Ok(())
    }

    /// Subscribes to a log. `start` counts only if the subscription is new.
    ///
    /// # Errors
    /// The log does not exist or has too many groups, or the session has too many such subscriptions.
    pub(crate) fn subscribe_to_log(
        &mut self,
        hub: &Hub,
        whole: &str,
        (qos, id): (QoS, Option<u32>),
        (name, group, start): (&str, Option<&str>, Option<Start>),
    ) -> Result<(), ReasonCode> {
        let (node, prefetch) = (&hub.plane.node, self.prefetch());
        let consuming = self.consuming.get_or_insert_default();
        let known = consuming.find(whole).is_some();
        if !known && consuming.subscriptions.iter().filter(|one| one.log.is_some()).count() >= LOGS_READ_MAX {
            return Err(ReasonCode::QUOTA_EXCEEDED);
        }
        let open = || LogFeed::new(node, name, group, start).and_then(|mut log| log.open(node, prefetch).map(|()| log));
        let log = (!known).then(open).transpose().map_err(|error| deny(hub, whole, &error))?;
        consuming.add(whole, qos, id);
        match log {
            Some(log) => consuming.set_log(whole, log),
            None => self.join_queues(hub),
        }
        Ok(())
    }

    /// Stores the positions in logs that acknowledgements have moved. Other nodes hear of them a second later.
    fn store_positions(&mut self, hub: &Hub) {
        let Some(consuming) = &mut self.consuming else { return };
        for one in &mut consuming.subscriptions {
            if !one.log.as_mut().is_some_and(|log| log.advance()) {
                continue;
            }
            if let (Some(durable), Some(journal)) = (&mut self.durable, hub.plane.journal()) {
                durable.put(schema::filter_key(&one.whole), one.to_stored());
                durable.note(journal);
            }
            if self.replica.is_some() && !std::mem::replace(&mut consuming.has_moved, true) {
                hub.arm(hub.plane.clock.now_ms() + POSITIONS_MS, Timer::Positions(Arc::clone(&self.client_id)));
            }
        }
    }

    /// Ends a subscription to a queue. Unsent messages return to the queue, and sent messages can still be
    /// acknowledged. Returns false if there was no such subscription.
    pub(crate) fn unsubscribe_from_queue(&mut self, whole: &str) -> bool {
        let Some(consuming) = &mut self.consuming else { return false };
        let before = consuming.subscriptions.len();
        consuming.subscriptions.retain(|known| *known.whole != *whole);
        consuming.subscriptions.len() < before
    }

    /// Keeps the lease of a QoS 2 message from PUBREC to PUBCOMP. Clients send PUBREC before their programs get the
    /// message, which happens at PUBREL. If the exchange ends in between, the message was not handled.
    pub(crate) fn await_completion(&mut self, packet_id: PacketId, lease: Box<Lease>) {
        self.consuming.get_or_insert_default().received.insert(packet_id, lease);
    }

    /// Settles a QoS 2 message at its PUBCOMP.
    pub(crate) fn complete(&mut self, packet_id: PacketId) {
        let received = self.consuming.as_mut().and_then(|consuming| consuming.received.remove(&packet_id));
        if let Some(lease) = received {
            lease.end(ReasonCode::SUCCESS);
        }
    }

    /// Leaves all queues and returns their messages, for other consumers.
    pub(crate) fn leave_queues(&mut self, hub: &Hub) {
        self.store_positions(hub);
        let Some(consuming) = &mut self.consuming else { return };
        consuming.subscriptions.iter_mut().for_each(|one| one.consumer = None);
        consuming.subscriptions.iter_mut().flat_map(|one| &mut one.log).for_each(|log| log.close());
        consuming.received.clear();
        let (sent, unsent) = self.queue.take_out_where(|item| item.lease.is_some());
        for lease in unsent.into_iter().rev().filter_map(|item| item.lease) {
            lease.release();
        }
        drop(sent); // oldest first, so that the oldest message is delivered first again
    }

    /// Returns the number of messages that a queue may give at a time: as many as the client takes without an
    /// acknowledgement.
    fn prefetch(&self) -> u32 {
        let window = self.machine.credit() + self.machine.in_flight();
        u32::try_from(window).unwrap_or(u32::MAX).clamp(1, PREFETCH_MAX)
    }

    /// Sends messages from queues, as far as the client's window and the buffer allow. Takes turns between the
    /// subscriptions.
    pub(crate) fn consume(&mut self, hub: &Hub, cx: &Context<'_>, now_ms: u64) {
        let Some(mut consuming) = self.consuming.take() else { return };
        let prefetch = self.prefetch();
        consuming.has_more = false;
        let count = consuming.subscriptions.len();
        let mut idle = 0;
        while idle < count {
            if !self.may_consume() {
                consuming.has_more = true;
                break;
            }
            let turn = consuming.turn % count;
            consuming.turn = turn + 1;
            let Some(subscription) = consuming.subscriptions.get_mut(turn) else { break };
            match next(hub, &self.membership, subscription, prefetch, cx) {
                Some((message, lease)) => {
                    idle = 0;
                    let mut item = Queued::new(
                        message,
                        subscription.qos,
                        false,
                        Ids::from_slice(subscription.id.as_slice()),
                        None,
                    );
                    item.lease = Some(Box::new(lease));
                    let _it_is_sent_at_once = self.queue.append(item);
                    self.pump(hub, now_ms);
                }
                None => idle += 1,
            }
        }

        self.consuming = Some(consuming);
        self.store_positions(hub);
    }

    /// Returns true if there may be more messages, and there is room for them now.
    pub(crate) fn can_consume(&self) -> bool {
        self.consuming.as_ref().is_some_and(|consuming| consuming.has_more) && self.may_consume()
    }

    fn may_consume(&self) -> bool {
        let holds = self.durable.as_ref().is_some_and(|durable| durable.waits_for().is_some());
        self.connected.is_some()
            && !holds
            && self.close.is_none()
            && !self.may_pump()
            && self.machine.credit() > 0
            && self.backlog() < PUMP_BYTES_MAX
            && !self.queue.is_full() // a refused message would come again at once, over and over
    }
}

/// Returns the next message of a subscription.
fn next(
    hub: &Hub,
    by: &Membership,
    subscription: &mut Subscription,
    prefetch: u32,
    cx: &Context<'_>,
) -> Option<(Message, Lease)> {
    if let Some(log) = &mut subscription.log {
        return log.next(&hub.plane.node, prefetch, cx);
    }
    let mut polled = subscription.consumer.as_mut()?.poll_next_delivery(cx);
    // The queue was deleted, but the subscription remains and applies to the next queue with the same name. A removed
    // group is not created again by its former members.
    while let Poll::Ready(None) = polled
        && subscription.consumer.as_ref().is_some_and(Consumer::is_deleted)
        && !hub.is_stopping()
    {
        subscription.consumer = join(hub, by, &subscription.whole, prefetch).ok().flatten();
        polled = subscription.consumer.as_mut()?.poll_next_delivery(cx);
    }
    match polled {
        Poll::Ready(Some(delivery)) => Some((message(&delivery), Lease::Queue(delivery))),
        Poll::Ready(None) => {
            subscription.consumer = None; // the group was removed, or the broker is stopping
            None
        }
        Poll::Pending => None,
    }
}

/// Returns the message to send, with properties about earlier deliveries or the origin of a dead letter.
fn message(delivery: &Delivery) -> Message {
    let letter = delivery.dead_letter();
    if delivery.attempt() == 1 && letter.is_none() {
        return delivery.message().clone();
    }
    let mut properties = delivery.message().properties().to_vec();
    let mut add = |name: &str, value: &str| {
        let _names_and_numbers_are_short = put(&mut properties, Property::User(name, value));
    };
    if delivery.attempt() > 1 {
        add("primer-attempt", &delivery.attempt().to_string());
    }
    if let Some(letter) = letter {
        add("primer-dead-reason", letter.reason);
        add("primer-dead-queue", &letter.queue);
        add("primer-dead-group", &letter.group);
        add("primer-dead-deliveries", &letter.deliveries.to_string());
        add("primer-dead-at", &letter.died_unix_ms.to_string());
    }
    let message = delivery.message();
    Message::new(&Parts {
        topic: message.topic(),
        properties: &properties,
        payload: message.payload(),
        expires_at_ms: message.expires_at_ms(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, limits::SWEEP_SLICE, session::registry::Registry};

    /// Regression: the overview sorted out all queues of a consumer under the lock of its session.
    #[test]
    fn consumed_queues_are_listed_in_slices_with_the_lock_free_in_between() {
        let session = Registry::default().create(&Arc::new(Options::default().queue), &"worker".into());
        let all: Vec<Box<str>> = (0..1_000).map(|at| format!("$queue/{at}").into()).collect();
        for whole in &all {
            session.lock().consuming.get_or_insert_default().add(whole, QoS::AtLeastOnce, None);
        }
        let slices: Vec<_> = session.consumed().inspect(|_| drop(session.lock())).collect();
        assert!(slices.iter().all(|slice| slice.len() <= SWEEP_SLICE));
        assert_eq!(slices.concat(), all);
    }
}
