//! Subscriptions to queues and logs. While a client is connected, its session has a consumer for each of these
//! subscriptions. The messages pass through the session's own backlog like all others, together with their leases.
//! A message that ends without the client's answer returns to its group.

use std::{sync::Arc, task::Context};

use primer::{ConsumeOptions, Start, cluster::Confirmation};
use primer_core::{address::DeliveryForm, commit::Refused, queue::Verdict};
use primer_mqtt::{ReasonCode, Version, codec::packet::QoS};

use crate::{
    access::Identity,
    hub::{Hub, Timer},
    limits::{LOGS_READ_MAX, PASSED_OVER_MAX, POSITIONS_MS, PREFETCH_MAX, PUMP_BYTES_MAX, QUEUES_CONSUMED_MAX},
    schema::{self, Ids},
    session::{
        SessionState, SharedSession,
        delivery::Queued,
        feed::{Feed, Next, Unserved, Worker},
        filters,
        lease::{Leaving, OpenLeases},
        subscription_rights,
    },
};

/// Subscriptions of a session to queues and logs.
#[derive(Debug, Default)]
pub(crate) struct Consuming {
    subscriptions: Vec<Feed>,
    /// Index of the subscription that is polled next, modulo their number.
    turn: usize,
    /// True if the session stopped consuming because it had no room.
    has_more: bool,
    /// True if positions in logs have moved, and the other nodes have not been told.
    has_moved: bool,
    /// Number of unanswered messages that the connected client has asked for in its CONNECT.
    prefetch: Option<u32>,
    pub(crate) leases: OpenLeases,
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
        self.find(whole).map(Feed::to_stored)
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

    fn find(&self, whole: &str) -> Option<&Feed> {
        self.subscriptions.iter().find(|known| *known.whole == *whole)
    }

    /// Adds a subscription, or changes the options of the earlier one with the same filter. Consuming starts when a
    /// client is connected.
    pub(crate) fn add(&mut self, whole: &str, form: DeliveryForm<'_>, qos: QoS, id: Option<u32>) -> &mut Feed {
        let index = self.subscriptions.iter().position(|known| *known.whole == *whole).unwrap_or_else(|| {
            self.subscriptions.push(Feed::new(whole, form));
            self.subscriptions.len() - 1
        });
        let feed = &mut self.subscriptions[index];
        feed.qos = qos;
        feed.id = id;
        feed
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

/// Filter of a SUBSCRIBE that names a queue or a log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewFeed<'a> {
    /// Filter as the client wrote it.
    pub(crate) whole: &'a str,
    pub(crate) form: DeliveryForm<'a>,
    pub(crate) qos: QoS,
    pub(crate) id: Option<u32>,
    pub(crate) is_log: bool,
    pub(crate) start: Option<Start>,
}

/// Returns true if `reader` may consume from the queue of a subscription.
fn may_consume(hub: &Hub, reader: Option<&Identity>, whole: &str) -> bool {
    reader
        .is_none_or(|reader| subscription_rights::may_consume(&*hub.decider, hub.options.load().dialect, reader, whole))
}

/// Logs why a subscription gets no messages.
fn tell_unserved(hub: &Hub, client_id: &str, whole: &str, Unserved(_, why): &Unserved) {
    let client = client_id.escape_debug();
    let filter = whole.escape_debug();
    hub.denials.tell(hub.plane.clock.now_ms(), format_args!("messages for {client} ('{filter}'): {why}"));
}

/// Result of one turn of a subscription.
enum Turn {
    Sent,
    /// The client may not read the next record.
    Withheld,
    Idle,
}

impl SessionState {
    /// Calls `act` with the subscriptions, if there are any, and with their view of the client.
    fn with_worker<R>(&mut self, hub: &Hub, act: impl FnOnce(&mut Consuming, Worker<'_>) -> R) -> Option<R> {
        let consuming = self.consuming.as_mut()?;
        // A consumer never holds more than its client takes without an acknowledgement.
        let window = u32::try_from(self.machine.credit() + self.machine.in_flight()).unwrap_or(u32::MAX);
        let prefetch = window.min(consuming.prefetch.unwrap_or(u32::MAX)).clamp(1, PREFETCH_MAX);
        let is_adaptive = consuming.prefetch.is_none();
        let party = self.reader.as_ref().map(|reader| reader.party()).unwrap_or_default();
        let worker = Worker {
            node: &hub.plane.node,
            budget: &hub.plane.budget,
            clock: &hub.plane.clock,
            decider: &*hub.decider,
            denials: &hub.denials,
            dialect: hub.options.load().dialect,
            is_stopping: hub.is_stopping(),
            membership: &self.membership,
            restricted: self.reader.as_deref().filter(|reader| hub.decider.restricts(reader)),
            options: ConsumeOptions { is_adaptive, keeps_leases: true, party, ..ConsumeOptions::prefetch(prefetch) },
            is_v5: self.machine.version().is_some_and(Version::is_v5),
        };
        Some(act(consuming, worker))
    }

    /// Sets the prefetch that the new connection has asked for.
    pub(crate) fn set_prefetch(&mut self, prefetch: Option<u32>) {
        if prefetch.is_some() || self.consuming.is_some() {
            self.consuming.get_or_insert_default().prefetch = prefetch;
        }
    }

    /// Starts to consume from all subscribed queues and logs that have no consumer yet.
    pub(crate) fn join_queues(&mut self, hub: &Hub) {
        let client_id = Arc::clone(&self.client_id);
        self.with_worker(hub, |consuming, worker| {
            for feed in &mut consuming.subscriptions {
                if !feed.is_open()
                    && may_consume(hub, worker.restricted, &feed.whole)
                    && let Err(unserved) = feed.open(worker, None)
                {
                    tell_unserved(hub, &client_id, &feed.whole, &unserved);
                }
            }
        });
    }

    /// Applies changed rights: leaves queues that may not be consumed from any more, and joins others. Leaving one
    /// queue returns the session's messages of all queues.
    pub(crate) fn join_queues_anew(&mut self, hub: &Hub) {
        let has_lost_right = self.with_worker(hub, |consuming, worker| {
            let is_lost = |feed: &Feed| feed.is_open() && !may_consume(hub, worker.restricted, &feed.whole);
            consuming.subscriptions.iter().any(is_lost)
        });
        if has_lost_right == Some(true) {
            self.leave_queues(hub, Leaving::Dismissed);
        }
        self.join_queues(hub);
    }

    /// Subscribes to a queue or a log. `start` counts only if a subscription to a log is new.
    ///
    /// # Errors
    /// The subscription cannot be served, or the session has too many of its kind.
    pub(crate) fn subscribe_to_feed(&mut self, hub: &Hub, new: NewFeed<'_>) -> Result<(), Unserved> {
        let NewFeed { whole, form, qos, id, is_log, start } = new;
        self.consuming.get_or_insert_default();
        let subscribed = self.with_worker(hub, |consuming, worker| {
            let before = consuming.find(whole).map(|feed| (feed.qos, feed.id));
            let is_new = before.is_none();
            let logs = consuming.subscriptions.iter().filter(|feed| feed.log.is_some()).count();
            let is_full = if is_log { logs >= LOGS_READ_MAX } else { consuming.len() >= QUEUES_CONSUMED_MAX };
            if is_new && is_full {
                let why = "the session has too many subscriptions to queues or logs";
                return Err(Unserved(ReasonCode::QUOTA_EXCEEDED, why.to_owned()));
            }
            let opened = consuming.add(whole, form, qos, id).open(worker, start);
            if opened.is_err() {
                if let Some((qos, id)) = before {
                    consuming.add(whole, form, qos, id);
                } else {
                    consuming.subscriptions.pop();
                }
            }
            opened
        });
        subscribed.unwrap_or(Ok(()))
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

    /// Carries out a worker's publish to `$ack/TOKEN`.
    ///
    /// # Errors
    /// See [`OpenLeases::answer`].
    pub(crate) fn answer_delivery(&mut self, token: &str, payload: &[u8]) -> Result<(), Refused> {
        self.consuming.as_mut().ok_or(Refused::NoLease)?.leases.answer(token, payload)
    }

    /// Leaves all queues and returns their messages, for other consumers.
    pub(crate) fn leave_queues(&mut self, hub: &Hub, leaving: Leaving) {
        self.store_positions(hub);
        let Some(consuming) = &mut self.consuming else { return };
        consuming.subscriptions.iter_mut().for_each(Feed::close);
        let (sent, unsent) = self.queue.take_out_where(|item| item.lease.is_some());
        // The sent messages are older, and have to be delivered again first.
        std::mem::take(&mut consuming.leases).close(sent.into_iter().filter_map(|item| Some(*item.lease?)), leaving);
        for lease in unsent.into_iter().filter_map(|item| item.lease) {
            lease.end(Verdict::Release);
        }
    }

    /// Sends messages from queues, as far as the client's window and the buffer allow. Takes turns between the
    /// subscriptions.
    pub(crate) fn consume(&mut self, hub: &Hub, cx: &Context<'_>, now_ms: u64) {
        let count = self.consuming.as_deref().map_or(0, Consuming::len);
        if let Some(consuming) = self.consuming.as_mut().filter(|_| count > 1) {
            consuming.leases.renew_waiting(now_ms, self.queue.leased().filter_map(|(_, item)| item.lease.as_deref()));
        }
        let mut idle = 0;
        let mut withheld = 0;
        while idle < count && withheld < PASSED_OVER_MAX && self.may_consume() {
            match self.take_turn(hub, cx, now_ms) {
                Turn::Sent => idle = 0,
                Turn::Withheld => {
                    idle = 0;
                    withheld += 1;
                }
                Turn::Idle => idle += 1,
            }
        }
        if let Some(consuming) = &mut self.consuming {
            consuming.has_more = idle < count;
        }
        self.store_positions(hub);
    }

    /// Sends the next message of the subscription whose turn it is.
    fn take_turn(&mut self, hub: &Hub, cx: &Context<'_>, now_ms: u64) -> Turn {
        let Some(consuming) = self.consuming.as_mut().filter(|consuming| !consuming.leases.is_paused(now_ms)) else {
            return Turn::Idle;
        };
        let index = consuming.turn % consuming.len();
        consuming.turn = index + 1;
        let next = self.with_worker(hub, |consuming, worker| {
            consuming.subscriptions[index].next(worker, consuming.leases.next_number(), cx)
        });
        let (Some(next), Some(consuming)) = (next, &mut self.consuming) else { return Turn::Idle };
        let feed = &consuming.subscriptions[index];
        let (message, lease) = match next {
            Ok(Next::Message(message, lease)) => (message, lease),
            Ok(Next::Withheld) => return Turn::Withheld,
            Ok(Next::Nothing) => return Turn::Idle,
            Err(unserved) => {
                tell_unserved(hub, &self.client_id, &feed.whole, &unserved);
                return Turn::Idle;
            }
        };
        let has_others = consuming.subscriptions.len() > 1;
        if let Some(end_ms) = consuming.leases.pause_after(now_ms, &lease, feed.qos == QoS::AtMostOnce, has_others) {
            hub.arm(end_ms, Timer::PauseEnd(Arc::clone(&self.client_id)));
        }
        let mut item = Queued::new(message, feed.qos, false, Ids::from_slice(feed.id.as_slice()), None);
        item.lease = Some(Box::new(lease));
        // No publisher waits for this entry, which is sent at once.
        let _ = self.queue.append(item);
        self.pump(hub, now_ms);
        Turn::Sent
    }

    /// Returns true if the client has messages that it has not answered. If its group has messages ready as well, the
    /// client has reached its prefetch.
    pub(crate) fn owes_answer(&self) -> bool {
        self.machine.in_flight() > 0 || self.consuming.as_ref().is_some_and(|all| all.leases.awaits_answer())
    }

    /// Returns true if there may be more messages, and there is room for them now.
    pub(crate) fn can_consume(&self) -> bool {
        self.consuming.as_ref().is_some_and(|consuming| consuming.has_more) && self.may_consume()
    }

    fn may_consume(&self) -> bool {
        let holds = self.durable.as_ref().is_some_and(|durable| durable.waits_for().is_some());
        self.is_connected()
            && !holds
            && self.attachment.close_reason().is_none()
            && !self.has_next()
            && !self.machine.has_resends()
            && self.machine.credit() > 0
            && self.backlog() < PUMP_BYTES_MAX
            && !self.queue.is_full() // a refused message would come again at once, over and over
    }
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
            let form = DeliveryForm { address: whole, suffix: None, is_explicit: false, keeps_topic: false };
            session.lock().consuming.get_or_insert_default().add(whole, form, QoS::AtLeastOnce, None);
        }
        let slices: Vec<_> = session.consumed().inspect(|_| drop(session.lock())).collect();
        assert!(slices.iter().all(|slice| slice.len() <= SWEEP_SLICE));
        assert_eq!(slices.concat(), all);
    }
}
