//! Assigns messages to a group's consumers.

use std::collections::VecDeque;

use super::{
    Assignment, Attempts, ConsumerId, DeadLetterReason, EndReason, GroupId, LeaseId, Mode, Order, Position, QueueEvent,
    QueueItem,
    group::{ConsumerGroupState, GroupLease},
    keys::{DispatchHistory, KeyStates},
    priority_list::MessageSlot,
    retries::Retries,
    schedule::DelayedMessage,
    tracker::MessageTracker,
};
use crate::limits::{LOAD_WINDOW, WINDOW_BYTES_MIN};

/// A message that can be delivered now.
struct ReadyMessage<T> {
    position: u64,
    attempts: Attempts,
    item: T,
}

/// Delivery state of a message for one group.
enum Deliverability<T> {
    Ready(ReadyMessage<T>),
    /// The message must be read from the store first.
    Cold,
    /// The message was removed, is not due yet, or is only needed by other groups.
    Not,
}

/// A single dispatch pass over one group.
pub(super) struct DispatchPass<'q, T> {
    pub(super) tracker: &'q mut MessageTracker<T>,
    pub(super) next_lease: &'q mut u64,
    /// The group's slot.
    pub(super) slot: usize,
    pub(super) now_ms: u64,
    /// See [`QueueTerms::deliveries_max`](super::QueueTerms::deliveries_max).
    pub(super) deliveries_max: u32,
    /// See [`MemoryView::limit_keys`](super::MemoryView::limit_keys).
    pub(super) keys_bytes_max: usize,
    pub(super) windows_bytes_max: usize,
}

impl<T: QueueItem> DispatchPass<'_, T> {
    /// Dispatches until either messages or credit run out.
    pub(super) fn run(mut self) {
        while self.has_free_consumer() {
            self.return_due_retries();
            if !self.dispatch_one() && !self.retries_mut().is_some_and(Retries::resume) {
                return;
            }
        }
    }

    /// Returns some due retries to the group. Those that are only in the store are loaded first.
    #[inline]
    fn return_due_retries(&mut self) {
        while let Some(group) = self.tracker.groups.get_mut(self.slot)
            && let Some(retries) = &mut group.retries
            && group.returned.len() + group.unloaded.len() < 2 * LOAD_WINDOW
            && let Some((position, attempts)) = retries.pop_due()
        {
            if self.tracker.messages.is_cold(position) && self.tracker.messages.wants(self.slot, position) {
                group.unloaded.insert(position, attempts);
            } else {
                self.tracker.give_back(self.slot, position, attempts, None);
            }
        }
    }

    fn has_free_consumer(&self) -> bool {
        self.group().is_some_and(|group| !group.ring.is_empty() && group.pending > 0)
    }

    /// Dispatches one message. Returns false if no message can be dispatched.
    fn dispatch_one(&mut self) -> bool {
        if self.group().is_some_and(|group| group.keys.is_some()) {
            return self.dispatch_by_key();
        }
        let Some(ready) = self.next_ready() else { return false };
        let Some(group) = self.group_mut() else { return false };
        let Some(consumer) = group.next_consumer() else { return false };
        self.give(consumer, ready, None);
        true
    }

    /// Returns the group's next message, by priority and then by position. Within a priority, returned messages precede
    /// those that were never dispatched.
    fn next_ready(&mut self) -> Option<ReadyMessage<T>> {
        loop {
            let returned = self.group()?.returned.first_key_value().map(|(rank, _)| *rank);
            let fresh = self.next_fresh();
            let takes_returned = match (returned, fresh) {
                (Some((rank, _)), Some((list, _))) => rank <= u8::MAX - self.tracker.messages.lists.get(list)?.priority,
                (Some(_), None) => true,
                (None, Some(_)) => false,
                (None, None) => return None,
            };
            if takes_returned {
                match self.check_returned()? {
                    Deliverability::Ready(ready) => return Some(ready),
                    Deliverability::Cold => return None,
                    Deliverability::Not => continue,
                }
            }
            let (list, position) = fresh?;
            match self.check_fresh(list, position)? {
                Deliverability::Ready(ready) => return Some(ready),
                Deliverability::Cold => return None,
                Deliverability::Not => {}
            }
        }
    }

    /// Takes the first returned message. If it is only in the store, leaves it in place and requests it along with the
    /// following ones.
    fn check_returned(&mut self) -> Option<Deliverability<T>> {
        let (rank, attempts) = self.group_mut()?.returned.pop_first()?;
        let deliverability = self.deliverability(rank.1, attempts);
        if matches!(deliverability, Deliverability::Cold) {
            let MessageTracker { messages, groups, .. } = self.tracker;
            let returned = &mut groups.get_mut(self.slot)?.returned;
            returned.insert(rank, attempts);
            if messages.can_request_load(rank.1) {
                messages.ask_for(returned.keys().map(|(_, position)| *position).take(LOAD_WINDOW), LOAD_WINDOW);
            }
        }
        Some(deliverability)
    }

    /// Advances the cursor past a message that was never dispatched. If it is only in the store, leaves the cursor in
    /// place and requests it along with the following ones.
    fn check_fresh(&mut self, list: usize, position: u64) -> Option<Deliverability<T>> {
        let deliverability = self.check_in_list(list, position, Attempts::default());
        if matches!(deliverability, Deliverability::Cold) {
            self.tracker.messages.request_load_from(list, position);
        } else {
            *self.group_mut()?.cursors.get_mut(list)? = position + 1;
            self.retries_mut().into_iter().for_each(Retries::record_first_delivery);
        }
        Some(deliverability)
    }

    /// Returns the list and position of the highest-priority message that was never dispatched to the group, advancing
    /// the cursors to it.
    fn next_fresh(&mut self) -> Option<(usize, u64)> {
        let group = self.tracker.groups.get_mut(self.slot)?;
        assert_eq!(group.cursors.len(), self.tracker.messages.lists.len(), "a group must have a cursor for each list");
        let bit = 1_u64 << self.slot;
        for (at, (list, cursor)) in self.tracker.messages.lists.iter().zip(&mut group.cursors).enumerate() {
            let mut index = list.index(*cursor);
            while let Some(entry) = list.at(index) {
                if entry.wanted & bit != 0 {
                    *cursor = entry.positions.first_from(*cursor)?;
                    return Some((at, *cursor));
                }
                *cursor = entry.positions.end();
                index += 1;
            }
        }
        None
    }

    /// Checks whether a message can be delivered to the group now. Finishes it if it has expired, was rejected by its
    /// store, or has been delivered too many times. Sets a scheduled message aside until it is due.
    fn deliverability(&mut self, position: u64, attempts: Attempts) -> Deliverability<T> {
        let Some((list, _)) = self.tracker.messages.find(position) else { return Deliverability::Not };
        self.check_in_list(list, position, attempts)
    }

    /// Same as [`deliverability`](Self::deliverability) for a message whose list is known.
    fn check_in_list(&mut self, list: usize, position: u64, attempts: Attempts) -> Deliverability<T> {
        let Some(entry) = self.tracker.messages.lists.get(list).and_then(|list| list.get(position)) else {
            return Deliverability::Not;
        };
        if entry.wanted & (1 << self.slot) == 0 {
            return Deliverability::Not;
        }
        let is_expired = self.now_ms > entry.expires_at_ms;
        if is_expired && !entry.is_single() {
            self.tracker.finish_all(self.slot, &entry.positions.clone(), EndReason::Expired);
            return Deliverability::Not;
        }
        let mut attempts = attempts;
        let item = match &entry.place {
            MessageSlot::Hot(item) if !item.is_rejected_by_store() => Some(item.clone()),
            MessageSlot::Hot(_) => {
                self.tracker.end(position, EndReason::Void);
                return Deliverability::Not;
            }
            MessageSlot::Stored { .. } => None,
            MessageSlot::Gone => return Deliverability::Not,
        };
        if is_expired {
            self.tracker.finish(self.slot, position, EndReason::Expired, attempts.failed);
            return Deliverability::Not;
        }
        if let Some(group) = self.group()
            && let Some(before) = group.attempts_before.get(&position)
        {
            // This message may be what brought down the previous process.
            attempts = Attempts { failed: attempts.failed.max(*before), unanswered: attempts.unanswered.max(1) };
        }
        // The node stopped, or the limit was lowered, before the last delivery ended.
        if attempts.has_reached_delivery_limit(self.deliveries_max) {
            self.tracker.finish(self.slot, position, EndReason::Dead(DeadLetterReason::Deliveries), attempts.failed);
            return Deliverability::Not;
        }
        if !attempts.is_redelivery()
            && let Some(due_ms) =
                self.tracker.messages.due.get(&position).copied().filter(|due_ms| *due_ms > self.now_ms)
        {
            let key = item.as_ref().and_then(T::key);
            if let Some(group) = self.group_mut() {
                let key = key.filter(|_| group.order == Order::ByKey);
                group.delays.insert(due_ms, position, DelayedMessage { attempts, key });
            }
            return Deliverability::Not;
        }
        item.map_or(Deliverability::Cold, |item| Deliverability::Ready(ReadyMessage { position, attempts, item }))
    }

    /// Delivers a message to a consumer. A suspect is put back if the consumer holds other messages.
    fn give(&mut self, consumer: ConsumerId, ready: ReadyMessage<T>, key: Option<u64>) {
        let ReadyMessage { position, attempts, item } = ready;
        let Some(group) = self.tracker.groups.get_mut(self.slot) else { return };
        let is_once = group.options.mode == Mode::AtMostOnce;
        // Without a delivery limit nothing is dead-lettered, so there is no culprit to isolate.
        let is_isolated = attempts.is_suspect() && self.deliveries_max > 0 && !is_once;
        let lease = LeaseId(*self.next_lease);
        if !group.assign(self.now_ms, consumer, Assignment { lease, position, attempts }, is_isolated) {
            self.tracker.give_back(self.slot, position, attempts, key);
            return;
        }
        *self.next_lease += 1;
        // The group's lease count is an upper bound on this window's, which avoids a window lookup for most messages.
        if is_once || item.cost().saturating_mul(group.leases.len() + 1) >= WINDOW_BYTES_MIN {
            let bytes_max = (self.windows_bytes_max / group.consumers.len()).max(WINDOW_BYTES_MIN);
            let fitting = u32::try_from(bytes_max / item.cost().max(1)).unwrap_or(u32::MAX);
            group.with_window(consumer, |window| window.limit_until_next(fitting));
        }
        if !group.attempts_before.is_empty() {
            group.attempts_before.remove(&position);
        }
        if is_once {
            // The message keeps its credit until it is taken, however long that takes.
            group.with_window(consumer, |window| window.extend(self.now_ms, lease, Some(u64::MAX)));
            self.tracker.finish(self.slot, position, EndReason::Acked, attempts.number());
        } else {
            group.leases.insert(position, GroupLease { consumer, key });
        }
        self.tracker.counts.delivered += 1;
        self.tracker.counts.redelivered += u64::from(attempts.is_redelivery());
        self.tracker.events.push(QueueEvent::Deliver {
            group: GroupId(self.slot as u8),
            consumer,
            lease: (!is_once).then_some(lease),
            position: Position(position),
            attempts,
            item,
        });
    }

    fn group(&self) -> Option<&ConsumerGroupState> {
        self.tracker.groups.get(self.slot)
    }

    fn group_mut(&mut self) -> Option<&mut ConsumerGroupState> {
        self.tracker.groups.get_mut(self.slot)
    }

    fn retries_mut(&mut self) -> Option<&mut Retries> {
        self.group_mut()?.retries.as_deref_mut()
    }
}

/// Dispatching for groups that keep [`KeyStates`] in order.
impl<T: QueueItem> DispatchPass<'_, T> {
    /// Dispatches one message in a key-ordered group. Returns false if none can be dispatched.
    fn dispatch_by_key(&mut self) -> bool {
        if self.group_mut().is_some_and(ConsumerGroupState::awaits_unordered_leases) {
            return false;
        }
        // Returned messages are older than those that were set aside.
        while let Some(ready) = self.next_returned() {
            if self.route(ready, DispatchHistory::Returned) {
                return true;
            }
        }
        let awaits_load = self.group().is_some_and(|group| !group.returned.is_empty());
        !awaits_load && (self.dispatch_parked() || self.dispatch_fresh())
    }

    /// Dispatches a parked key's next message to a consumer with free credit.
    fn dispatch_parked(&mut self) -> bool {
        let Some(group) = self.group() else { return false };
        let Some(keys) = group.keys.as_ref().filter(|keys| !keys.parked.is_empty()) else { return false };
        let takers: Vec<(ConsumerId, usize)> = group
            .ring
            .iter()
            .filter_map(|consumer| Some((*consumer, keys.parked.get(consumer).map(VecDeque::len)?)))
            .collect();
        for (consumer, parked) in takers {
            for _ in 0..parked {
                let Some(key) = self.keys_mut().and_then(|keys| keys.next_parked(consumer)) else { break };
                match self.next_for_key(key) {
                    Some(Deliverability::Ready(ready)) => {
                        self.deliver_keyed(consumer, ready, key);
                        return true;
                    }
                    Some(_) => {
                        self.request_key_load(key, LOAD_WINDOW.div_ceil(parked));
                        if let Some(keys) = self.keys_mut() {
                            keys.park(key, Some(consumer));
                        }
                    }
                    None => {}
                }
            }
        }
        false
    }

    /// Requests a key's next messages from the store.
    fn request_key_load(&mut self, key: u64, count: usize) {
        let MessageTracker { messages, groups, .. } = self.tracker;
        let Some(known) = groups.keys_mut(self.slot).and_then(|keys| keys.busy.get(&key)) else { return };
        if known.waiting().next().is_some_and(|first| messages.can_request_load(first)) {
            messages.ask_for(known.waiting().take(count), LOAD_WINDOW);
        }
    }

    /// Returns the first message for a key that the group still needs. If there is none, frees the key and returns
    /// `None`.
    fn next_for_key(&mut self, key: u64) -> Option<Deliverability<T>> {
        loop {
            let (position, attempts) = self.keys_mut()?.pop_front(key)?;
            match self.deliverability(position, attempts) {
                Deliverability::Ready(ready) => return Some(Deliverability::Ready(ready)),
                Deliverability::Cold => {
                    self.keys_mut()?.push_front(key, position, attempts);
                    return Some(Deliverability::Cold);
                }
                Deliverability::Not => {}
            }
        }
    }

    /// Dispatches the next message in order that has no key or a free key.
    fn dispatch_fresh(&mut self) -> bool {
        loop {
            if self.is_key_buffer_full() {
                return false;
            }
            let ready = match self.next_fresh().and_then(|(list, position)| self.check_fresh(list, position)) {
                Some(Deliverability::Ready(ready)) => ready,
                Some(Deliverability::Not) => continue,
                Some(Deliverability::Cold) | None => return false,
            };
            if self.route(ready, DispatchHistory::Fresh) {
                return true;
            }
        }
    }

    /// Returns true if no more messages can be set aside. Messages that were removed from the queue are not counted.
    fn is_key_buffer_full(&mut self) -> bool {
        let MessageTracker { messages, groups, .. } = self.tracker;
        let Some(keys) = groups.keys_mut(self.slot) else { return true };
        keys.is_full(self.keys_bytes_max, |position| messages.wants(self.slot, position))
    }

    /// Dispatches a message, or sets it aside if its key is busy. Returns true if it was dispatched.
    fn route(&mut self, ready: ReadyMessage<T>, age: DispatchHistory) -> bool {
        let Some(group) = self.group_mut() else { return false };
        let Some(key) = ready.item.key().filter(|_| group.order == Order::ByKey) else {
            let Some(consumer) = group.next_consumer() else { return false };
            self.give(consumer, ready, None);
            return true;
        };
        let owner = group.owner(key).filter(|owner| group.free_credit(*owner) > 0);
        let Some(keys) = &mut group.keys else { return false };
        if !keys.claim(key, ready.position, ready.attempts, age) {
            return false;
        }
        let Some(owner) = owner else {
            group.return_to_key(key, ready.position, ready.attempts);
            return false;
        };
        self.deliver_keyed(owner, ready, key);
        true
    }

    /// Returns the next returned message whose key was not known.
    fn next_returned(&mut self) -> Option<ReadyMessage<T>> {
        loop {
            match self.check_returned()? {
                Deliverability::Ready(ready) => return Some(ready),
                Deliverability::Cold => return None,
                Deliverability::Not => {}
            }
        }
    }

    fn deliver_keyed(&mut self, consumer: ConsumerId, ready: ReadyMessage<T>, key: u64) {
        let Some(group) = self.group() else { return };
        let is_once = group.options.mode == Mode::AtMostOnce;
        // Messages that were set aside before ordering was turned off no longer wait for each other.
        let is_pipelined =
            group.order == Order::Any || group.consumer(consumer).is_some_and(|known| known.is_pipelined);
        self.give(consumer, ready, (!is_pipelined).then_some(key));
        if (is_once || is_pipelined)
            && let Some(group) = self.group_mut()
        {
            group.free_key(key);
        }
    }

    fn keys_mut(&mut self) -> Option<&mut KeyStates> {
        self.tracker.groups.keys_mut(self.slot)
    }
}
