//! Groups: each group receives every message, and one of its consumers handles it.

use std::{
    sync::{Arc, atomic::Ordering},
    task::Waker,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    ConsumeOptions, Consumer, Delivery, GroupInfo, QueueError, consumer::GroupMembership, shared_queue::SharedQueue,
};
use crate::{queue::queues::Queues, services::Handle};
use primer_core::{
    queue::{GroupId, GroupOptions, ReplicaRole, name::check_group},
    shares::TenantId,
};

/// Minimum time that a pull waits for messages dispatched by another node.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// A consumer group. Every group of a queue receives every message, and each message is handled by one consumer in the
/// group.
///
/// A group exists until it is [removed](Self::remove) or has had no consumers for
/// [`Definition::group_expiry`](crate::Definition::group_expiry).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = primer::Node::builder().start().await?;
/// use primer::{GroupOptions, Mode, Order};
/// let orders = node.queue("orders")?;
/// let billing = orders.group("billing")?; // receives every message
/// let once = GroupOptions { mode: Mode::AtMostOnce, order: Order::Any };
/// let screen = orders.group_with("screen", once, true)?; // also receives them, at most once
/// orders.push("7 pumps").await?;
/// let pulled = billing.pull(10, std::time::Duration::from_secs(1)).await?;
/// assert_eq!(pulled.len(), 1);
/// primer::Delivery::ack_all(pulled);
/// assert!(screen.consume(1)?.next().await.is_some());
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug)]
pub struct Group {
    queues: Handle<Queues>,
    shared_queue: Arc<SharedQueue>,
    group: GroupId,
    name: Box<str>,
    /// The membership from an earlier pull on this handle, kept for reuse.
    puller: Mutex<Option<Arc<GroupMembership>>>,
}

/// A membership in use by one pull. Dropping or canceling the pull frees it for the next one.
struct Puller<'g> {
    group: &'g Group,
    place: Arc<GroupMembership>,
}

impl Drop for Puller<'_> {
    fn drop(&mut self) {
        let _previous = self.group.puller.lock().replace(Arc::clone(&self.place));
    }
}

impl Group {
    /// Opens a group. If it doesn't exist, creates it with `options`, or with the options from the queue's definition.
    pub(crate) fn open(
        queues: &Arc<Queues>,
        shared_queue: &Arc<SharedQueue>,
        name: &str,
        options: Option<GroupOptions>,
        from_now: bool,
        tenant: TenantId,
    ) -> Result<Self, QueueError> {
        check_group(name).map_err(|why| QueueError::Name { name: name.to_owned(), why })?;
        let group = shared_queue.group(queues, name, options, from_now, tenant).ok_or(QueueError::TooManyGroups)?;
        Ok(Self {
            queues: queues.handle(),
            shared_queue: Arc::clone(shared_queue),
            group,
            name: name.into(),
            puller: Mutex::new(None),
        })
    }

    /// Returns the name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the group's status and statistics, or `None` if the group was removed.
    #[must_use]
    pub fn info(&self) -> Option<GroupInfo> {
        let state = self.shared_queue.state.lock();
        let is_this_group = |(group, name, _): &(GroupId, &str, _)| *group == self.group && **name == *self.name;
        let (group, name, options) = state.machine.inspect().groups().find(is_this_group)?;
        Some(GroupInfo {
            name: name.to_owned(),
            options: state.definition.group_settings(name).effective_options(options),
            stats: state.group_stats(name, state.machine.inspect().group_stats(group)),
        })
    }

    /// Adds a consumer that receives messages as they arrive, with up to `prefetch` unsettled at a time.
    ///
    /// # Errors
    /// Returns an error if the queue or the group no longer exists.
    pub fn consume(&self, prefetch: u32) -> Result<Consumer, QueueError> {
        self.consume_with(ConsumeOptions::prefetch(prefetch))
    }

    /// Adds a consumer with the given options.
    ///
    /// # Errors
    /// Returns an error if the queue or the group no longer exists.
    pub fn consume_with(&self, options: ConsumeOptions) -> Result<Consumer, QueueError> {
        self.place(ConsumeOptions { prefetch: options.prefetch.max(1), ..options }).map(Consumer::new)
    }

    /// Adds an [exclusive](ConsumeOptions::is_exclusive) consumer that receives no messages. In a cluster, it is
    /// [active](Consumer::is_active) on one node at a time, so it can be used for leader election.
    ///
    /// # Errors
    /// Returns an error if the queue or the group no longer exists.
    pub fn candidate(&self) -> Result<Consumer, QueueError> {
        self.place(ConsumeOptions { is_exclusive: true, ..ConsumeOptions::prefetch(0) }).map(Consumer::new)
    }

    /// Receives up to `messages_max` messages. Waits up to `wait` for the first one, and returns an empty vector if
    /// none arrives.
    ///
    /// # Errors
    /// Returns an error if the queue or the group no longer exists.
    ///
    /// # Cancel safety
    /// This method is cancel safe, except in an at-most-once group. If the future is dropped, any messages reserved for
    /// it are returned to the queue.
    pub async fn pull(&self, messages_max: usize, wait: Duration) -> Result<Vec<Delivery>, QueueError> {
        let messages = u32::try_from(messages_max).unwrap_or(u32::MAX);
        let puller = self.puller()?;
        let place = &puller.place;
        let mut consumer = Consumer::new(Arc::clone(place));
        self.ask(place, messages);
        let is_follower = self.shared_queue.state.lock().machine.inspect().role() == ReplicaRole::Follower;
        let wait = if is_follower { wait.max(LEADER_TIMEOUT) } else { wait };
        let first = match consumer.try_next() {
            Some(first) => Some(first),
            None if wait.is_zero() && !self.is_cold() => None,
            None => {
                // Grant credit for messages that arrive while waiting. Any surplus returns to the queue when the
                // consumer is dropped.
                self.grant_extra_credit(place, messages);
                timeout(wait, consumer.next()).await.ok().flatten()
            }
        };
        let mut pulled: Vec<Delivery> = first.into_iter().collect();
        while pulled.len() < messages_max
            && !pulled.is_empty()
            && let Some(delivery) = consumer.try_next()
        {
            pulled.push(delivery);
        }
        Delivery::mark_batch(&mut pulled);
        drop(consumer); // before another pull gets the membership
        Ok(pulled)
    }

    /// Deletes the group and ends its consumers' streams. Messages needed only by this group are removed, unless it was
    /// the queue's last group.
    pub fn remove(self) {
        let mut wakers = Vec::new();
        self.shared_queue.with(&self.queues, |state, _| {
            // The group may have been removed in the meantime, and its ID reused by another group.
            if state.machine.inspect().group_named(&self.name) == Some(self.group) {
                state.remove_group(self.group, &mut wakers);
            }
        });
        wakers.into_iter().for_each(Waker::wake);
    }

    fn place(&self, options: ConsumeOptions) -> Result<Arc<GroupMembership>, QueueError> {
        GroupMembership::join(&self.queues, &self.shared_queue, self.group, &self.name, options)
            .ok_or_else(|| QueueError::Unknown(self.shared_queue.name.to_string()))
    }

    /// Returns a membership for one pull. Two pulls sharing a membership would steal each other's messages and wakers.
    fn puller(&self) -> Result<Puller<'_>, QueueError> {
        let idle = self.puller.lock().take();
        let idle =
            idle.filter(|place| self.shared_queue.state.lock().inboxes.contains_key(&(self.group, place.consumer)));
        let place = match idle {
            Some(place) => place,
            None => self.place(ConsumeOptions::prefetch(0))?,
        };
        Ok(Puller { group: self, place })
    }

    fn ask(&self, place: &GroupMembership, messages: u32) {
        self.shared_queue.with(&self.queues, |state, now_ms| {
            if self.queues.services.is_stopping() {
                return; // no deliveries while stopping
            }
            state.machine.consumers().pull(now_ms, self.group, place.consumer, messages);
        });
    }

    fn grant_extra_credit(&self, place: &GroupMembership, messages: u32) {
        self.shared_queue.with(&self.queues, |state, _| {
            if self.queues.services.is_stopping() {
                return;
            }
            let has = state
                .machine
                .inspect()
                .in_flight(self.group, place.consumer)
                .saturating_add(place.inbox.dispatched_elsewhere.load(Ordering::Relaxed));
            state.set_prefetch(self.group, place.consumer, has.saturating_add(messages));
        });
    }

    /// Returns true while the next messages are being loaded from disk.
    fn is_cold(&self) -> bool {
        self.shared_queue.state.lock().is_loading
    }
}
