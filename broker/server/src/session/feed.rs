//! A queue or log subscription that feeds messages into a session. The session decides when to take one.

pub(crate) mod lease;
pub(crate) mod log_feed;
mod presentation;

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use primer::{
    ConsumeOptions, Consumer, Delivery, Node, Start,
    frontend::{delivery, memory::Budget, system::Clock},
    log::LogError,
};
use primer_core::{
    address::{DeliveryForm, FilterAddress, FilterDialect, rule_topic},
    message::Message,
};
use primer_diagnostic::Diagnostic;
use primer_mqtt::{
    ReasonCode,
    codec::packet::{QoS, RetainHandling, SubscribeOptions},
};

use self::{
    lease::{LeaseKind, SessionLease},
    log_feed::{LogFeed, NextRecord, RecordSelection},
    presentation::{ConsumeSource, DeliveryTarget, OutgoingDelivery},
};
use crate::{
    access::{Authorizer, Identity},
    schema::SubscriptionRecord,
    session::{subscription_rights::is_routed, user_budget::TenantAccount},
    stats::denial_log::DenialLog,
};

/// A subscription to a queue or a log.
#[derive(Debug)]
pub(crate) struct SubscriptionFeed {
    /// Filter as the client wrote it.
    pub(crate) whole: Box<str>,
    pub(crate) qos: QoS,
    pub(crate) id: Option<u32>,
    form: OwnedDeliveryForm,
    /// The queue consumer, while a client is connected.
    consumer: Option<Consumer>,
    pub(crate) log: Option<Box<LogFeed>>,
    /// True once a record has been withheld and that has been logged.
    has_withheld: bool,
    /// True once the group has required explicit acknowledgements from this QoS 0 subscription.
    stays_explicit: bool,
    /// The last delivery's properties, kept to reuse the allocation.
    buffer: Vec<u8>,
}

/// An owned [`DeliveryForm`].
#[derive(Debug)]
struct OwnedDeliveryForm {
    address: Box<str>,
    suffix: Option<Box<str>>,
    is_explicit: bool,
    keeps_topic: bool,
}

/// A session's connected client, as seen by its queue and log subscriptions.
#[derive(Clone, Copy)]
pub(crate) struct WorkerContext<'a> {
    pub(crate) node: &'a Node,
    pub(crate) budget: &'a Arc<Budget>,
    pub(crate) clock: &'a Clock,
    pub(crate) decider: &'a dyn Authorizer,
    pub(crate) denials: &'a DenialLog,
    pub(crate) dialect: FilterDialect,
    pub(crate) is_stopping: bool,
    pub(crate) account: &'a TenantAccount,
    /// The client's identity, if its permissions must be checked.
    pub(crate) restricted: Option<&'a Identity>,
    pub(crate) options: ConsumeOptions,
    pub(crate) is_v5: bool,
}

/// The result of polling a subscription for a message.
#[derive(Debug)]
pub(crate) enum FeedPoll {
    Message(Message, SessionLease),
    /// The client may not read the next record.
    Withheld,
    Nothing,
}

/// The reason code and explanation for a subscription that cannot be served.
#[derive(Debug)]
pub(crate) struct FeedError(pub(crate) ReasonCode, pub(crate) Diagnostic);

impl SubscriptionFeed {
    /// Creates a subscription that is not consuming yet.
    pub(crate) fn new(whole: &str, form: DeliveryForm<'_>) -> Self {
        let DeliveryForm { address, suffix, is_explicit, keeps_topic } = form;
        Self {
            whole: whole.into(),
            qos: QoS::AtMostOnce,
            id: None,
            form: OwnedDeliveryForm {
                address: address.into(),
                suffix: suffix.map(Box::from),
                is_explicit,
                keeps_topic,
            },
            consumer: None,
            log: None,
            has_withheld: false,
            stays_explicit: false,
            buffer: Vec::new(),
        }
    }

    /// Starts consuming, unless already doing so. `start` only applies to a new log subscription.
    ///
    /// # Errors
    /// Fails if the log does not exist, there is no space for the queue or the group, or the client cannot acknowledge
    /// the way the group requires.
    pub(crate) fn open(&mut self, worker: WorkerContext<'_>, start: Option<Start>) -> Result<(), FeedError> {
        let node = worker.node;
        let worker = self.fit(worker);
        if self.would_lose_messages(worker) {
            return self.reject_qos0(worker);
        }
        match FilterAddress::of(&self.whole, worker.dialect) {
            Some(FilterAddress::Queue { name, group, .. }) if self.consumer.is_none() => {
                self.consumer = Some(join(worker, name, group)?);
            }
            Some(FilterAddress::Log { name, group, form, .. }) => {
                let log = match &mut self.log {
                    Some(log) => log,
                    new => {
                        let selection = RecordSelection { log: name, group, filter: form.suffix };
                        new.insert(Box::new(LogFeed::new(node, selection, start)?))
                    }
                };
                log.open(node, worker.options)?;
            }
            _ => {}
        }
        let queue_needs_ack = self.consumer.as_ref().is_some_and(Consumer::needs_explicit_ack);
        let log_needs_ack = self.log.as_ref().is_some_and(|log| log.needs_explicit_ack());
        self.is_explicit(worker, queue_needs_ack || log_needs_ack).map(drop)
    }

    /// Stops consuming. Messages that the session has not taken return to their group.
    pub(crate) fn close(&mut self) {
        self.consumer = None;
        if let Some(log) = &mut self.log {
            log.close();
        }
    }

    /// Returns the next message, with a lease numbered `number`.
    ///
    /// # Errors
    /// Returns the reason if the subscription has stopped consuming.
    pub(crate) fn next(
        &mut self,
        worker: WorkerContext<'_>,
        number: u64,
        cx: &Context<'_>,
    ) -> Result<FeedPoll, FeedError> {
        if self.log.is_some() {
            return self.next_record(self.fit(worker), number, cx);
        }
        let Some(delivery) = self.next_delivery(worker, cx)? else { return Ok(FeedPoll::Nothing) };
        let needs_explicit_ack = self.consumer.as_ref().is_some_and(Consumer::needs_explicit_ack);
        let is_explicit = match self.is_explicit(worker, needs_explicit_ack) {
            Ok(is_explicit) => is_explicit,
            Err(unserved) => {
                // The lease may already have ended.
                let _ = delivery.release();
                return Err(unserved);
            }
        };
        let outgoing = OutgoingDelivery {
            message: delivery.message(),
            attempt: delivery.attempt(),
            is_redelivered: delivery.is_redelivered(),
            is_doubtful: delivery.is_doubtful(),
            origin: ConsumeSource::Queue(delivery.dead_letter()),
        };
        let message = self.build(&outgoing, worker, is_explicit.then_some(number));
        Ok(FeedPoll::Message(message, group_lease(number, delivery.into(), is_explicit)))
    }

    pub(crate) fn is_open(&self) -> bool {
        self.consumer.is_some() || self.log.as_ref().is_some_and(|log| log.opened().is_some())
    }

    pub(crate) fn to_stored(&self) -> Box<[u8]> {
        let options = SubscribeOptions {
            qos: self.qos,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::Always,
        };
        SubscriptionRecord::new(options, self.id, self.log.as_ref().map(|log| log.bookmark)).to_bytes()
    }

    /// Sets the acknowledgement mode in a worker's options.
    fn fit<'w>(&self, mut worker: WorkerContext<'w>) -> WorkerContext<'w> {
        worker.options.is_explicit = self.form.is_explicit;
        worker
    }

    /// Returns true if the group relies on an acknowledgement that this subscription never sends.
    fn would_lose_messages(&self, WorkerContext { node, dialect, .. }: WorkerContext<'_>) -> bool {
        if self.qos != QoS::AtMostOnce || self.form.is_explicit {
            return false;
        }
        match FilterAddress::of(&self.whole, dialect) {
            Some(FilterAddress::Queue { name, group, .. }) => node.queue(name).is_ok_and(|queue| {
                let relies = queue.backend().relies_on_puback(group);
                queue.forget_if_unused();
                relies
            }),
            Some(FilterAddress::Log { name, group: Some(group), form, .. }) => {
                let log = node.log(name).and_then(|log| log.filtered(form.suffix.unwrap_or("#")));
                log.is_ok_and(|log| log.group(group).relies_on_puback())
            }
            _ => false,
        }
    }

    /// Rejects a QoS 0 subscription, unless it is an EMQX-style shared subscription, which then doesn't join a queue.
    fn reject_qos0(&mut self, WorkerContext { node, dialect, .. }: WorkerContext<'_>) -> Result<(), FeedError> {
        let address = FilterAddress::of(&self.whole, dialect);
        if is_routed(node, address) {
            self.close();
            return Ok(());
        }
        let alternative = match address {
            Some(FilterAddress::Queue { name, .. }) => format!("subscribe to $browse/{name}"),
            _ => "remove the $share/ prefix".to_owned(),
        };
        let why = Diagnostic::new("cannot consume at QoS 0 because messages could be lost")
            .with_hint(format!("use QoS 1 (`-q 1`), or {alternative} to read without consuming"));
        Err(FeedError(ReasonCode::IMPLEMENTATION_SPECIFIC, why))
    }

    fn next_delivery(&mut self, worker: WorkerContext<'_>, cx: &Context<'_>) -> Result<Option<Delivery>, FeedError> {
        while let Some(consumer) = &mut self.consumer {
            match consumer.poll_next_delivery(&mut Context::from_waker(cx.waker())) {
                Poll::Pending => break,
                Poll::Ready(Some(delivery)) => return Ok(Some(delivery)),
                Poll::Ready(None) => {}
            }
            // A subscription outlives its queue, and applies to the next queue with the same name. A removed group is
            // not recreated by its former members.
            let continues = consumer.is_deleted() && !worker.is_stopping;
            self.consumer = None;
            if continues {
                self.open(worker, None)?;
            }
        }
        Ok(None)
    }

    fn next_record(&mut self, worker: WorkerContext<'_>, number: u64, cx: &Context<'_>) -> Result<FeedPoll, FeedError> {
        let WorkerContext { node, decider, restricted, options, .. } = worker;
        let may_read = |topic: &str| restricted.is_none_or(|reader| decider.may_read(reader, &rule_topic(topic)));
        let Some(log) = &mut self.log else { return Ok(FeedPoll::Nothing) };
        match log.next(node, options, may_read, cx)? {
            None => Ok(FeedPoll::Nothing),
            Some(NextRecord::Withheld(topic)) => {
                self.log_withheld(worker, &topic);
                Ok(FeedPoll::Withheld)
            }
            Some(NextRecord::Read { record, skipped, unacknowledged, position }) => {
                let origin = ConsumeSource::Log(&record, skipped);
                let outgoing = OutgoingDelivery {
                    message: record.message(),
                    attempt: 1,
                    is_redelivered: false,
                    is_doubtful: false,
                    origin,
                };
                let lease = SessionLease { number, kind: LeaseKind::Position(unacknowledged, position) };
                Ok(FeedPoll::Message(self.build(&outgoing, worker, None), lease))
            }
            Some(NextRecord::Dispatched { delivery, needs_explicit_ack }) => {
                let is_explicit = match self.is_explicit(worker, needs_explicit_ack) {
                    Ok(is_explicit) => is_explicit,
                    Err(unserved) => {
                        let _ = delivery.release(); // the lease may have ended meanwhile
                        return Err(unserved);
                    }
                };
                let outgoing = OutgoingDelivery {
                    message: delivery.message(),
                    attempt: delivery.attempt(),
                    is_redelivered: delivery.is_redelivered(),
                    is_doubtful: delivery.is_doubtful(),
                    origin: ConsumeSource::Log(&delivery, Some(delivery.skipped()).filter(|count| *count > 0)),
                };
                let message = self.build(&outgoing, worker, is_explicit.then_some(number));
                Ok(FeedPoll::Message(message, group_lease(number, delivery.into(), is_explicit)))
            }
        }
    }

    /// Returns true if the client acknowledges explicitly, either by choice or because the group requires it. Closes
    /// the subscription if the client has no way to learn a delivery's token.
    fn is_explicit(&mut self, worker: WorkerContext<'_>, is_demanded: bool) -> Result<bool, FeedError> {
        if is_demanded && !self.form.is_explicit && !worker.is_v5 {
            self.close();
            let why = Diagnostic::new("consumer group requires explicit acknowledgments")
                .with_hint(format!("use MQTT 5.0, or subscribe to $ack/+/{}", self.form.address));
            return Err(FeedError(ReasonCode::TOPIC_FILTER_INVALID, why));
        }
        // At QoS 0, nothing could replace explicit acknowledgements if the group stopped requiring them.
        self.stays_explicit = self.qos == QoS::AtMostOnce && (self.stays_explicit || is_demanded);
        Ok(is_demanded || self.stays_explicit || self.form.is_explicit)
    }

    /// Builds the message to send. `answered_as` is the delivery number if it is acknowledged explicitly.
    fn build(
        &mut self,
        outgoing: &OutgoingDelivery<'_>,
        worker: WorkerContext<'_>,
        answered_as: Option<u64>,
    ) -> Message {
        let OwnedDeliveryForm { address, suffix, is_explicit, keeps_topic } = &self.form;
        let form =
            DeliveryForm { address, suffix: suffix.as_deref(), is_explicit: *is_explicit, keeps_topic: *keeps_topic };
        let token = answered_as.map(lease::token);
        outgoing
            .build(DeliveryTarget { form, token: token.as_deref(), gets_properties: worker.is_v5 }, &mut self.buffer)
    }

    fn log_withheld(&mut self, worker: WorkerContext<'_>, topic: &str) {
        let Some(reader) = worker.restricted.filter(|_| !self.has_withheld) else { return };
        self.has_withheld = true;
        worker.denials.log(worker.clock.now_ms(), || {
            let _span = reader.span().entered();
            tracing::info!(filter = &*self.whole, topic, "skipping log records that client is not authorized to read");
        });
    }
}

impl From<LogError> for FeedError {
    fn from(error: LogError) -> Self {
        match &error {
            LogError::TooMany(_) | LogError::TooManyTopics => Self(ReasonCode::QUOTA_EXCEEDED, error.into()),
            LogError::Unknown(name) if name.contains('/') => {
                let hint = "put the topic filter after the start position, as in $log/NAME/from/latest/FILTER";
                Self(ReasonCode::TOPIC_FILTER_INVALID, Diagnostic::from(error).with_hint(hint))
            }
            _ => Self(ReasonCode::TOPIC_FILTER_INVALID, error.into()),
        }
    }
}

fn group_lease(number: u64, lease: delivery::Lease, is_explicit: bool) -> SessionLease {
    SessionLease {
        number,
        kind: if is_explicit { LeaseKind::Explicit(Some(lease)) } else { LeaseKind::Implicit(lease) },
    }
}

/// Joins one of a queue's consumer groups.
fn join(worker: WorkerContext<'_>, name: &str, group: &str) -> Result<Consumer, FeedError> {
    let no_room = |why: Diagnostic| FeedError(ReasonCode::QUOTA_EXCEEDED, why);
    let queue = worker.node.queue(name).map_err(|error| no_room(error.into()))?;
    if !worker.account.may_begin(worker.node, worker.budget, &queue) {
        queue.forget_if_unused();
        return Err(no_room("client has created too many queues".into()));
    }
    let group = queue.backend().group_for(group, worker.options.tenant);
    group.and_then(|group| group.consume_with(worker.options)).map_err(|error| no_room(error.into()))
}
