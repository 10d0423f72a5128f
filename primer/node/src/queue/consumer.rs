//! Consumers, and the deliveries that they settle.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};

use futures_core::Stream;
use primer_core::queue::{
    Attempts, ConsumerId, DeliveryRef, GroupId, LeaseId, Position, StaleLease, Verdict, name::RULE_PREFIX,
};
use primer_mesh::{id::NodeId, message_id::MessageId};

use super::{
    DeadLetter,
    envelope::Envelope,
    inbox::{ConsumerInbox, ConsumerResponse, Parcel, RemoteDispatcher},
    options::ConsumeOptions,
    record::RULE,
    shared_queue::SharedQueue,
    state::QueueState,
};
use crate::{
    clock::millis,
    definition::Full,
    drops::Reason,
    message::item::PushOptions,
    queue::queues::Queues,
    services::Handle,
    store::{DiskError, QueueId},
};

/// A consumer's membership in a group. It ends when the consumer and all of its deliveries are dropped.
#[derive(Debug)]
pub(crate) struct GroupMembership {
    /// Shared so that creating a [`Settled`] costs only one reference count increment.
    queues: Arc<Handle<Queues>>,
    pub(crate) shared_queue: Arc<SharedQueue>,
    pub(crate) group: GroupId,
    pub(crate) consumer: ConsumerId,
    pub(crate) inbox: Arc<ConsumerInbox>,
}

impl GroupMembership {
    /// Returns the number of failures after which a message is dead-lettered, or 0 for no limit.
    fn deliveries_max(&self) -> u32 {
        if self.shared_queue.is_dead() { 0 } else { self.shared_queue.state.lock().definition.max_deliveries }
    }

    /// Joins a group. Takes both the ID and the name, because a new group may reuse a removed group's ID.
    pub(crate) fn join(
        queues: &Arc<Queues>,
        shared_queue: &Arc<SharedQueue>,
        group: GroupId,
        name: &str,
        options: ConsumeOptions,
    ) -> Option<Arc<Self>> {
        let (consumer, inbox) = shared_queue.attach(queues, group, name, options)?;
        Some(Arc::new(Self {
            queues: Arc::new(queues.handle()),
            shared_queue: Arc::clone(shared_queue),
            group,
            consumer,
            inbox,
        }))
    }

    const fn receipt(&self, position: Position, lease: LeaseId) -> DeliveryRef {
        DeliveryRef { group: self.group, consumer: self.consumer, position, lease }
    }

    /// Returns unread messages to the queue without counting a delivery. At-most-once messages can't be returned, so
    /// they are counted as lost.
    fn return_unread(&self, parcels: impl Iterator<Item = Parcel>) {
        let unseen: Vec<Parcel> = parcels.collect();
        if unseen.is_empty() {
            return;
        }
        let gone = unseen.iter().filter(|parcel| parcel.lease.is_none()).count();
        self.queues.services.drops.add(Reason::Abandoned, gone as u64);
        self.shared_queue.with(&self.queues, |state, now_ms| {
            for parcel in unseen.iter().rev() {
                let Some(lease) = parcel.lease else { continue };
                let receipt = self.receipt(parcel.position, lease);
                let release = ConsumerResponse::End(Verdict::Release);
                // The lease may have expired in the meantime.
                let _ = state.answer(now_ms, receipt, parcel.dispatcher.as_deref(), release, None);
            }
        });
    }
}

impl Drop for GroupMembership {
    fn drop(&mut self) {
        self.return_unread(self.inbox.take().into_iter());
        self.shared_queue.with(&self.queues, |state, now_ms| {
            state.machine.consumers().detach(now_ms, self.group, self.consumer);
            state.inboxes.remove(&(self.group, self.consumer));
            state.mark_consumers_changed();
        });
    }
}

/// Receives messages from a queue, either as a [`Stream`] of [`Delivery`] values or through [`next`](Self::next).
///
/// Dropping the consumer returns its buffered messages to the queue. Deliveries already received remain valid. To have
/// messages decoded and settled for you, use a [`Worker`](crate::Worker) instead.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// jobs.push_all(&["a".into(), "b".into(), "c".into()]).await;
/// let mut worker = jobs.consume(10)?;
/// let batch = worker.next_batch(10).await;
/// assert_eq!(batch.len(), 3);
/// primer::Delivery::ack_all(batch);
/// assert!(worker.try_next().is_none());
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug)]
pub struct Consumer {
    place: Arc<GroupMembership>,
    taken: VecDeque<Parcel>,
}

impl Consumer {
    pub(crate) const fn new(place: Arc<GroupMembership>) -> Self {
        Self { place, taken: VecDeque::new() }
    }

    /// Waits for the next message. Returns `None` once the queue or group is deleted or the node is shutting down.
    ///
    /// # Cancel safety
    /// This method is cancel safe. No message is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Delivery> {
        std::future::poll_fn(|cx| self.poll_next_delivery(cx)).await
    }

    /// Waits for at least one message, then returns up to `messages_max` of those available. Returns an empty vector
    /// once the queue or group is deleted or the node is shutting down.
    ///
    /// # Cancel safety
    /// This method is cancel safe. No message is lost if the future is dropped.
    pub async fn next_batch(&mut self, messages_max: usize) -> Vec<Delivery> {
        let Some(first) = self.next().await else { return Vec::new() };
        let mut batch = Vec::with_capacity(messages_max.min(self.taken.len() + 1));
        batch.push(first);
        while batch.len() < messages_max
            && let Some(parcel) = self.taken.pop_front()
        {
            batch.push(self.deliver(parcel));
        }
        Delivery::mark_batch(&mut batch);
        batch
    }

    /// Returns the next message without waiting, or `None` if there is none.
    pub fn try_next(&mut self) -> Option<Delivery> {
        if self.taken.is_empty() {
            self.taken = self.place.inbox.take();
        }
        let parcel = self.taken.pop_front()?;
        Some(self.deliver(parcel))
    }

    /// Polls for the next message. Use this when implementing a future by hand.
    pub fn poll_next_delivery(&mut self, cx: &mut Context<'_>) -> Poll<Option<Delivery>> {
        if self.taken.is_empty() {
            match self.place.inbox.poll_take(cx, &mut self.taken) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(false) => return Poll::Ready(None),
                Poll::Ready(true) => {}
            }
        }
        let parcel = self.taken.pop_front();
        Poll::Ready(parcel.map(|parcel| self.deliver(parcel)))
    }

    /// Returns the name of the queue.
    #[must_use]
    pub fn queue(&self) -> &str {
        &self.place.shared_queue.name
    }

    /// Returns `true` if the queue was deleted, in which case no more messages will arrive.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.place.shared_queue.state.lock().is_ended || self.place.inbox.is_deleted.load(Ordering::Relaxed)
    }

    /// Returns true if the queue's definition requires explicit acknowledgements in this group. Only relevant to
    /// frontends, since applications always acknowledge explicitly.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn needs_explicit_ack(&self) -> bool {
        self.place.inbox.needs_explicit_ack.load(Ordering::Relaxed)
    }

    /// Returns `false` while this consumer is on standby for an [exclusive](ConsumeOptions::is_exclusive) consumer on
    /// another node, while the queue has no leader, or while its at-most-once group waits for an unreachable node.
    #[must_use]
    pub fn is_active(&self) -> bool {
        let GroupMembership { queues, shared_queue, group, consumer, .. } = &*self.place;
        shared_queue.state.lock().is_active(queues, *group, *consumer)
    }

    /// Allows the consumer to receive a key's next message before settling the previous one.
    ///
    /// This is much faster when there are few keys. Ordering is then preserved only if this is the group's sole active
    /// consumer, and it processes messages sequentially and never returns one for a retry. In a cluster, this takes
    /// effect on the queue's leader.
    pub fn set_pipelined(&self, is_pipelined: bool) {
        let GroupMembership { queues, shared_queue, group, consumer, .. } = &*self.place;
        shared_queue.with(queues, |state, _| state.machine.consumers().set_pipelined(*group, *consumer, is_pipelined));
    }

    /// Sets how many unsettled messages the consumer may hold. Lowering the limit does not take any messages back.
    pub fn set_prefetch(&self, messages: u32) {
        let GroupMembership { queues, shared_queue, group, consumer, .. } = &*self.place;
        shared_queue.with(queues, |state, _| state.set_prefetch(*group, *consumer, messages));
    }

    /// Returns true if the consumer holds no messages, and this node is not about to hand it any.
    pub(crate) fn is_idle(&self) -> bool {
        let GroupMembership { shared_queue, group, consumer, .. } = &*self.place;
        shared_queue.state.lock().held_by(*group, *consumer) == 0
    }

    /// Returns true if the consumer's group is known to have no unsettled messages on any node.
    pub(crate) fn is_group_empty(&self) -> bool {
        let GroupMembership { queues, shared_queue, group, .. } = &*self.place;
        let state = shared_queue.state.lock();
        let name = state.machine.inspect().group_name(*group).unwrap_or_default();
        let here = state.machine.inspect().group_stats(*group);
        // The leader's count can lag behind pushes on this node.
        here.pending == 0 && state.group_stats(name, here).pending == 0 && state.knows_all_messages(queues)
    }

    fn deliver(&self, parcel: Parcel) -> Delivery {
        Delivery::new(&self.place, parcel)
    }
}

impl Stream for Consumer {
    type Item = Delivery;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Delivery>> {
        self.poll_next_delivery(cx)
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let GroupMembership { queues, shared_queue, group, consumer, .. } = &*self.place;
        shared_queue.with(queues, |state, _| state.set_prefetch(*group, *consumer, 0));
        let waiting = self.place.inbox.take();
        self.place.return_unread(std::mem::take(&mut self.taken).into_iter().chain(waiting));
    }
}

/// An error returned when a delivery's lease has expired.
///
/// The message may have been delivered to another consumer, and the failed call had no effect on it. In a cluster, only
/// consumers on the queue's leader get this error. For logs, see [`LogDelivery::ack`](crate::log::LogDelivery::ack).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use std::time::Duration;
/// let short = primer::Definition { lease: Some(Duration::from_secs(1)), ..primer::Definition::default() };
/// let jobs = node.create_queue("jobs", short)?;
/// jobs.push("a").await?;
/// let (mut slow, mut other) = (jobs.consume(1)?, jobs.consume(1)?);
/// let job = slow.next().await.expect("node is running");
/// let again = other.next().await.expect("first lease expires");
/// assert_eq!(job.ack().unwrap_err(), primer::error::LeaseOver);
/// again.ack()?;
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("lease expired; the message may have been redelivered to another consumer")]
pub struct LeaseOver;

/// A message delivered to a consumer. Settle it by acknowledging, returning or rejecting it.
///
/// Dropping a delivery is equivalent to calling [`nack`](Self::nack) with the queue's retry delay, so no message is
/// lost if a handler panics or returns early. If the delivery was part of a batch, another message may have caused the
/// failure, so it is redelivered on its own without counting as a failed attempt.
///
/// In an at-most-once group, messages are settled on delivery and these methods have no effect.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use std::time::Duration;
/// let jobs = node.queue("jobs")?;
/// jobs.push("paint the fence").await?;
/// let mut worker = jobs.consume(1)?;
/// let job = worker.next().await.expect("node is running");
/// job.extend(Duration::from_secs(600))?; // ask for more time
/// job.nack(Duration::ZERO)?; // failed, so retry now
/// let job = worker.next().await.expect("job is redelivered");
/// assert_eq!((job.text(), job.attempt()), (Some("paint the fence"), 2));
/// job.ack()?;
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "dropping a delivery causes it to be redelivered"]
pub struct Delivery {
    envelope: Envelope,
    lease: QueueLease,
    is_doubtful: bool,
}

/// The right to settle a delivered message, held separately from the message.
#[derive(Debug)]
pub(crate) struct QueueLease {
    place: Arc<GroupMembership>,
    position: Position,
    /// `None` once the message is settled.
    id: Option<LeaseId>,
    pub(crate) attempts: Attempts,
    dispatcher: Option<Box<RemoteDispatcher>>,
    /// True in an at-most-once group. The message holds its credit until it is dropped, so `prefetch` bounds how many
    /// can be lost.
    is_at_most_once: bool,
    /// True if the application received the message as part of a batch.
    is_in_batch: bool,
}

/// A receipt for a settled message. The outcome takes effect in this process immediately. Use
/// [`durable`](Self::durable) to wait until it has been written to disk.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// let jobs = node.queue("jobs")?;
/// jobs.push("a").await?;
/// let job = jobs.consume(1)?.next().await.expect("node is running");
/// job.ack()?.durable().await?; // returns immediately without a data directory
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug)]
pub struct Settled {
    /// The queues whose store records the outcome, or `None` if there is nothing to store.
    queues: Option<Arc<Handle<Queues>>>,
}

impl Settled {
    /// Waits until the outcome is durable. Returns immediately if the node has no data directory.
    ///
    /// # Errors
    /// Returns an error if the write to disk failed. The message may then be redelivered after a restart.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future only stops waiting.
    pub async fn durable(self) -> Result<(), DiskError> {
        match self.queues {
            Some(queues) => queues.services.sync().await,
            None => Ok(()),
        }
    }
}

impl Delivery {
    fn new(place: &Arc<GroupMembership>, parcel: Parcel) -> Self {
        let Parcel { lease, position, attempts, is_doubtful, item, dispatcher } = parcel;
        let envelope = Envelope::new(item.0, position);
        let lease = QueueLease {
            place: Arc::clone(place),
            position,
            id: lease,
            attempts,
            dispatcher,
            is_at_most_once: lease.is_none(),
            is_in_batch: false,
        };
        Self { envelope, lease, is_doubtful }
    }

    pub(super) fn mark_batch(batch: &mut [Self]) {
        let is_in_batch = batch.len() > 1;
        for delivery in batch {
            delivery.lease.is_in_batch = is_in_batch;
        }
    }

    /// Acknowledges the message, marking it as processed for this group.
    ///
    /// # Errors
    /// Returns an error if the lease has expired and the message was delivered to another consumer.
    pub fn ack(mut self) -> Result<Settled, LeaseOver> {
        self.lease.end(Verdict::Ack, None)
    }

    /// Acknowledges several messages at once, which is faster than acknowledging them one by one. They may come from
    /// different queues. Returns the number of deliveries whose lease had expired.
    pub fn ack_all(deliveries: impl IntoIterator<Item = Self>) -> usize {
        let mut all: Vec<QueueLease> = deliveries.into_iter().map(Self::into_lease).collect();
        QueueLease::ack_all(&mut all)
    }

    /// Returns the message to the queue for redelivery after `delay`.
    ///
    /// # Errors
    /// Returns an error if the lease has expired. The message is redelivered anyway.
    pub fn nack(mut self, delay: Duration) -> Result<Settled, LeaseOver> {
        self.lease.end(Verdict::Nack { delay_ms: Some(millis(delay)) }, None)
    }

    /// Returns the message to the queue with the queue's retry delay. If this was the last attempt, `why` is stored with
    /// the dead letter.
    pub(crate) fn fail(mut self, why: impl std::fmt::Display) {
        let why = self.is_last_attempt().then(|| why.to_string().into());
        // The lease may have expired in the meantime.
        let _ = self.lease.end(Verdict::Nack { delay_ms: None }, why);
    }

    /// Moves the message to the dead-letter queue without further attempts. Up to 1,024 bytes of `why` are stored with
    /// it and can be read with [`Envelope::reject_reason`].
    ///
    /// # Errors
    /// Returns an error if the lease has expired. The message is redelivered instead.
    pub fn reject(mut self, why: impl std::fmt::Display) -> Result<Settled, LeaseOver> {
        let why = why.to_string();
        self.lease.end(Verdict::Reject, (!why.is_empty()).then(|| why.into()))
    }

    /// Returns the message to the queue without counting a delivery attempt.
    ///
    /// # Errors
    /// Returns an error if the lease has expired. The message is redelivered anyway.
    pub fn release(mut self) -> Result<Settled, LeaseOver> {
        self.lease.end(Verdict::Release, None)
    }

    /// Resets the lease to expire `lease` from now.
    ///
    /// # Errors
    /// Returns an error if the lease has expired.
    pub fn extend(&self, lease: Duration) -> Result<(), LeaseOver> {
        self.lease.extend(Some(lease))
    }

    /// Sends `payload` to the message's response topic, if it has one, and acknowledges the message. Use this to reply
    /// to a [call](crate::Queue::call).
    ///
    /// # Errors
    /// Returns an error if the lease has expired. The reply is still sent.
    pub fn reply(self, payload: impl AsRef<[u8]>) -> Result<Settled, LeaseOver> {
        crate::queue::request_reply::reply(&self.lease.place.queues, &self.envelope, payload.as_ref());
        self.ack()
    }

    /// Returns the attempt number. It starts at 1 and increases each time the message fails in this group.
    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.lease.attempts.number()
    }

    /// Returns `true` if a consumer in this group may already have received, or even processed, the message.
    #[must_use]
    pub const fn is_redelivered(&self) -> bool {
        self.is_doubtful || self.lease.attempts.is_redelivery()
    }

    /// Returns `true` if another node may have delivered the message, either during a network partition or before that
    /// node failed. [`attempt`](Self::attempt) does not count such deliveries.
    #[must_use]
    pub const fn is_doubtful(&self) -> bool {
        self.is_doubtful
    }

    /// Returns `true` if the message will be dead-lettered if this attempt fails. See
    /// [`Definition::max_deliveries`](crate::Definition::max_deliveries). Always `true` in an at-most-once group.
    #[must_use]
    pub fn is_last_attempt(&self) -> bool {
        if self.lease.id.is_none() {
            return true;
        }
        let deliveries_max = self.lease.place.deliveries_max();
        deliveries_max > 0 && self.attempt() >= deliveries_max
    }

    /// Returns the name of the queue.
    #[must_use]
    pub fn queue(&self) -> &str {
        &self.lease.place.shared_queue.name
    }

    /// Returns a 16-byte value that uniquely identifies this message within its queue, even among messages with
    /// identical content. It is stable across redeliveries, restarts and cluster nodes, and changes only when a
    /// standalone node becomes part of a cluster.
    #[must_use]
    pub fn serial(&self) -> [u8; 16] {
        self.message_id().map_or(u128::from(self.lease.position.0).to_le_bytes(), MessageId::to_bytes)
    }

    /// Returns the cluster member on which the message entered the queue, if it can be determined.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn origin_node(&self) -> Option<NodeId> {
        let message_id = self.message_id()?;
        let membership = self.lease.place.queues.services.cluster()?.membership();
        // A message ID contains only a few bits of its node's ID, so it can match two members.
        let nodes = membership.members().iter().map(|member| member.candidate.node);
        let mut matching = nodes.filter(|node| message_id.is_from_node(*node));
        matching.next().filter(|_| matching.next().is_none())
    }

    fn message_id(&self) -> Option<MessageId> {
        if let Some(dispatcher) = &self.lease.dispatcher {
            return dispatcher.message_id;
        }
        let state = self.lease.place.shared_queue.state.lock();
        state.replicated.as_ref()?.replica.inspect().message_id_at(self.lease.position.0)
    }

    /// Returns the underlying message, which can be cloned and kept after the delivery is settled.
    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }

    /// Returns true if the message is only in memory, and no publisher has received or is awaiting an acknowledgement
    /// for it. This applies to QoS 0 messages in a rule's or bridge's queue.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn is_unpromised(&self) -> bool {
        let Some((_, position)) = self.in_store() else { return false };
        let state = self.lease.place.shared_queue.state.lock();
        state.deferred.as_ref().is_some_and(|deferred| deferred.is_unawaited(position.0))
    }

    /// Forces the queue to write the message if its write was deferred.
    pub(crate) fn flush_deferred_write(&self) {
        self.lease.place.shared_queue.flush_deferred_writes(&self.lease.place.queues);
    }

    pub(crate) const fn is_at_most_once(&self) -> bool {
        self.lease.is_at_most_once
    }

    /// Returns true if this is the input to a topic rule that drops input rather than waiting indefinitely.
    pub(crate) fn is_tapped_by_rule(&self) -> bool {
        let queue = &self.lease.place.shared_queue;
        queue.name.starts_with(RULE_PREFIX) && queue.state.lock().definition.overflow == Full::DropOldest
    }

    /// Returns the queue's dead-letter queue, or `None` if the message is already a dead letter.
    pub(crate) fn dead_letters(&self) -> Result<Option<Arc<SharedQueue>>, super::QueueError> {
        let shared_queue = &self.lease.place.shared_queue;
        if shared_queue.is_dead() {
            return Ok(None);
        }
        self.lease.place.queues.registry.dead_letter_queue_for(&shared_queue.name).map(Some)
    }

    /// Returns the options for pushing the message as a dead letter.
    pub(crate) fn as_dead_letter(&self, died_unix_ms: u64) -> PushOptions {
        let item = self.envelope.item();
        let mut extra = item.extra();
        let state = self.lease.place.shared_queue.state.lock();
        let named = state.machine.inspect().groups().find(|(group, ..)| *group == self.lease.place.group);
        extra.id = None;
        extra.due_at = None;
        extra.expires_at = None;
        extra.dead = Some(DeadLetter {
            queue: Arc::clone(&self.lease.place.shared_queue.name),
            group: named.map_or("", |(_, name, _)| name).into(),
            reason: RULE,
            deliveries: self.attempt(),
            died_unix_ms,
        });
        PushOptions { priority: item.priority, extra, ..PushOptions::default() }
    }

    /// Returns where the store records that the group has handled the message.
    pub(crate) fn in_store(&self) -> Option<(QueueId, Position)> {
        self.lease.id?;
        let state = self.lease.place.shared_queue.state.lock();
        let queue = *state.kept.as_ref()?.groups.get(&self.lease.place.group)?;
        let Some(dispatcher) = &self.lease.dispatcher else { return Some((queue, self.envelope.position())) };
        Some((queue, Position(state.replicated.as_ref()?.replica.inspect().position_of(dispatcher.message_id?)?)))
    }

    /// Makes other nodes keep the message after it is acknowledged, until its results are replicated.
    pub(crate) fn hide_completion(&self) {
        let is_dispatched_here = self.lease.dispatcher.is_none();
        if is_dispatched_here && let Some(replicated) = &mut self.lease.place.shared_queue.state.lock().replicated {
            replicated.hide_completion(self.lease.position.0);
        }
    }

    pub(crate) fn into_lease(self) -> QueueLease {
        self.lease
    }
}

impl std::ops::Deref for Delivery {
    type Target = Envelope;

    fn deref(&self) -> &Envelope {
        &self.envelope
    }
}

impl QueueLease {
    /// Settles the message. `why` is the reason for a rejection.
    pub(crate) fn end(&mut self, verdict: Verdict, why: Option<Box<str>>) -> Result<Settled, LeaseOver> {
        let Some(id) = self.id.take() else { return Ok(Settled { queues: None }) };
        self.answer(id, ConsumerResponse::End(verdict), why)?;
        Ok(Settled { queues: Some(Arc::clone(&self.place.queues)) })
    }

    /// Acknowledges messages, driving the queue once per run of leases from the same consumer. Returns the number of
    /// expired leases.
    pub(crate) fn ack_all(all: &mut [Self]) -> usize {
        let mut over = 0;
        for same in all.chunk_by_mut(|a, b| Arc::ptr_eq(&a.place, &b.place)) {
            let Some(place) = same.first().map(|first| Arc::clone(&first.place)) else { continue };
            place.shared_queue.with(&place.queues, |state, now_ms| {
                for lease in same {
                    let Some(id) = lease.id.take() else { continue };
                    let answered = lease.answer_locked(state, now_ms, id, ConsumerResponse::End(Verdict::Ack), None);
                    over += usize::from(answered.is_err());
                }
            });
        }
        over
    }

    /// Returns a number that is unique among current consumers.
    pub(crate) fn consumer_key(&self) -> u64 {
        Arc::as_ptr(&self.place).addr() as u64
    }

    /// Returns true if repeated failures can dead-letter the message.
    pub(crate) fn has_delivery_limit(&self) -> bool {
        self.place.deliveries_max() > 0
    }

    /// Extends the lease by `time`, or by the default duration.
    pub(crate) fn extend(&self, time: Option<Duration>) -> Result<(), LeaseOver> {
        let Some(id) = self.id else { return Ok(()) };
        self.answer(id, ConsumerResponse::Extend(time.map(|time| millis(time).max(1))), None)
    }

    fn answer(&self, id: LeaseId, answer: ConsumerResponse, why: Option<Box<str>>) -> Result<(), LeaseOver> {
        let GroupMembership { queues, shared_queue, .. } = &*self.place;
        let answered = shared_queue.with(queues, |state, now_ms| self.answer_locked(state, now_ms, id, answer, why));
        answered.map_err(|StaleLease| LeaseOver)
    }

    fn answer_locked(
        &self,
        state: &mut QueueState,
        now_ms: u64,
        id: LeaseId,
        answer: ConsumerResponse,
        why: Option<Box<str>>,
    ) -> Result<(), StaleLease> {
        state.answer(now_ms, self.place.receipt(self.position, id), self.dispatcher.as_deref(), answer, why)?;
        if self.dispatcher.is_none() && matches!(answer, ConsumerResponse::End(Verdict::Release | Verdict::Abandon)) {
            state.revert_stored_failure(self.place.group, self.position, self.attempts);
        }
        Ok(())
    }
}

impl Drop for QueueLease {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            // Without a delivery limit there is no poison message to isolate, and only the retry delay keeps a failing
            // handler from spinning.
            let is_suspect = self.is_in_batch && self.has_delivery_limit();
            let verdict = if is_suspect { Verdict::Abandon } else { Verdict::Nack { delay_ms: None } };
            // The lease may have expired in the meantime.
            let _ = self.answer(id, ConsumerResponse::End(verdict), None);
        } else if self.is_at_most_once {
            // This delivery has no lease that could have expired.
            let _ = self.answer(LeaseId(0), ConsumerResponse::Taken, None);
        }
    }
}
