//! The message queue of a single consumer, used by sessions. [`crate::queue`] has the queue with consumer groups.
//!
//! Messages keep the order in which they were pushed. The consumer leases messages in this order and acknowledges each
//! one. Leased messages stay in the queue until they are acknowledged, over any number of reconnects. The queue is
//! bounded in messages and bytes. At a bound, the queue applies its [`OverflowPolicy`] and counts the dropped messages.
//! There is no clock: callers pass the time.

mod cold;
mod replicated;
pub(crate) mod span;
mod stubs;

use std::{collections::VecDeque, ops::Range, sync::Arc};

use self::cold::Cold;
pub use self::{
    cold::Left,
    span::{Span, Stub, Tolerance},
    stubs::Stubs,
};
use crate::commit::{Accepted, Refused};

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
    /// Trims the oldest unleased messages, down to the low watermark.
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
    /// Returns the low watermark: nine tenths of the high one, so that trimming does not run for every message.
    const fn low(high: usize) -> usize {
        high - high / 10
    }
}

/// Position of a message in its queue. Positions ascend and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

/// Number of messages that left the queue without a delivery, by reason, since the last [`Backlog::take_dropped`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Dropped {
    /// Messages whose deadline passed.
    pub expired: u64,
    /// Messages trimmed at the high watermark.
    pub overflow: u64,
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

    /// Trims the oldest tenth of the unleased messages, to free memory for other sessions. A queue that rejects new
    /// messages keeps all messages. Returns the number of trimmed messages.
    pub fn thin_out(&mut self) -> usize {
        if self.bounds.overflow == OverflowPolicy::Reject {
            return 0;
        }
        let ready = self.len() - self.leased_count;
        let mut trimmed = 0;
        while let count @ 1.. = self.pop_ready(ready.div_ceil(10) - trimmed, usize::MAX) {
            trimmed += count;
        }
        if trimmed > 0 {
            self.note_dropped().overflow += trimmed as u64;
        }
        give_back(&mut self.entries, BUSY_CAPACITY_MAX);
        trimmed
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
        self.drop_ready(|expires_at_ms, _| {
            let is_expired = now_ms > expires_at_ms;
            if !is_expired {
                soonest = soonest.min(expires_at_ms);
            }
            if is_expired { u64::MAX } else { 0 }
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
        let messages_low = Bounds::low(messages_max);
        let bytes_low = Bounds::low(bytes_max);
        let mut trimmed = 0;
        while self.len() >= messages_low || self.bytes() + cost > bytes_low {
            let count = match (self.len() + 1).saturating_sub(messages_low) {
                0 => self.pop_ready(usize::MAX, self.bytes() + cost - bytes_low),
                excess => self.pop_ready(excess, usize::MAX),
            };
            if count == 0 {
                break;
            }
            trimmed += count as u64;
        }
        if trimmed > 0 {
            self.note_dropped().overflow += trimmed;
        }
        give_back(&mut self.entries, BUSY_CAPACITY_MAX);
        true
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

#[cfg(test)]
mod tests;
