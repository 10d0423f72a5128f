//! Dispatching: the assignment of messages to consumers.

use super::{
    Attempts, ConsumerId, Content, Credit, Death, Event, Fate, GroupId, LeaseId, Loan, Mode, Position, Queue, Verdict,
    group::Lease, line::Slot, waits::Waiting,
};

/// A message that can be delivered now.
pub(super) struct Ready<T> {
    pub(super) position: u64,
    pub(super) attempts: Attempts,
    pub(super) item: T,
}

/// Delivery state of a message for one group.
pub(super) enum Look<T> {
    Ready(Ready<T>),
    /// The message has to be read from the store first.
    Cold,
    /// The message has ended, waits for its time, or is needed by other groups only.
    Not,
}

impl<T: Content> Queue<T> {
    /// Leases messages to consumers, as long as there are messages and credit. The consumers of a group take turns. Of
    /// the next two consumers, the one that holds fewer messages gets the message.
    pub fn dispatch(&mut self, now_ms: u64) {
        if self.is_paused || self.holds > 0 || self.len == 0 {
            return;
        }
        loop {
            self.has_freed = false;
            for slot in 0..self.groups.len() {
                while self.has_taker(slot) && self.dispatch_one(slot, now_ms) {}
            }
            if !self.has_freed {
                return; // otherwise, a removed message has freed a key of an earlier group
            }
        }
    }

    /// Leases up to `messages_max` messages to one consumer, for consumers that request messages and have no credit
    /// otherwise. The consumer's credit is ignored and stays the same. Messages that have to be read from the store are
    /// not included: if [`take_to_load`](Self::take_to_load) returns any, load them and pull again.
    pub fn pull(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId, messages_max: u32) {
        let Some(Some(known)) = self.groups.get_mut(usize::from(group.0)) else { return };
        known.with_window(consumer, |window| window.hear(now_ms, |_| true));
        let Some(window) = known.consumer(consumer).map(|known| &known.window) else { return };
        let credit = window.credit();
        let messages = window.len().saturating_add(messages_max);
        self.set_credit(group, consumer, Credit { messages, is_adaptive: false, ..credit });
        self.dispatch(now_ms);
        self.set_credit(group, consumer, credit);
    }

    /// Frees the credit for one message that a consumer of an at-most-once group has taken.
    pub fn taken(&mut self, now_ms: u64, group: GroupId, consumer: ConsumerId) {
        let Some(Some(group)) = self.groups.get_mut(usize::from(group.0)) else { return };
        let mut loans = group.consumer(consumer).into_iter().flat_map(|known| known.window.loans());
        // A group that has changed its mode can have messages of both kinds.
        let unleased = loans.find(|loan| !group.leases.contains_key(&loan.position));
        drop(loans);
        if let Some(loan) = unleased {
            group.with_window(consumer, |window| window.answer(now_ms, loan.lease, Verdict::Ack));
        }
    }

    /// Returns the number of messages that a consumer has.
    #[must_use]
    pub fn has(&self, group: GroupId, consumer: ConsumerId) -> u32 {
        let group = self.groups.get(usize::from(group.0)).and_then(Option::as_ref);
        group.and_then(|group| group.consumer(consumer)).map_or(0, |consumer| consumer.window.len())
    }

    fn has_taker(&self, slot: usize) -> bool {
        self.groups.get(slot).and_then(Option::as_ref).is_some_and(|group| {
            !group.ring.is_empty() && group.pending > 0 && self.role.dispatches(group.options.mode)
        })
    }

    /// Dispatches one message. Returns false if no message can be dispatched.
    fn dispatch_one(&mut self, slot: usize, now_ms: u64) -> bool {
        if self.groups.get(slot).and_then(Option::as_ref).is_some_and(|group| group.keys.is_some()) {
            return self.dispatch_by_key(slot, now_ms);
        }
        let Some(ready) = self.next_ready(slot, now_ms) else { return false };
        let Some(Some(group)) = self.groups.get_mut(slot) else { return false };
        let Some(consumer) = group.next_consumer() else { return false };
        self.give(slot, now_ms, consumer, ready, None);
        true
    }

    /// Returns the next message of a group, by priority and then by position. Within a priority, returned messages come
    /// before those that have never been dispatched.
    fn next_ready(&mut self, slot: usize, now_ms: u64) -> Option<Ready<T>> {
        loop {
            let returned = self.groups.get(slot)?.as_ref()?.returned.first_key_value().map(|(rank, _)| *rank);
            let fresh = self.next_fresh(slot);
            let takes_returned = match (returned, fresh) {
                (Some((rank, _)), Some((line, _))) => rank <= u8::MAX - self.lines.get(line)?.priority,
                (Some(_), None) => true,
                (None, Some(_)) => false,
                (None, None) => return None,
            };
            if takes_returned {
                let group = self.groups.get_mut(slot)?.as_mut()?;
                let (rank, attempts) = group.returned.pop_first()?;
                match self.look(slot, now_ms, rank.1, attempts) {
                    Look::Ready(ready) => return Some(ready),
                    Look::Cold => {
                        self.groups.get_mut(slot)?.as_mut()?.returned.insert(rank, attempts);
                        return None;
                    }
                    Look::Not => {}
                }
                continue;
            }
            let (line, position) = fresh?;
            let look = self.look_in(line, slot, now_ms, position, Attempts::default());
            if !matches!(look, Look::Cold) {
                *self.groups.get_mut(slot)?.as_mut()?.cursors.get_mut(line)? = position + 1;
            }
            match look {
                Look::Ready(ready) => return Some(ready),
                Look::Cold => return None,
                Look::Not => {}
            }
        }
    }

    /// Returns the line and the position of the first message, by priority, that has never been dispatched to a group.
    /// Moves the cursors up to this message.
    pub(super) fn next_fresh(&mut self, slot: usize) -> Option<(usize, u64)> {
        let group = self.groups.get_mut(slot)?.as_mut()?;
        assert_eq!(group.cursors.len(), self.lines.len(), "a group has a cursor for each line");
        let bit = 1_u64 << slot;
        for (at, (line, cursor)) in self.lines.iter().zip(&mut group.cursors).enumerate() {
            let mut index = line.index(*cursor);
            while let Some(entry) = line.at(index) {
                if entry.wanted & bit != 0 {
                    *cursor = entry.position.max(*cursor);
                    return Some((at, *cursor));
                }
                *cursor = entry.positions().end;
                index += 1;
            }
        }
        None
    }

    /// Checks whether a message can be delivered to a group now. Ends a message that has expired, was refused by its
    /// store, or has been delivered too often. Puts a scheduled message aside until its time.
    pub(super) fn look(&mut self, slot: usize, now_ms: u64, position: u64, attempts: Attempts) -> Look<T> {
        let Some((line, _)) = self.find(position) else { return Look::Not };
        self.look_in(line, slot, now_ms, position, attempts)
    }

    /// Same as [`look`](Self::look) for a message whose line is known.
    pub(super) fn look_in(
        &mut self,
        line: usize,
        slot: usize,
        now_ms: u64,
        position: u64,
        attempts: Attempts,
    ) -> Look<T> {
        let Some(entry) = self.lines.get(line).and_then(|line| line.get(position)) else { return Look::Not };
        if entry.wanted & (1 << slot) == 0 {
            return Look::Not;
        }
        let is_expired = now_ms > entry.expires_at_ms;
        if is_expired && entry.count > 1 {
            self.finish_all(slot, entry.positions(), Fate::Expired);
            return Look::Not;
        }
        let mut attempts = attempts;
        let item = match &entry.place {
            Slot::Hot(item) if !item.is_void() => Some(item.clone()),
            Slot::Hot(_) => {
                self.end(position, Fate::Void);
                return Look::Not;
            }
            Slot::Stored { .. } => None,
            Slot::Gone => return Look::Not,
        };
        if is_expired {
            self.finish(slot, position, Fate::Expired, attempts.failed);
            return Look::Not;
        }
        if let Some(Some(group)) = self.groups.get(slot)
            && let Some(before) = group.attempts_before.get(&position)
        {
            // The message may be the reason why the last process has ended.
            attempts = Attempts { failed: attempts.failed.max(*before), unanswered: attempts.unanswered.max(1) };
        }
        // The node stopped, or the limit was lowered, before the last delivery ended.
        if attempts.is_used_up(self.terms.deliveries_max) {
            self.finish(slot, position, Fate::Dead(Death::Deliveries), attempts.failed);
            return Look::Not;
        }
        if !attempts.is_redelivery()
            && let Some(due_ms) = self.due.get(&position).copied().filter(|due_ms| *due_ms > now_ms)
        {
            let key = item.as_ref().and_then(T::key);
            if let Some(Some(group)) = self.groups.get_mut(slot) {
                let key = key.filter(|_| group.keys.is_some());
                group.waits.insert(due_ms, position, Waiting { attempts, key });
            }
            return Look::Not;
        }
        let Some(item) = item else {
            self.ask_for(line, position);
            return Look::Cold;
        };
        if let Some(Some(group)) = self.groups.get_mut(slot)
            && !group.attempts_before.is_empty()
        {
            group.attempts_before.remove(&position);
        }
        Look::Ready(Ready { position, attempts, item })
    }

    /// Delivers a message to a consumer. A suspect goes back to its place if the consumer holds other messages.
    pub(super) fn give(&mut self, slot: usize, now_ms: u64, consumer: ConsumerId, ready: Ready<T>, key: Option<u64>) {
        let Ready { position, attempts, item } = ready;
        let Some(Some(group)) = self.groups.get_mut(slot) else { return };
        let is_once = group.options.mode == Mode::AtMostOnce;
        // Without a limit no message becomes a dead letter, so there is no culprit to find.
        let is_isolated = attempts.is_suspect() && self.terms.deliveries_max > 0 && !is_once;
        let lease = LeaseId(self.next_lease);
        if !group.lend(now_ms, consumer, Loan { lease, position, attempts }, is_isolated) {
            self.give_back(slot, position, attempts, key);
            return;
        }
        self.next_lease += 1;
        if is_once {
            // The message keeps its credit until it is taken, however long that takes.
            group.with_window(consumer, |window| window.extend(now_ms, lease, Some(u64::MAX)));
            self.finish(slot, position, Fate::Acked, attempts.number());
        } else {
            group.leases.insert(position, Lease { consumer, key });
        }
        self.counts.delivered += 1;
        self.counts.redelivered += u64::from(attempts.is_redelivery());
        self.events.push(Event::Deliver {
            group: GroupId(slot as u8),
            consumer,
            lease: (!is_once).then_some(lease),
            position: Position(position),
            attempts,
            item,
        });
    }
}
