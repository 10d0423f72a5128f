//! Queue and log subscriptions. While a client is connected, its session has a consumer for each one. Their messages
//! pass through the session's own backlog like any others, along with their leases. A message that the client never
//! acknowledges returns to its group.

use std::{sync::Arc, task::Context};

use primer::{
    Node, Start,
    frontend::{cluster::Confirmation, system::Clock},
};
use primer_core::{
    address::DeliveryForm,
    backlog::{Backlog, MatchedMessages},
    queue::Verdict,
};
use primer_mqtt::{ReasonCode, codec::packet::QoS};

use super::{durable::DurableSession, filters};
use crate::{
    access::Identity,
    access_control::AccessControl,
    limits::{LOGS_READ_MAX, POSITIONS_MS, QUEUES_CONSUMED_MAX},
    schema::{self, SubscriptionIds},
    session::{
        delivery::SessionItem,
        feed::{
            FeedError, FeedPoll, SubscriptionFeed, WorkerContext,
            lease::{DisconnectCause, OpenLeases},
        },
        subscription_rights,
    },
    settings::BrokerSettings,
    timers::{BrokerTimers, Timer},
};

/// A session's queue and log subscriptions.
#[derive(Debug, Default)]
pub(crate) struct ConsumerSet {
    subscriptions: Vec<SubscriptionFeed>,
    /// Index of the next subscription to poll, modulo their number.
    turn: usize,
    /// True if the session stopped consuming because it was full.
    has_more: bool,
    /// True if log positions have moved and the other nodes have not been notified.
    has_moved: bool,
    /// The prefetch limit that the connected client requested in its CONNECT.
    prefetch: Option<u32>,
    pub(crate) leases: OpenLeases,
}

impl ConsumerSet {
    pub(crate) const fn len(&self) -> usize {
        self.subscriptions.len()
    }

    /// Returns a [`filters::slice`] of the filters, beginning at an index.
    pub(crate) fn filters_from(&self, index: usize) -> Vec<Box<str>> {
        filters::slice(self.subscriptions.iter().skip(index).map(|feed| &*feed.whole))
    }

    /// Returns a subscription in its stored form.
    pub(crate) fn stored(&self, whole: &str) -> Option<Box<[u8]>> {
        self.find(whole).map(SubscriptionFeed::to_stored)
    }

    /// Returns the confirmation that the SUBACK for a log waits for.
    pub(crate) fn opened(&self, whole: &str) -> Option<Arc<Confirmation>> {
        self.find(whole)?.log.as_ref()?.opened()
    }

    /// Returns the log subscriptions in their stored form, if any position has moved since the last call.
    pub(crate) fn take_moved(&mut self) -> Vec<(Box<str>, Box<[u8]>)> {
        let has_moved = std::mem::take(&mut self.has_moved);
        self.subscriptions
            .iter()
            .filter(|feed| has_moved && feed.log.is_some())
            .map(|feed| (feed.whole.clone(), feed.to_stored()))
            .collect()
    }

    fn find(&self, whole: &str) -> Option<&SubscriptionFeed> {
        self.subscriptions.iter().find(|known| *known.whole == *whole)
    }

    /// Adds a subscription, or updates the options of an existing one with the same filter. Consuming starts once a
    /// client is connected.
    pub(crate) fn add(
        &mut self,
        whole: &str,
        form: DeliveryForm<'_>,
        qos: QoS,
        id: Option<u32>,
    ) -> &mut SubscriptionFeed {
        let index = self.subscriptions.iter().position(|known| *known.whole == *whole).unwrap_or_else(|| {
            self.subscriptions.push(SubscriptionFeed::new(whole, form));
            self.subscriptions.len() - 1
        });
        let feed = &mut self.subscriptions[index];
        feed.qos = qos;
        feed.id = id;
        feed
    }

    /// Removes a subscription. Unsent messages return to the queue, and sent ones can still be acknowledged. Returns
    /// false if there was no such subscription.
    pub(crate) fn remove(&mut self, whole: &str) -> bool {
        let before = self.subscriptions.len();
        self.subscriptions.retain(|known| *known.whole != *whole);
        self.subscriptions.len() < before
    }

    /// Subscribes to a queue or a log. `start` only applies to a new log subscription.
    ///
    /// # Errors
    /// Fails if the subscription cannot be served, or the session has too many of its kind.
    pub(crate) fn subscribe(&mut self, worker: WorkerContext<'_>, new: NewFeed<'_>) -> Result<(), FeedError> {
        let NewFeed { whole, form, qos, id, is_log, start } = new;
        let before = self.find(whole).map(|feed| (feed.qos, feed.id));
        let is_new = before.is_none();
        let logs = self.subscriptions.iter().filter(|feed| feed.log.is_some()).count();
        let is_full = if is_log { logs >= LOGS_READ_MAX } else { self.len() >= QUEUES_CONSUMED_MAX };
        if is_new && is_full {
            let why = "too many queue or log subscriptions in this session";
            return Err(FeedError(ReasonCode::QUOTA_EXCEEDED, why.into()));
        }
        let opened = self.add(whole, form, qos, id).open(worker, start);
        if opened.is_err() {
            if let Some((qos, id)) = before {
                self.add(whole, form, qos, id);
            } else {
                self.subscriptions.pop();
            }
        }
        opened
    }

    /// Starts consuming from all subscribed queues and logs that have no consumer yet.
    pub(crate) fn join(
        &mut self,
        settings: &BrokerSettings,
        access: &AccessControl,
        client_id: &str,
        worker: WorkerContext<'_>,
    ) {
        for feed in &mut self.subscriptions {
            if !feed.is_open()
                && may_consume(settings, access, worker.restricted, &feed.whole)
                && let Err(unserved) = feed.open(worker, None)
            {
                log_unserved_subscription(worker, client_id, &feed.whole, &unserved);
            }
        }
    }

    /// Leaves all queues, and releases their messages in the session's `queue` to other consumers.
    pub(crate) fn leave(&mut self, queue: &mut Backlog<SessionItem>, leaving: DisconnectCause) {
        self.subscriptions.iter_mut().for_each(SubscriptionFeed::close);
        let MatchedMessages { leased: sent, ready: unsent } = queue.remove_matching(|item| item.lease.is_some());
        // The sent messages are older, and must be redelivered first.
        std::mem::take(&mut self.leases).close(sent.into_iter().filter_map(|item| Some(*item.lease?)), leaving);
        for lease in unsent.into_iter().filter_map(|item| item.lease) {
            lease.end(Verdict::Release);
        }
    }

    /// Takes a message from the next subscription in the rotation.
    pub(crate) fn take_turn(
        &mut self,
        timers: &BrokerTimers,
        client_id: &Arc<str>,
        worker: WorkerContext<'_>,
        cx: &Context<'_>,
        now_ms: u64,
    ) -> ConsumeOutcome {
        if self.leases.is_paused(now_ms) {
            return ConsumeOutcome::Idle;
        }
        let index = self.turn % self.len();
        self.turn = index + 1;
        let next = self.subscriptions[index].next(worker, self.leases.next_number(), cx);
        let feed = &self.subscriptions[index];
        let (message, lease) = match next {
            Ok(FeedPoll::Message(message, lease)) => (message, lease),
            Ok(FeedPoll::Withheld) => return ConsumeOutcome::Withheld,
            Ok(FeedPoll::Nothing) => return ConsumeOutcome::Idle,
            Err(unserved) => {
                log_unserved_subscription(worker, client_id, &feed.whole, &unserved);
                return ConsumeOutcome::Idle;
            }
        };
        let has_others = self.subscriptions.len() > 1;
        if let Some(end_ms) = self.leases.pause_after(now_ms, &lease, feed.qos == QoS::AtMostOnce, has_others) {
            timers.arm(end_ms, Timer::PauseEnd(Arc::clone(client_id)));
        }
        let mut item =
            SessionItem::new(message, feed.qos, false, SubscriptionIds::from_slice(feed.id.as_slice()), None);
        item.lease = Some(Box::new(lease));
        ConsumeOutcome::Taken(item)
    }

    /// Stores the log positions that acknowledgements have advanced. Other nodes are notified a second later.
    pub(crate) fn store_positions(
        &mut self,
        node: &Node,
        clock: &Clock,
        timers: &BrokerTimers,
        client_id: &Arc<str>,
        mut durable: Option<&mut DurableSession>,
        is_replicated: bool,
    ) {
        for feed in &mut self.subscriptions {
            if !feed.log.as_mut().is_some_and(|log| log.advance()) {
                continue;
            }
            if let (Some(durable), Some(storage)) = (&mut durable, node.backend().storage()) {
                durable.put(schema::filter_key(&feed.whole), feed.to_stored());
                durable.note(storage);
            }
            if is_replicated && !std::mem::replace(&mut self.has_moved, true) {
                timers.arm(clock.now_ms() + POSITIONS_MS, Timer::Positions(Arc::clone(client_id)));
            }
        }
    }

    /// Sets the prefetch limit requested by a new connection.
    pub(crate) const fn set_prefetch(&mut self, prefetch: Option<u32>) {
        self.prefetch = prefetch;
    }

    pub(crate) const fn prefetch(&self) -> Option<u32> {
        self.prefetch
    }

    /// Records whether the session stopped consuming before all subscriptions were idle.
    pub(crate) const fn set_has_more(&mut self, has_more: bool) {
        self.has_more = has_more;
    }

    pub(crate) const fn has_more(&self) -> bool {
        self.has_more
    }

    /// Returns true if the client is consuming from a queue that it no longer has permission for.
    pub(crate) fn has_lost_permission(
        &self,
        settings: &BrokerSettings,
        access: &AccessControl,
        restricted: Option<&Identity>,
    ) -> bool {
        self.subscriptions.iter().any(|feed| feed.is_open() && !may_consume(settings, access, restricted, &feed.whole))
    }
}

/// A SUBSCRIBE filter that names a queue or a log.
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

/// Returns true if `reader` may consume from a subscription's queue.
fn may_consume(settings: &BrokerSettings, access: &AccessControl, reader: Option<&Identity>, whole: &str) -> bool {
    reader.is_none_or(|reader| {
        subscription_rights::may_consume(&*access.decider, settings.options().dialect, reader, whole)
    })
}

/// Logs why a subscription is not receiving messages.
fn log_unserved_subscription(worker: WorkerContext<'_>, client_id: &str, whole: &str, FeedError(_, why): &FeedError) {
    worker.denials.log(worker.clock.now_ms(), || {
        tracing::info!(
            parent: None,
            client = client_id,
            filter = whole,
            error = why.message.as_str(),
            hint = why.hint.as_deref(),
            "cannot deliver messages to subscription"
        );
    });
}

/// The result of polling one subscription.
pub(crate) enum ConsumeOutcome {
    /// The message must be sent immediately.
    Taken(SessionItem),
    /// The client may not read the next record.
    Withheld,
    Idle,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, limits::SWEEP_SLICE, session::registry::SessionRegistry};

    /// Regression: the overview processed all of a consumer's queues while holding its session lock.
    #[test]
    fn listing_consumed_queues_releases_lock_between_slices() {
        let session = SessionRegistry::default().create(&Arc::new(Options::default().queue), &"worker".into());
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
