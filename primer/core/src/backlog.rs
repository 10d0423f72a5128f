//! The message queue of a single consumer, used by sessions. [`crate::queue`] has the queue with consumer groups.
//!
//! Messages keep the order in which they were pushed. The consumer leases messages in this order and acknowledges each
//! one. Leased messages stay in the queue until they are acknowledged, over any number of reconnects. The queue is
//! bounded in messages and bytes. At a bound, the queue applies its [`OverflowPolicy`] and counts the dropped messages.
//! There is no clock: callers pass the time.

mod cold;
pub(crate) mod span;
mod stubs;

use std::{collections::VecDeque, ops::Range, sync::Arc};

use primer_sets::{Bitmap, RangeSet};

use self::cold::{Cold, Departure};
pub use self::{
    cold::Left,
    span::{Span, Stub},
    stubs::Stubs,
};
use crate::{
    commit::{Accepted, Refused},
    message::hastened,
    publishers::{Limit, Measure, Publishers, TrimCause},
    shares::TenantId,
};

/// Message that a backlog can hold.
pub trait Item {
    /// Returns the number of bytes that the message is charged with.
    fn cost(&self) -> usize;
    /// Returns the deadline in the node's milliseconds, or [`crate::message::NEVER_MS`].
    fn expires_at_ms(&self) -> u64;
    /// Returns true if a store holds the message or is about to. The store then has to be notified when the
    /// message leaves.
    fn is_durable(&self) -> bool {
        false
    }
    /// Returns true if the store refused the message after the push. Such a message counts as never pushed.
    fn is_void(&self) -> bool {
        false
    }
    /// Returns the store's reference to the message and the stored length in bytes; `None` until the message is stored.
    fn stub(&self) -> Option<(u64, u32)> {
        None
    }
}

/// Policy for new messages when a queue is at its high watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverflowPolicy {
    /// Trims the oldest unleased messages of the [largest users](crate::publishers), down to the low watermark.
    DropOldest,
    /// Refuses the new message.
    Reject,
}

/// Bounds of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// High watermark in messages.
    pub messages_max: usize,
    /// High watermark in bytes.
    pub bytes_max: usize,
    /// Policy above either watermark.
    pub overflow: OverflowPolicy,
}

impl Bounds {
    /// Bounds that a queue never reaches. The count of its bytes must be able to pass the limit without an overflow.
    pub const UNLIMITED: Self =
        Self { messages_max: usize::MAX, bytes_max: usize::MAX / 2, overflow: OverflowPolicy::DropOldest };

    /// Returns true if a queue can reach a watermark, and is trimmed there.
    #[must_use]
    pub fn trims(&self) -> bool {
        let is_limited = self.messages_max < Self::UNLIMITED.messages_max || self.bytes_max < Self::UNLIMITED.bytes_max;
        is_limited && self.overflow == OverflowPolicy::DropOldest
    }

    /// Returns the low watermark: nine tenths of the high one, so that trimming does not run for every message.
    const fn low(high: usize) -> usize {
        high - high / 10
    }
}

/// The position of a message in its queue. Positions always increase and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

/// Number of messages that left the queue without a delivery, by reason, since the last [`Backlog::take_dropped`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dropped {
    /// Messages whose deadline passed.
    pub expired: u64,
    /// Messages trimmed at the high watermark.
    pub overflow: u64,
    /// Reason for the first of these trims.
    pub trim_cause: Option<TrimCause>,
    /// Messages refused at the high watermark.
    pub refused: u64,
    /// Messages dropped to make room on the disk.
    pub evicted: u64,
}

#[derive(Debug)]
struct Entry<T> {
    position: u64,
    /// `None` for a gap: a leased message that was acknowledged, or a message that had expired before its lease. A gap
    /// is removed at the front of the queue, or by a sweep.
    item: Option<T>,
}

/// Number of gaps kept among the leased messages, in addition to one gap per leased message.
const GAPS_MAX: usize = 64;

/// Bounded queue of a single consumer.
///
/// Leased messages keep their places: the first entries are the leased ones.
///
/// Invariants: positions ascend among the leased entries, and among the others; the first entry is not a gap; there are
/// no gaps behind the leased entries; the counts and sums cover the present messages. Memory grows with the number of
/// present messages, not with the distance between their positions.
///
/// Unless messages are [inserted](Self::insert) or [leased out of turn](Self::lease_at), positions ascend throughout.
#[derive(Debug)]
pub struct Backlog<T> {
    entries: VecDeque<Entry<T>>,
    /// Number of entries at the front that are leased or gaps.
    leased_entries: usize,
    /// Position of the next push.
    next: u64,
    leased_count: usize,
    leased_bytes: usize,
    ready_bytes: usize,
    /// No unleased message expires before this time.
    soonest_expiry_ms: u64,
    bounds: Arc<Bounds>,
    /// Dropped messages that have not been reported yet.
    dropped: Option<Box<Dropped>>,
    /// Stored messages and the newer ones behind them.
    cold: Option<Box<Cold<T>>>,
    /// Publishers of the waiting messages. Messages that leave stay in the index until the next trim, or until they
    /// outnumber the others.
    publishers: Publishers,
    /// True if [`Self::take_left`] also returns messages that are not durable.
    reports_all: bool,
}

impl<T: Item> Backlog<T> {
    /// Creates an empty queue.
    #[must_use]
    pub fn new(bounds: impl Into<Arc<Bounds>>) -> Self {
        Self {
            entries: VecDeque::new(),
            leased_entries: 0,
            next: 0,
            leased_count: 0,
            leased_bytes: 0,
            ready_bytes: 0,
            soonest_expiry_ms: u64::MAX,
            bounds: bounds.into(),
            dropped: None,
            cold: None,
            publishers: Publishers::new(),
            reports_all: false,
        }
    }

    /// Returns the proof that the queue exists and accepts messages. The opening of a session is committed
    /// with this proof.
    pub fn confirm(&self) -> Accepted {
        Accepted::new()
    }

    /// Returns true if a message of `cost` bytes fits. Removes expired messages if necessary, but no others.
    pub fn fits(&mut self, now_ms: u64, cost: usize) -> bool {
        if !self.has_room(cost) {
            self.expire(now_ms);
        }
        self.has_room(cost)
    }

    /// Appends a message.
    ///
    /// # Errors
    /// [`Refused::QueueFull`] if the queue is at its high watermark and its policy is to reject, or if the message is larger than the watermark. Only expired messages have been dropped in this case.
    pub fn push(&mut self, now_ms: u64, item: T) -> Result<Accepted, Refused> {
        let cost = item.cost();
        if !self.has_room(cost) && !self.make_room(now_ms, cost) {
            self.note_dropped().refused += 1;
            return Err(Refused::QueueFull);
        }
        Ok(self.append(item))
    }

    /// Returns true if the queue is at its high watermark.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.len() >= self.bounds.messages_max || self.bytes() >= self.bounds.bytes_max
    }

    /// Appends a message of any size and trims nothing. Callers that check [`Self::is_full`] first exceed the bounds by
    /// at most one message.
    pub fn append(&mut self, item: T) -> Accepted {
        let cost = item.cost();
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(item.expires_at_ms());
        let entry = Entry { position: self.next, item: Some(item) };
        match &mut self.cold {
            Some(cold) if !cold.stored.is_empty() => cold.fresh.push_back(entry),
            _ => self.entries.push_back(entry),
        }
        self.next += 1;
        self.ready_bytes += cost;
        Accepted::new()
    }

    /// Records the publisher of a waiting message. Only a queue that may be trimmed needs to know it.
    pub fn note_publisher(&mut self, position: Position, user: &Arc<str>, cost: u32) {
        self.publishers.add(TenantId::of_user(Some(user)), Some(user), &Bitmap::run(position.0, 1), cost.into());
        if self.publishers.len() > 2 * self.len() as u64 + Bitmap::WIDTH_MAX {
            self.update_publishers();
        }
    }

    /// Frees the memory that records the publishers. The present messages then count as those of one user.
    pub fn forget_publishers(&mut self) {
        self.publishers = Publishers::new();
    }

    /// Trims a tenth of the unleased bytes, to free memory for other sessions. A queue that rejects new messages keeps
    /// all messages. Returns the number of trimmed messages.
    pub fn thin_out(&mut self) -> usize {
        if self.bounds.overflow == OverflowPolicy::Reject {
            return 0;
        }
        let bytes = self.bytes() - self.leased_bytes;
        self.trim(Limit::Memory, Measure::Bytes, bytes - bytes.div_ceil(10))
    }

    /// Leases the oldest message that is neither leased nor expired.
    pub fn lease(&mut self, now_ms: u64) -> Option<(Position, &T)> {
        loop {
            let index = self.join_leased(self.leased_entries)?;
            let entry = self.entries.get_mut(index)?;
            let (cost, expires_at_ms) = entry.item.as_ref().map_or((0, u64::MAX), |i| (i.cost(), i.expires_at_ms()));
            self.ready_bytes -= cost;
            if now_ms > expires_at_ms {
                let position = Position(entry.position);
                let item = entry.item.take();
                self.note_dropped().expired += 1;
                item.into_iter().for_each(|item| self.leave(position, Left::Item(item)));
                self.sweep();
                continue;
            }
            self.leased_bytes += cost;
            self.leased_count += 1;
            let entry = self.entries.get(index)?;
            return Some((Position(entry.position), entry.item.as_ref()?));
        }
    }

    /// Returns a leased message by its position.
    #[must_use]
    pub fn get(&self, position: Position) -> Option<&T> {
        self.entries.get(self.find(position)?)?.item.as_ref()
    }

    /// Removes a leased message that the consumer has acknowledged. Returns `None` if the message is gone already.
    pub fn ack(&mut self, position: Position) -> Option<T> {
        let index = self.find(position)?;
        let item = self.entries.get_mut(index)?.item.take()?;
        self.leased_count -= 1;
        self.leased_bytes -= item.cost();
        self.sweep();
        give_back(&mut self.entries, BUSY_CAPACITY_MAX);
        Some(item)
    }

    /// Undoes a lease, for a consumer that cannot take the message after all.
    pub fn unlease(&mut self, position: Position) {
        let Some(index) = self.find(position) else { return };
        let Some(item) = self.entries.get_mut(index).and_then(|entry| entry.item.take()) else { return };
        self.entries.remove(index);
        self.leased_entries -= 1;
        self.leased_count -= 1;
        self.leased_bytes -= item.cost();
        self.sweep();
        self.insert(position, item);
    }

    /// Drops expired unleased messages. Scans the queue only if a message may have expired.
    pub fn expire(&mut self, now_ms: u64) {
        if now_ms <= self.soonest_expiry_ms {
            return;
        }
        let before = self.len();
        let mut soonest = u64::MAX;
        self.drop_ready(|expires_at_ms, positions| {
            let is_expired = now_ms > expires_at_ms;
            if !is_expired {
                soonest = soonest.min(expires_at_ms);
            }
            if is_expired { positions.clone() } else { Bitmap::default() }
        });
        self.soonest_expiry_ms = soonest;
        let expired = (before - self.len()) as u64;
        if expired > 0 {
            self.note_dropped().expired += expired;
        }
    }

    /// Removes the messages in memory for which `is` returns true. Returns the leased and the ready ones,
    /// each oldest first.
    pub fn take_out_where(&mut self, is: impl Fn(&T) -> bool) -> (Vec<T>, Vec<T>) {
        let mut leased = Vec::new();
        let mut ready = Vec::new();
        for index in 0..self.leased_entries {
            let Some(entry) = self.entries.get_mut(index) else { break };
            if entry.item.as_ref().is_some_and(&is)
                && let Some(item) = entry.item.take()
            {
                self.leased_count -= 1;
                self.leased_bytes -= item.cost();
                leased.push(item);
            }
        }
        let mut bytes = 0;
        let mut take = |entry: &mut Entry<T>| {
            let stays = !entry.item.as_ref().is_some_and(&is);
            if !stays && let Some(item) = entry.item.take() {
                bytes += item.cost();
                ready.push(item);
            }
            stays
        };
        let mut index = 0;
        let first_ready = self.leased_entries;
        self.entries.retain_mut(|entry| {
            index += 1;
            index <= first_ready || take(entry)
        });
        if let Some(cold) = &mut self.cold {
            cold.fresh.retain_mut(take);
        }
        self.ready_bytes -= bytes;
        self.sweep();
        self.warm_up();
        (leased, ready)
    }

    /// Changes each leased message in place, for example with [`crate::message::Message::compact`] when a
    /// connection ends.
    pub fn for_each_leased(&mut self, change: impl FnMut(&mut T)) {
        self.entries.iter_mut().take(self.leased_entries).filter_map(|entry| entry.item.as_mut()).for_each(change);
    }

    /// Returns the leased messages, oldest first.
    pub fn leased(&self) -> impl Iterator<Item = (Position, &T)> {
        let leased = self.entries.iter().take(self.leased_entries);
        leased.filter_map(|entry| Some((Position(entry.position), entry.item.as_ref()?)))
    }

    /// Removes and returns the leased messages and the ready ones before the first stored message, oldest first.
    /// [`Self::drain_stored`] returns the rest.
    pub fn drain(&mut self) -> impl Iterator<Item = T> {
        self.leased_entries = 0;
        self.leased_count = 0;
        self.leased_bytes = 0;
        self.ready_bytes = 0;
        std::mem::take(&mut self.entries).into_iter().filter_map(|entry| entry.item)
    }

    /// Releases memory that an idle queue does not need. Called from time to time and not for every message, because a
    /// queue that empties and fills would allocate again each time.
    pub fn give_back(&mut self) {
        give_back(&mut self.entries, IDLE_CAPACITY_MAX);
        if !self.has_ready() {
            self.forget_publishers();
        }
    }

    /// Changes the limits, unless the next push would then trim messages that the queue has accepted under the present
    /// limits. Returns false in that case; the caller tries again when the queue is shorter.
    pub fn set_bounds(&mut self, bounds: &Arc<Bounds>) -> bool {
        // Without trimming, the queue may have stayed above a limit that an earlier change has lowered.
        let begins_to_trim = self.bounds.overflow != OverflowPolicy::DropOldest;
        let allows_fewer = begins_to_trim || bounds.messages_max < self.bounds.messages_max;
        let allows_less = begins_to_trim || bounds.bytes_max < self.bounds.bytes_max;
        let has_too_many = allows_fewer && self.len() >= bounds.messages_max;
        let has_too_much = allows_less && self.bytes() >= bounds.bytes_max;
        if bounds.overflow == OverflowPolicy::DropOldest && (has_too_many || has_too_much) {
            return false;
        }
        self.bounds = Arc::clone(bounds);
        true
    }

    /// Returns the limits of the queue.
    #[must_use]
    pub const fn bounds(&self) -> &Arc<Bounds> {
        &self.bounds
    }

    /// Returns the dropped messages since the last call.
    pub fn take_dropped(&mut self) -> Dropped {
        self.dropped.take().map(|dropped| *dropped).unwrap_or_default()
    }

    fn note_dropped(&mut self) -> &mut Dropped {
        self.dropped.get_or_insert_default()
    }

    /// Returns the number of messages, leased ones included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.leased_count + self.entries.len() - self.leased_entries + self.cold_len()
    }

    /// Returns true if the queue has no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.cold_len() == 0
    }

    /// Returns true if the queue has no messages, and its owner has taken all reports about former ones.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.entries.is_empty() && self.cold.is_none() && self.dropped.is_none()
    }

    /// Returns the bytes of all messages, leased or not, in memory or not.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.leased_bytes + self.ready_bytes + self.stored_bytes()
    }

    /// Returns the bytes of the leased messages.
    #[must_use]
    pub const fn leased_bytes(&self) -> usize {
        self.leased_bytes
    }

    /// Returns true if a message is waiting to be leased.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        self.entries.len() > self.leased_entries || self.cold_len() > 0
    }

    fn has_room(&self, cost: usize) -> bool {
        self.len() < self.bounds.messages_max && self.bytes() + cost <= self.bounds.bytes_max
    }

    /// Trims expired messages first, then, if the policy allows, the oldest ones down to the low watermark. Returns
    /// true if a message of `cost` bytes may be added. Leased messages do not keep it out, because a consumer that
    /// hangs would stop the publishers.
    fn make_room(&mut self, now_ms: u64, cost: usize) -> bool {
        self.expire(now_ms);
        let Bounds { messages_max, bytes_max, overflow } = *self.bounds;
        let never_fits = messages_max == 0 || cost > bytes_max;
        if self.has_room(cost) || overflow == OverflowPolicy::Reject || never_fits {
            return self.has_room(cost);
        }
        let messages_low = (Bounds::low(messages_max) - 1).saturating_sub(self.leased_count);
        let bytes_low = Bounds::low(bytes_max).saturating_sub(self.leased_bytes + cost);
        for (measure, low) in [(Measure::Messages, messages_low), (Measure::Bytes, bytes_low)] {
            self.trim(Limit::Watermark(measure), measure, low);
        }
        true
    }

    /// Drops the oldest messages of the largest users, until the unleased ones amount to at most `amount_max`. Returns
    /// the number of dropped messages.
    fn trim(&mut self, limit: Limit, measure: Measure, amount_max: usize) -> usize {
        let total = |queue: &Self| match measure {
            Measure::Messages => (queue.len() - queue.leased_count) as u64,
            Measure::Bytes => (queue.bytes() - queue.leased_bytes) as u64,
        };
        let before = self.len();
        if total(self) > amount_max as u64 {
            self.update_publishers();
        }
        while let Some(victims) =
            self.publishers.select_victims(measure, total(self), amount_max as u64, || self.ready_spans())
        {
            let count = self.drop_among(&victims.positions.iter().cloned().collect());
            victims.positions.iter().for_each(|positions| self.publishers.remove(positions));
            let dropped = self.note_dropped();
            dropped.overflow += count;
            dropped.trim_cause.get_or_insert(TrimCause { limit, user: victims.user });
        }
        before - self.len()
    }

    /// Removes the messages that no longer wait from the index of the publishers.
    fn update_publishers(&mut self) {
        if self.publishers.len() > 0 {
            let waiting = self.ready_spans().map(|(positions, _)| positions).collect();
            self.publishers.retain(&waiting);
        }
    }

    /// Returns the positions and the cost of each unleased message or span, oldest first.
    fn ready_spans(&self) -> impl Iterator<Item = (Bitmap, u32)> {
        let single = |entry: &Entry<T>| {
            let cost = u32::try_from(entry.item.as_ref()?.cost()).unwrap_or(u32::MAX);
            Some((Bitmap::run(entry.position, 1), cost))
        };
        let stored =
            self.cold.iter().flat_map(|cold| cold.stored.spans()).map(|span| (span.positions.clone(), span.cost));
        let fresh = self.cold.iter().flat_map(|cold| &cold.fresh).filter_map(single);
        self.entries.range(self.leased_entries..).filter_map(single).chain(stored).chain(fresh)
    }

    /// Removes the gaps at the front, and all gaps if there are too many.
    fn sweep(&mut self) {
        assert!(self.leased_count <= self.leased_entries, "each leased message has an entry");
        while self.leased_entries > 0 && self.entries.front().is_some_and(|entry| entry.item.is_none()) {
            self.entries.pop_front();
            self.leased_entries -= 1;
        }
        if self.leased_entries > 2 * self.leased_count + GAPS_MAX {
            self.remove_all_gaps();
        }
    }

    #[cold]
    #[inline(never)]
    fn remove_all_gaps(&mut self) {
        let leased = self.entries.drain(..self.leased_entries).filter(|entry| entry.item.is_some());
        let leased: Vec<Entry<T>> = leased.collect();
        self.leased_entries = leased.len();
        leased.into_iter().rev().for_each(|entry| self.entries.push_front(entry));
    }

    /// Moves the unleased entry at `index` to its place among the leased entries. Returns its new index.
    #[inline]
    fn join_leased(&mut self, index: usize) -> Option<usize> {
        let position = self.entries.get(index)?.position;
        let end = self.leased_entries;
        self.leased_entries += 1;
        let last_leased = self.entries.get(end.wrapping_sub(1));
        if index == end && last_leased.is_none_or(|last| last.position < position) {
            return Some(index);
        }
        self.move_into_order(index, end)
    }

    /// Moves the entry at `index` to its place among the entries before `end`. Returns its new index.
    #[cold]
    #[inline(never)]
    fn move_into_order(&mut self, index: usize, end: usize) -> Option<usize> {
        let entry = self.entries.remove(index)?;
        let place = first_from(&self.entries, 0..end, Position(entry.position));
        self.entries.insert(place, entry);
        Some(place)
    }

    /// Returns the index of a leased message or of its gap.
    #[inline]
    fn find(&self, position: Position) -> Option<usize> {
        let front = self.entries.front()?.position;
        // The index is the distance to the front, or less if positions are missing in between.
        let guess = usize::try_from(position.0.checked_sub(front)?).unwrap_or(usize::MAX);
        match self.entries.get(guess) {
            Some(entry) if entry.position == position.0 => (guess < self.leased_entries).then_some(guess),
            _ => index_of(&self.entries, 0..self.leased_entries, position),
        }
    }
}

/// Access by position, for a backlog whose messages are also delivered from other nodes. Such messages can arrive late,
/// and be sent in another order than that of their positions.
impl<T: Item> Backlog<T> {
    /// Makes [`Self::take_left`] return all messages that leave without an acknowledgement, durable or not.
    pub const fn report_all(&mut self, reports_all: bool) {
        self.reports_all = reports_all;
    }

    /// Adds a message of any size at a free position, and trims nothing.
    pub fn insert(&mut self, position: Position, item: T) {
        if position.0 >= self.next {
            self.skip_to(position);
            // The caller has checked the room, and gives its own proof.
            let _ = self.append(item);
            return;
        }
        self.ready_bytes += item.cost();
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(item.expires_at_ms());
        let index = first_from(&self.entries, self.leased_entries..self.entries.len(), position);
        self.entries.insert(index, Entry { position: position.0, item: Some(item) });
    }

    /// Leases a message that is in memory, expired or not.
    pub fn lease_at(&mut self, position: Position) -> Option<(Position, &T)> {
        let mut index = self.ready_index(position);
        if index.is_none() {
            let entry = self.take_fresh(position)?;
            index = Some(self.entries.len());
            self.entries.push_back(entry);
        }
        let index = self.join_leased(index?)?;
        let item = self.entries.get(index)?.item.as_ref()?;
        self.ready_bytes -= item.cost();
        self.leased_bytes += item.cost();
        self.leased_count += 1;
        Some((position, item))
    }

    /// Drops a message that is not leased, and counts it as expired.
    pub fn expire_at(&mut self, position: Position) {
        if self.lose(position) {
            self.note_dropped().expired += 1;
        }
    }

    /// Removes a message, leased or not, stored or not.
    pub fn remove(&mut self, position: Position) -> Option<Left<T>> {
        let left = self.ack(position).map(Left::Item).or_else(|| self.remove_ready(position));
        self.warm_up();
        left
    }

    /// Undoes all leases. Returns their positions.
    pub fn unlease_all(&mut self) -> Vec<Position> {
        let leased: Vec<Position> = self.leased().map(|(position, _)| position).collect();
        self.soonest_expiry_ms =
            self.leased().map(|(_, item)| item.expires_at_ms()).fold(self.soonest_expiry_ms, u64::min);
        self.ready_bytes += std::mem::take(&mut self.leased_bytes);
        self.leased_count = 0;
        self.leased_entries = 0;
        self.entries.retain(|entry| entry.item.is_some());
        self.sort_ready();
        leased
    }

    /// Returns a message or its stub, and leaves the queue as it is.
    #[must_use]
    pub fn peek(&self, position: Position) -> Option<Left<&T>> {
        if let Some(index) = self.ready_index(position).or_else(|| self.find(position)) {
            return self.entries.get(index)?.item.as_ref().map(Left::Item);
        }
        let cold = self.cold.as_ref()?;
        if let Some(stub) = cold.stored.first_from(position).filter(|stub| stub.position == position) {
            return Some(Left::Stub(stub));
        }
        let index = index_of(&cold.fresh, 0..cold.fresh.len(), position)?;
        cold.fresh.get(index)?.item.as_ref().map(Left::Item)
    }

    /// Returns the positions of the messages that are not leased, ascending from `first`.
    pub fn ready_from(&self, first: Position) -> impl Iterator<Item = Position> {
        let mut next = first;
        std::iter::from_fn(move || {
            let position = self.first_ready_from(next)?;
            next = Position(position.0 + 1);
            Some(position)
        })
    }

    /// Returns the positions of all messages: the leased ones, and then the others.
    pub fn positions(&self) -> impl Iterator<Item = Position> {
        self.leased().map(|(position, _)| position).chain(self.ready_from(Position(0)))
    }

    /// Returns the position of the next push.
    #[must_use]
    pub const fn next_position(&self) -> Position {
        Position(self.next)
    }

    /// Removes a message that is not leased. The caller has to [warm up](Self::warm_up).
    fn remove_ready(&mut self, position: Position) -> Option<Left<T>> {
        if let Some(stub) = self.cold.as_mut().and_then(|cold| cold.stored.remove(position)) {
            return Some(Left::Stub(stub));
        }
        let entry = match self.ready_index(position) {
            Some(index) => self.entries.remove(index),
            None => self.take_fresh(position),
        };
        let item = entry?.item?;
        self.ready_bytes -= item.cost();
        Some(Left::Item(item))
    }

    fn sort_ready(&mut self) {
        if let Some(ready) = self.entries.make_contiguous().get_mut(self.leased_entries..) {
            ready.sort_by_key(|entry| entry.position);
        }
    }

    fn first_ready_from(&self, first: Position) -> Option<Position> {
        let index = first_from(&self.entries, self.leased_entries..self.entries.len(), first);
        let in_memory = self.entries.get(index).map(|entry| Position(entry.position));
        let Some(cold) = &self.cold else { return in_memory };
        let stored = cold.stored.first_from(first);
        let fresh = cold.fresh.get(first_from(&cold.fresh, 0..cold.fresh.len(), first));
        [in_memory, stored.map(|stub| stub.position), fresh.map(|entry| Position(entry.position))]
            .into_iter()
            .flatten()
            .min()
    }

    fn ready_index(&self, position: Position) -> Option<usize> {
        index_of(&self.entries, self.leased_entries..self.entries.len(), position)
    }

    fn take_fresh(&mut self, position: Position) -> Option<Entry<T>> {
        let fresh = &mut self.cold.as_mut()?.fresh;
        fresh.remove(index_of(fresh, 0..fresh.len(), position)?)
    }
}

/// Messages that are not in memory: see the module `cold`.
impl<T: Item> Backlog<T> {
    /// Restores the stored messages of a previous run, behind the leased ones.
    ///
    /// # Panics
    /// If the queue has stored messages already.
    pub fn restore(&mut self, stubs: Stubs, publishers: Publishers) {
        assert_eq!(self.cold_len(), 0, "stored messages are restored once");
        self.publishers = publishers;
        for span in stubs.spans() {
            self.next = self.next.max(span.positions.end());
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(span.expires_at_ms);
        }
        if !stubs.is_empty() {
            self.cold.get_or_insert_default().stored = stubs;
        }
    }

    /// Restores a leased message of a previous run. Leased messages are restored before all others.
    pub fn restore_leased(&mut self, position: Position, item: T) {
        self.next = self.next.max(position.0 + 1);
        self.leased_bytes += item.cost();
        self.leased_count += 1;
        self.leased_entries += 1;
        self.entries.push_back(Entry { position: position.0, item: Some(item) });
    }

    /// Brings the expiry of some stored messages nearer. `is_meant` gets the reference of each.
    pub fn hasten_expiry(&mut self, by_ms: i64, is_meant: impl Fn(u64) -> bool) {
        let spans = self.cold.iter_mut().flat_map(|cold| cold.stored.spans_mut());
        for span in spans.filter(|span| is_meant(span.reference)) {
            span.expires_at_ms = hastened(span.expires_at_ms, by_ms);
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(span.expires_at_ms);
        }
    }

    /// Advances the position of the next message to `position`, or leaves it unchanged if already higher.
    pub fn skip_to(&mut self, position: Position) {
        self.next = self.next.max(position.0);
    }

    /// Returns a position below which the queue has no message, and no later push puts one.
    #[must_use]
    pub fn floor(&self) -> Position {
        let position = |entry: Option<&Entry<T>>| entry.map_or(self.next, |entry| entry.position);
        let mut floor = position(self.entries.front()).min(position(self.entries.get(self.leased_entries)));
        if let Some(cold) = &self.cold {
            floor = floor.min(position(cold.fresh.front()));
            floor = floor.min(cold.stored.first().map_or(self.next, |stub| stub.position.0));
        }
        Position(floor)
    }

    /// Returns the position of the message that was pushed last.
    #[must_use]
    pub const fn last_position(&self) -> Position {
        Position(self.next.saturating_sub(1))
    }

    /// Returns the bytes of memory that the messages take. [`Self::bytes`] also counts the content of stored messages.
    #[must_use]
    pub fn memory(&self) -> usize {
        let stubs = self.cold.as_ref().map_or(0, |cold| cold.stored.memory());
        self.leased_bytes + self.ready_bytes + stubs + self.publishers.memory()
    }

    /// Releases the memory of ready messages, up to the first message that is not stored yet. Drops messages
    /// refused by the store.
    pub fn page_out(&mut self) {
        let is_stored =
            |entry: &Entry<T>| entry.item.as_ref().is_some_and(|item| item.stub().is_some() || item.is_void());
        let leased = self.leased_entries;
        let Some(first) = self.entries.get(leased).or_else(|| self.cold.as_ref()?.fresh.front()) else { return };
        if !is_stored(first) {
            return;
        }
        let cold = self.cold.get_or_insert_default();
        let ready = self.entries.drain(leased..);
        if cold.stored.is_empty() {
            assert!(cold.fresh.is_empty(), "newer messages are apart only while there are stored ones before them");
            cold.fresh = ready.collect();
        } else {
            // An inserted message may have to stay.
            let (leaving, staying): (Vec<Entry<T>>, Vec<Entry<T>>) = ready.partition(is_stored);
            self.entries.extend(staying);
            for entry in leaving {
                self.ready_bytes -= entry.item.as_ref().map_or(0, T::cost);
                stub_of(&entry).into_iter().for_each(|stub| cold.stored.insert(stub));
            }
        }
        while cold.fresh.front().is_some_and(is_stored)
            && let Some(entry) = cold.fresh.pop_front()
        {
            self.ready_bytes -= entry.item.as_ref().map_or(0, T::cost);
            stub_of(&entry).into_iter().for_each(|stub| cold.stored.insert(stub));
        }
        self.warm_up();
        let Some(cold) = &mut self.cold else { return };
        give_back(&mut cold.fresh, BUSY_CAPACITY_MAX);
        give_back(&mut self.entries, BUSY_CAPACITY_MAX);
    }

    /// Returns the bytes of the messages that are in memory, and not leased.
    #[must_use]
    pub const fn ready_bytes(&self) -> usize {
        self.ready_bytes
    }

    /// Returns the number of messages that can be leased without loading.
    #[must_use]
    pub fn ready_len(&self) -> usize {
        self.entries.len() - self.leased_entries
    }

    /// Returns the next stored messages if the next lease requires loading.
    pub fn to_load(&self) -> impl Iterator<Item = Stub> {
        let next = self.cold.iter().filter(|_| self.ready_len() == 0);
        next.flat_map(|cold| cold.stored.iter())
    }

    /// Takes the loaded content of a message. Ignores a message that is leased or gone.
    pub fn fill(&mut self, position: Position, item: T) {
        if self.remove_ready(position).is_some() {
            self.insert(position, item);
            self.warm_up();
        }
    }

    /// Drops a message that could not be loaded. Returns false if the message is leased or gone.
    pub fn lose(&mut self, position: Position) -> bool {
        let Some(lost) = self.remove_ready(position) else { return false };
        self.leave(position, lost);
        self.warm_up();
        true
    }

    /// Returns a leased message, for a change that leaves its cost as it is.
    pub fn get_mut(&mut self, position: Position) -> Option<&mut T> {
        let index = self.find(position)?;
        self.entries.get_mut(index)?.item.as_mut()
    }

    /// Drops the messages that the store has selected at its disk limit, unless they are leased.
    pub fn evict(&mut self, expired: &RangeSet, evicted: &RangeSet) {
        let expired = self.drop_among(expired);
        // The store has read their deadlines, of which a span knows only the latest.
        for departure in self.cold.iter_mut().flat_map(|cold| &mut cold.left).filter(|_| expired > 0) {
            if let Departure::Stored(span) = departure {
                span.expires_at_ms = 0;
            }
        }
        let evicted = self.drop_among(evicted);
        if expired + evicted > 0 {
            self.note_dropped().expired += expired;
            self.note_dropped().evicted += evicted;
        }
    }

    /// Returns the durable messages that have left the queue without an acknowledgement since the last call.
    pub fn take_left(&mut self) -> impl Iterator<Item = (Position, Left<T>)> + use<T> {
        let left = self.cold.as_mut().map(|cold| std::mem::take(&mut cold.left));
        self.cold.take_if(|cold| cold.is_empty());
        left.unwrap_or_default().into_iter().flat_map(Departure::each)
    }

    /// Removes and returns the stored messages, and the newer ones behind them that are in memory. Both include the
    /// messages of [`Self::take_left`].
    pub fn drain_stored(&mut self) -> (Stubs, Vec<T>) {
        let Cold { mut stored, fresh, left } = *self.cold.take().unwrap_or_default();
        let mut items = Vec::new();
        for (_, one) in left.into_iter().flat_map(Departure::each) {
            match one {
                Left::Item(item) => items.push(item),
                Left::Stub(stub) => stored.insert(stub),
            }
        }
        items.extend(fresh.into_iter().filter_map(|entry| entry.item));
        (stored, items)
    }

    /// Returns the number of messages behind the entries.
    fn cold_len(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| cold.stored.len() + cold.fresh.len())
    }

    fn stored_bytes(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| cold.stored.bytes())
    }

    fn leave(&mut self, position: Position, left: Left<T>) {
        let departure = match left {
            Left::Item(item) if !item.is_durable() && !self.reports_all => return,
            Left::Item(item) => Departure::Item(position, item),
            Left::Stub(stub) => Departure::Stored(stub.into()),
        };
        self.cold.get_or_insert_default().left.push(departure);
    }

    /// Removes the messages at some positions that are not leased, and returns their number.
    fn drop_among(&mut self, positions: &RangeSet) -> u64 {
        let before = self.len();
        if let Some((_, last)) = positions.run_up_to(u64::MAX) {
            let select = |present: &Bitmap| (present.first() <= last).then(|| positions.intersection(present));
            self.drop_ready(|_, present| select(present).unwrap_or_default());
        }
        (before - self.len()) as u64
    }

    /// Removes messages that are not leased, and does not count them. `select` gets the latest deadline and the positions
    /// of some neighbors, and returns the positions to remove.
    fn drop_ready(&mut self, mut select: impl FnMut(u64, &Bitmap) -> Bitmap) {
        let mut left: Vec<(Position, T)> = Vec::new();
        let mut index = 0;
        let leased = self.leased_entries;
        let mut keeps = |entry: &mut Entry<T>| {
            let Some(item) = &entry.item else { return true };
            let stays = select(item.expires_at_ms(), &Bitmap::run(entry.position, 1)).is_empty();
            left.extend(entry.item.take_if(|_| !stays).map(|item| (Position(entry.position), item)));
            stays
        };
        self.entries.retain_mut(|entry| {
            index += 1;
            index <= leased || keeps(entry)
        });
        if let Some(cold) = &mut self.cold {
            cold.fresh.retain_mut(&mut keeps);
            let spans =
                cold.stored.remove_selected(&self.publishers, |span| select(span.expires_at_ms, &span.positions));
            cold.left.extend(spans.into_iter().map(Departure::Stored));
        }
        for (position, item) in left {
            self.ready_bytes -= item.cost();
            self.leave(position, Left::Item(item));
        }
        self.warm_up();
        give_back(&mut self.entries, BUSY_CAPACITY_MAX);
    }

    /// Moves the newer messages to the entries when no stored message is left.
    fn warm_up(&mut self) {
        if let Some(cold) = &mut self.cold
            && cold.stored.is_empty()
        {
            let ends = self.entries.back().zip(cold.fresh.front());
            let overlaps = ends.is_some_and(|(last, first)| last.position > first.position);
            self.entries.append(&mut cold.fresh);
            if cold.is_empty() {
                self.cold = None;
            }
            if overlaps {
                self.sort_ready();
            }
        }
    }
}

/// Returns the first index in `within` whose entry has at least this position, or else the end of `within`.
fn first_from<T>(entries: &VecDeque<Entry<T>>, mut within: Range<usize>, position: Position) -> usize {
    while !within.is_empty() {
        let middle = within.start.midpoint(within.end);
        if entries.get(middle).is_some_and(|entry| entry.position < position.0) {
            within.start = middle + 1;
        } else {
            within.end = middle;
        }
    }
    within.start
}

/// Returns the index in `within` whose entry has this position.
#[inline(never)]
fn index_of<T>(entries: &VecDeque<Entry<T>>, within: Range<usize>, position: Position) -> Option<usize> {
    let index = first_from(entries, within.clone(), position);
    (within.contains(&index) && entries.get(index)?.position == position.0).then_some(index)
}

/// Capacity in entries that a queue keeps while busy, and while idle.
const BUSY_CAPACITY_MAX: usize = 1024;

const IDLE_CAPACITY_MAX: usize = 16;

/// Releases most of the memory of a list that has become much shorter.
fn give_back<E>(entries: &mut VecDeque<E>, capacity_max: usize) {
    if entries.capacity() > capacity_max && entries.len() < entries.capacity() / 4 {
        entries.shrink_to(entries.len() * 2);
    }
}

/// Returns the stub of an entry, if its message is stored.
fn stub_of<T: Item>(entry: &Entry<T>) -> Option<Stub> {
    let item = entry.item.as_ref()?;
    let cost = u32::try_from(item.cost()).ok()?;
    Some(Stub::exact(Position(entry.position), item.stub()?, cost, item.expires_at_ms()))
}

#[cfg(test)]
mod cold_tests;
#[cfg(test)]
mod tests;
