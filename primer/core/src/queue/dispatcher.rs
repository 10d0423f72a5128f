//! Dispatching: the assignment of messages to the consumers of a group.

use std::collections::VecDeque;

use super::{
    Assignment, Attempts, ConsumerId, Content, DeadLetterReason, EndReason, Event, GroupId, LeaseId, Mode, Order,
    Position,
    delays::Waiting,
    group::{ConsumerGroup, Lease},
    keys::{Age, Keys},
    priority_list::Slot,
    retries::Retries,
    tracker::Tracker,
};
use crate::limits::{LOAD_WINDOW, WINDOW_BYTES_MIN};

/// A message that can be delivered now.
struct Ready<T> {
    position: u64,
    attempts: Attempts,
    item: T,
}

/// Delivery state of a message for one group.
enum Look<T> {
    Ready(Ready<T>),
    /// The message has to be read from the store first.
    Cold,
    /// The message has ended, waits for its time, or is needed by other groups only.
    Not,
}

/// One pass of dispatching to one group.
pub(super) struct Dispatcher<'q, T> {
    pub(super) tracker: &'q mut Tracker<T>,
    pub(super) next_lease: &'q mut u64,
    /// Slot of the group.
    pub(super) slot: usize,
    pub(super) now_ms: u64,
    /// See [`Terms::deliveries_max`](super::Terms::deliveries_max).
    pub(super) deliveries_max: u32,
    /// See [`Queue::limit_keys`](super::Queue::limit_keys).
    pub(super) keys_bytes_max: usize,
    pub(super) windows_bytes_max: usize,
}

impl<T: Content> Dispatcher<'_, T> {
    /// Dispatches as long as there are messages and credit.
    pub(super) fn run(mut self) {
        while self.has_taker() {
            self.return_due_retries();
            if !self.dispatch_one() && !self.retries_mut().is_some_and(Retries::resume) {
                return;
            }
        }
    }

    /// Returns some retries whose delay has ended to the group. Those that are only in the store are loaded first.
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

    fn has_taker(&self) -> bool {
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

    /// Returns the next message of a group, by priority and then by position. Within a priority, returned messages come
    /// before those that have never been dispatched.
    fn next_ready(&mut self) -> Option<Ready<T>> {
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
                match self.look_at_returned()? {
                    Look::Ready(ready) => return Some(ready),
                    Look::Cold => return None,
                    Look::Not => continue,
                }
            }
            let (list, position) = fresh?;
            match self.look_at_fresh(list, position)? {
                Look::Ready(ready) => return Some(ready),
                Look::Cold => return None,
                Look::Not => {}
            }
        }
    }

    /// Takes the first returned message. A message that is only in the store stays, and is requested with the next ones.
    fn look_at_returned(&mut self) -> Option<Look<T>> {
        let (rank, attempts) = self.group_mut()?.returned.pop_first()?;
        let look = self.look(rank.1, attempts);
        if matches!(look, Look::Cold) {
            let Tracker { messages, groups, .. } = self.tracker;
            let returned = &mut groups.get_mut(self.slot)?.returned;
            returned.insert(rank, attempts);
            if messages.can_ask_for(rank.1) {
                messages.ask_for(returned.keys().map(|(_, position)| *position).take(LOAD_WINDOW), LOAD_WINDOW);
            }
        }
        Some(look)
    }

    /// Moves the cursor past a message that has never been dispatched. A message that is only in the store stays, and is
    /// requested with the next ones.
    fn look_at_fresh(&mut self, list: usize, position: u64) -> Option<Look<T>> {
        let look = self.look_in(list, position, Attempts::default());
        if matches!(look, Look::Cold) {
            self.tracker.messages.ask_for_next(list, position);
        } else {
            *self.group_mut()?.cursors.get_mut(list)? = position + 1;
            self.retries_mut().into_iter().for_each(Retries::note_first_delivery);
        }
        Some(look)
    }

    /// Returns the list and the position of the first message, by priority, that has never been dispatched to a group.
    /// Moves the cursors up to this message.
    fn next_fresh(&mut self) -> Option<(usize, u64)> {
        let group = self.tracker.groups.get_mut(self.slot)?;
        assert_eq!(group.cursors.len(), self.tracker.messages.lists.len(), "a group has a cursor for each list");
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

    /// Checks whether a message can be delivered to a group now. Ends a message that has expired, was refused by its
    /// store, or has been delivered too often. Puts a scheduled message aside until its time.
    fn look(&mut self, position: u64, attempts: Attempts) -> Look<T> {
        let Some((list, _)) = self.tracker.messages.find(position) else { return Look::Not };
        self.look_in(list, position, attempts)
    }

    /// Same as [`look`](Self::look) for a message whose list is known.
    fn look_in(&mut self, list: usize, position: u64, attempts: Attempts) -> Look<T> {
        let Some(entry) = self.tracker.messages.lists.get(list).and_then(|list| list.get(position)) else {
            return Look::Not;
        };
        if entry.wanted & (1 << self.slot) == 0 {
            return Look::Not;
        }
        let is_expired = self.now_ms > entry.expires_at_ms;
        if is_expired && !entry.is_single() {
            self.tracker.finish_all(self.slot, &entry.positions.clone(), EndReason::Expired);
            return Look::Not;
        }
        let mut attempts = attempts;
        let item = match &entry.place {
            Slot::Hot(item) if !item.is_void() => Some(item.clone()),
            Slot::Hot(_) => {
                self.tracker.end(position, EndReason::Void);
                return Look::Not;
            }
            Slot::Stored { .. } => None,
            Slot::Gone => return Look::Not,
        };
        if is_expired {
            self.tracker.finish(self.slot, position, EndReason::Expired, attempts.failed);
            return Look::Not;
        }
        if let Some(group) = self.group()
            && let Some(before) = group.attempts_before.get(&position)
        {
            // The message may be the reason why the last process has ended.
            attempts = Attempts { failed: attempts.failed.max(*before), unanswered: attempts.unanswered.max(1) };
        }
        // The node stopped, or the limit was lowered, before the last delivery ended.
        if attempts.is_used_up(self.deliveries_max) {
            self.tracker.finish(self.slot, position, EndReason::Dead(DeadLetterReason::Deliveries), attempts.failed);
            return Look::Not;
        }
        if !attempts.is_redelivery()
            && let Some(due_ms) =
                self.tracker.messages.due.get(&position).copied().filter(|due_ms| *due_ms > self.now_ms)
        {
            let key = item.as_ref().and_then(T::key);
            if let Some(group) = self.group_mut() {
                let key = key.filter(|_| group.order == Order::ByKey);
                group.delays.insert(due_ms, position, Waiting { attempts, key });
            }
            return Look::Not;
        }
        item.map_or(Look::Cold, |item| Look::Ready(Ready { position, attempts, item }))
    }

    /// Delivers a message to a consumer. A suspect goes back to its place if the consumer holds other messages.
    fn give(&mut self, consumer: ConsumerId, ready: Ready<T>, key: Option<u64>) {
        let Ready { position, attempts, item } = ready;
        let Some(group) = self.tracker.groups.get_mut(self.slot) else { return };
        let is_once = group.options.mode == Mode::AtMostOnce;
        // Without a limit no message becomes a dead letter, so there is no culprit to find.
        let is_isolated = attempts.is_suspect() && self.deliveries_max > 0 && !is_once;
        let lease = LeaseId(*self.next_lease);
        if !group.assign(self.now_ms, consumer, Assignment { lease, position, attempts }, is_isolated) {
            self.tracker.give_back(self.slot, position, attempts, key);
            return;
        }
        *self.next_lease += 1;
        // The group's leases are an upper bound for this window's, which saves looking it up for most messages.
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
            group.leases.insert(position, Lease { consumer, key });
        }
        self.tracker.counts.delivered += 1;
        self.tracker.counts.redelivered += u64::from(attempts.is_redelivery());
        self.tracker.events.push(Event::Deliver {
            group: GroupId(self.slot as u8),
            consumer,
            lease: (!is_once).then_some(lease),
            position: Position(position),
            attempts,
            item,
        });
    }

    fn group(&self) -> Option<&ConsumerGroup> {
        self.tracker.groups.get(self.slot)
    }

    fn group_mut(&mut self) -> Option<&mut ConsumerGroup> {
        self.tracker.groups.get_mut(self.slot)
    }

    fn retries_mut(&mut self) -> Option<&mut Retries> {
        self.group_mut()?.retries.as_deref_mut()
    }
}

/// Groups that keep [`Keys`] in order.
impl<T: Content> Dispatcher<'_, T> {
    /// Dispatches one message of a group that keeps keys in order. Returns false if no message can be dispatched.
    fn dispatch_by_key(&mut self) -> bool {
        if self.group_mut().is_some_and(ConsumerGroup::awaits_unordered_leases) {
            return false;
        }
        // Returned messages are older than those that are set aside.
        while let Some(ready) = self.next_returned() {
            if self.route(ready, Age::Returned) {
                return true;
            }
        }
        let awaits_load = self.group().is_some_and(|one| !one.returned.is_empty());
        !awaits_load && (self.dispatch_parked() || self.dispatch_fresh())
    }

    /// Dispatches a message of a parked key to a consumer with free credit.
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
                match self.next_of_key(key) {
                    Some(Look::Ready(ready)) => {
                        self.give_of_key(consumer, ready, key);
                        return true;
                    }
                    Some(_) => {
                        self.ask_for_key(key, LOAD_WINDOW.div_ceil(parked));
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

    /// Requests the next messages of a key from the store.
    fn ask_for_key(&mut self, key: u64, count: usize) {
        let Tracker { messages, groups, .. } = self.tracker;
        let Some(known) = groups.keys_mut(self.slot).and_then(|keys| keys.busy.get(&key)) else { return };
        if known.waiting().next().is_some_and(|first| messages.can_ask_for(first)) {
            messages.ask_for(known.waiting().take(count), LOAD_WINDOW);
        }
    }

    /// Returns the first message of a key that the group still needs. Returns `None` if there is none; the key is not
    /// busy any more in this case.
    fn next_of_key(&mut self, key: u64) -> Option<Look<T>> {
        loop {
            let (position, attempts) = self.keys_mut()?.pop_front(key)?;
            match self.look(position, attempts) {
                Look::Ready(ready) => return Some(Look::Ready(ready)),
                Look::Cold => {
                    self.keys_mut()?.push_front(key, position, attempts);
                    return Some(Look::Cold);
                }
                Look::Not => {}
            }
        }
    }

    /// Dispatches the next message in order that has no key or a free key.
    fn dispatch_fresh(&mut self) -> bool {
        loop {
            if self.is_aside_full() {
                return false;
            }
            let ready = match self.next_fresh().and_then(|(list, position)| self.look_at_fresh(list, position)) {
                Some(Look::Ready(ready)) => ready,
                Some(Look::Not) => continue,
                Some(Look::Cold) | None => return false,
            };
            if self.route(ready, Age::Fresh) {
                return true;
            }
        }
    }

    /// Returns true if no further message can be set aside. Messages that have been removed from the
    /// queue do not count.
    fn is_aside_full(&mut self) -> bool {
        let Tracker { messages, groups, .. } = self.tracker;
        let Some(keys) = groups.keys_mut(self.slot) else { return true };
        keys.is_full(self.keys_bytes_max, |position| messages.wants(self.slot, position))
    }

    /// Dispatches a message or sets the message aside for its key. Returns true if the message was dispatched.
    fn route(&mut self, ready: Ready<T>, age: Age) -> bool {
        let Some(group) = self.group_mut() else { return false };
        let Some(key) = ready.item.key().filter(|_| group.order == Order::ByKey) else {
            let Some(consumer) = group.next_consumer() else { return false };
            self.give(consumer, ready, None);
            return true;
        };
        let owner = group.owner(key).filter(|owner| group.free_of(*owner) > 0);
        let Some(keys) = &mut group.keys else { return false };
        if !keys.claim(key, ready.position, ready.attempts, age) {
            return false;
        }
        let Some(owner) = owner else {
            group.return_to_key(key, ready.position, ready.attempts);
            return false;
        };
        self.give_of_key(owner, ready, key);
        true
    }

    /// Returns the next returned message whose key was not known.
    fn next_returned(&mut self) -> Option<Ready<T>> {
        loop {
            match self.look_at_returned()? {
                Look::Ready(ready) => return Some(ready),
                Look::Cold => return None,
                Look::Not => {}
            }
        }
    }

    fn give_of_key(&mut self, consumer: ConsumerId, ready: Ready<T>, key: u64) {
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

    fn keys_mut(&mut self) -> Option<&mut Keys> {
        self.tracker.groups.keys_mut(self.slot)
    }
}
