//! A single-consumer message queue, used by sessions. See [`crate::queue`] for the queue with consumer groups.
//!
//! Messages stay in push order. The consumer leases them in that order and acknowledges each one. Leased messages
//! remain queued until they are acknowledged, across any number of reconnects. The queue is bounded by message count
//! and size. When it reaches a bound, it applies its [`OverflowPolicy`] and counts the dropped messages. It does not
//! read a clock; callers pass in the time.

mod cold;
mod inspect;
mod memory;
mod replication;
pub(crate) mod span;
mod storage;
mod stubs;

use std::{collections::VecDeque, ops::Range, sync::Arc};

use primer_sets::{Bitmap, RangeSet};

use self::cold::{ColdBacklog, PendingRemoval};
pub use self::{
    cold::ItemOrStub,
    inspect::BacklogInspectView,
    memory::BacklogMemoryView,
    replication::BacklogReplicationView,
    span::{StoredSpan, Stub},
    storage::BacklogStorageView,
    stubs::Stubs,
};
use crate::{
    commit::{Accepted, Refused},
    publishers::{Limit, Measure, PublisherIndex, TrimCause},
    shares::TenantId,
};

/// A message that can be held in a backlog.
pub trait BacklogItem {
    /// Returns the number of bytes charged for the message.
    fn cost(&self) -> usize;
    /// Returns the expiry time in milliseconds on the node's clock, or [`crate::message::NEVER_MS`].
    fn expires_at_ms(&self) -> u64;
    /// Returns true if a store holds the message or is about to. If so, the store must be notified when the message is
    /// removed.
    fn is_durable(&self) -> bool {
        false
    }
    /// Returns true if the store rejected the message after it was pushed. Such a message is treated as never pushed.
    fn is_rejected_by_store(&self) -> bool {
        false
    }
    /// Returns the store's reference to the message and its stored length in bytes, or `None` if it is not stored yet.
    fn stub(&self) -> Option<(u64, u32)> {
        None
    }
}

/// Policy for new messages when a queue is at its high watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverflowPolicy {
    /// Trims the oldest unleased messages of the [largest users](crate::publishers), down to the low watermark.
    DropOldest,
    /// Rejects the new message.
    Reject,
}

/// A queue's size limits and overflow policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BacklogBounds {
    /// High watermark in messages.
    pub messages_max: usize,
    /// High watermark in bytes.
    pub bytes_max: usize,
    /// What to do when either watermark is reached.
    pub overflow: OverflowPolicy,
}

impl BacklogBounds {
    /// Bounds that are never reached. The byte limit leaves headroom so that the byte count can exceed it without
    /// overflowing.
    pub const UNLIMITED: Self =
        Self { messages_max: usize::MAX, bytes_max: usize::MAX / 2, overflow: OverflowPolicy::DropOldest };

    /// Returns true if the queue has a finite watermark and is trimmed on reaching it.
    #[must_use]
    pub fn trims(&self) -> bool {
        let is_limited = self.messages_max < Self::UNLIMITED.messages_max || self.bytes_max < Self::UNLIMITED.bytes_max;
        is_limited && self.overflow == OverflowPolicy::DropOldest
    }

    /// Returns the low watermark: 90% of the high one, so that trimming does not run for every message.
    const fn low(high: usize) -> usize {
        high - high / 10
    }
}

/// The position of a message in its queue. Positions always increase and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

/// Counts of messages that were dropped without being delivered since the last [`Backlog::poll_dropped`], by reason.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DropCounts {
    /// Messages that expired.
    pub expired: u64,
    /// Messages trimmed at the high watermark.
    pub overflow: u64,
    /// What caused the first of these trims.
    pub trim_cause: Option<TrimCause>,
    /// Messages rejected at the high watermark.
    pub refused: u64,
    /// Messages evicted to free disk space.
    pub evicted: u64,
}

/// The messages that [`Backlog::remove_matching`] removed, oldest first.
#[derive(Debug)]
pub struct MatchedMessages<T> {
    /// Messages that the consumer had leased.
    pub leased: Vec<T>,
    /// Messages that were still waiting.
    pub ready: Vec<T>,
}

/// The contents of a backlog, returned by [`Backlog::drain`].
#[derive(Debug)]
pub struct DrainedBacklog<T> {
    /// The leased messages, then the ready ones before the first paged-out message, oldest first.
    pub head: Vec<T>,
    /// The paged-out messages, including dropped ones that were not reported yet.
    pub stored: Stubs,
    /// The remaining in-memory messages: dropped ones that were not reported yet, then those queued after `stored`.
    pub tail: Vec<T>,
}

#[derive(Debug)]
struct BacklogEntry<T> {
    position: u64,
    /// `None` marks a gap: a leased message that was acknowledged, or one that expired before it could be leased. Gaps
    /// are removed when they reach the front of the queue, or by a sweep.
    item: Option<T>,
}

/// Number of gaps tolerated among the leased entries, in addition to one per leased message.
const GAPS_MAX: usize = 64;

/// A bounded single-consumer queue. It performs no I/O and has no clock; times are the node's monotonic milliseconds.
///
/// The driver runs this loop:
///
/// 1. [`push`](Self::push) new messages. If the queue [trims](BacklogBounds::trims), call
///    [`record_publisher`](Self::record_publisher) for those that have to wait, so that trimming is fair.
/// 2. [`lease`](Self::lease) messages while the consumer has capacity. A message stays queued until the driver calls
///    [`ack`](Self::ack), or is offered again after [`unlease`](Self::unlease).
/// 3. If `lease` returns `None` although the queue [has ready messages](Self::has_ready), they are paged out. Read
///    those in [`BacklogStorageView::next_to_load`], pass the results back, and return to step 2.
/// 4. Call [`poll_dropped`](Self::poll_dropped) for the drop counters and, if the queue is stored or replicated,
///    [`poll_removed`](Self::poll_removed) for the messages to delete there. Pushing and leasing can both drop
///    messages, and the reports accumulate until they are polled.
///
/// There is no timer. An expired message is dropped when `lease` reaches it or its space is needed, so call
/// [`expire`](Self::expire) periodically. When the session ends, call [`drain`](Self::drain).
///
/// Each of the backlog's other collaborators has its own view, which borrows the backlog for one call:
///
/// | View | Purpose |
/// |---|---|
/// | [`storage`](Self::storage) | load, evict and restore stored messages |
/// | [`memory_mut`](Self::memory_mut) | page out, trim and release memory |
/// | [`replication`](Self::replication) | add, lease and remove messages by position |
/// | [`inspect`](Self::inspect) | read messages, positions and memory use |
#[derive(Debug)]
pub struct Backlog<T> {
    /// Leased messages stay in place, so they form a prefix of the entries. Memory use grows with the number of queued
    /// messages, not with the distance between their positions.
    ///
    /// Invariants: positions ascend within the leased entries and within the unleased ones; the first entry is not a
    /// gap; there are no gaps after the leased entries; the counts and totals cover exactly the queued messages. Unless
    /// messages are [inserted](BacklogReplicationView::insert) or
    /// [leased out of order](BacklogReplicationView::lease_at), positions ascend throughout.
    entries: VecDeque<BacklogEntry<T>>,
    /// Number of entries at the front that are leased or gaps.
    leased_entries: usize,
    /// Position that the next pushed message will get.
    next: u64,
    leased_count: usize,
    leased_bytes: usize,
    ready_bytes: usize,
    /// No unleased message expires before this time.
    soonest_expiry_ms: u64,
    bounds: Arc<BacklogBounds>,
    /// Counts of dropped messages that have not been reported yet.
    dropped: Option<Box<DropCounts>>,
    /// Paged-out messages, and the newer ones queued after them.
    cold: Option<Box<ColdBacklog<T>>>,
    /// Publishers of the waiting messages. Removed messages stay in the index until the next trim, or until they
    /// outnumber the rest.
    publishers: PublisherIndex,
    /// True if [`Self::poll_removed`] also returns messages that are not durable.
    reports_all: bool,
}

impl<T: BacklogItem> Backlog<T> {
    /// Creates an empty queue.
    #[must_use]
    pub fn new(bounds: impl Into<Arc<BacklogBounds>>) -> Self {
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
            publishers: PublisherIndex::new(),
            reports_all: false,
        }
    }

    /// Returns proof that the queue exists and accepts messages. Used to commit the opening of a session.
    pub fn confirm(&self) -> Accepted {
        Accepted::new()
    }

    /// Returns true if a message of `cost` bytes fits. Removes expired messages if necessary, but never live ones.
    pub fn fits(&mut self, now_ms: u64, cost: usize) -> bool {
        if !self.has_capacity(cost) {
            self.expire(now_ms);
        }
        self.has_capacity(cost)
    }

    /// Appends a message.
    ///
    /// # Errors
    /// Returns [`Refused::QueueFull`] if the queue is at its high watermark and its policy is to reject, or if the
    /// message is larger than the watermark. In that case, only expired messages have been dropped.
    pub fn push(&mut self, now_ms: u64, item: T) -> Result<Accepted, Refused> {
        let cost = item.cost();
        if !self.has_capacity(cost) && !self.make_room(now_ms, cost) {
            self.dropped_counts_mut().refused += 1;
            return Err(Refused::QueueFull);
        }
        Ok(self.append(item))
    }

    /// Returns true if the queue is at its high watermark.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.len() >= self.bounds.messages_max || self.bytes() >= self.bounds.bytes_max
    }

    /// Appends a message of any size without trimming. Callers that check [`Self::is_full`] first exceed the bounds by
    /// at most one message.
    pub fn append(&mut self, item: T) -> Accepted {
        let cost = item.cost();
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(item.expires_at_ms());
        let entry = BacklogEntry { position: self.next, item: Some(item) };
        match &mut self.cold {
            Some(cold) if !cold.stored.is_empty() => cold.fresh.push_back(entry),
            _ => self.entries.push_back(entry),
        }
        self.next += 1;
        self.ready_bytes += cost;
        Accepted::new()
    }

    /// Records the publisher of a waiting message. This is only needed for queues that may be trimmed.
    pub fn record_publisher(&mut self, position: Position, user: &Arc<str>, cost: u32) {
        self.publishers.add(TenantId::for_user(Some(user)), Some(user), &Bitmap::run(position.0, 1), cost.into());
        if self.publishers.len() > 2 * self.len() as u64 + Bitmap::WIDTH_MAX {
            self.update_publishers();
        }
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
                self.dropped_counts_mut().expired += 1;
                item.into_iter().for_each(|item| self.leave(position, ItemOrStub::Item(item)));
                self.sweep();
                continue;
            }
            self.leased_bytes += cost;
            self.leased_count += 1;
            let entry = self.entries.get(index)?;
            return Some((Position(entry.position), entry.item.as_ref()?));
        }
    }

    /// Returns the leased message at `position`.
    #[must_use]
    pub fn get(&self, position: Position) -> Option<&T> {
        self.entries.get(self.find(position)?)?.item.as_ref()
    }

    /// Returns a mutable reference to a leased message. The caller must not change its cost.
    pub fn get_mut(&mut self, position: Position) -> Option<&mut T> {
        let index = self.find(position)?;
        self.entries.get_mut(index)?.item.as_mut()
    }

    /// Removes a leased message that the consumer has acknowledged. Returns `None` if it was already removed.
    pub fn ack(&mut self, position: Position) -> Option<T> {
        let index = self.find(position)?;
        let item = self.entries.get_mut(index)?.item.take()?;
        self.leased_count -= 1;
        self.leased_bytes -= item.cost();
        self.sweep();
        shrink(&mut self.entries, BUSY_CAPACITY_MAX);
        Some(item)
    }

    /// Undoes a lease when the consumer cannot accept the message after all.
    pub fn unlease(&mut self, position: Position) {
        let Some(index) = self.find(position) else { return };
        let Some(item) = self.entries.get_mut(index).and_then(|entry| entry.item.take()) else { return };
        self.entries.remove(index);
        self.leased_entries -= 1;
        self.leased_count -= 1;
        self.leased_bytes -= item.cost();
        self.sweep();
        self.replication().insert(position, item);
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
            self.dropped_counts_mut().expired += expired;
        }
    }

    /// Removes and returns the in-memory messages that match `predicate`.
    pub fn remove_matching(&mut self, predicate: impl Fn(&T) -> bool) -> MatchedMessages<T> {
        let mut leased = Vec::new();
        let mut ready = Vec::new();
        for index in 0..self.leased_entries {
            let Some(entry) = self.entries.get_mut(index) else { break };
            if entry.item.as_ref().is_some_and(&predicate)
                && let Some(item) = entry.item.take()
            {
                self.leased_count -= 1;
                self.leased_bytes -= item.cost();
                leased.push(item);
            }
        }
        let mut bytes = 0;
        let mut take = |entry: &mut BacklogEntry<T>| {
            let stays = !entry.item.as_ref().is_some_and(&predicate);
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
        MatchedMessages { leased, ready }
    }

    /// Modifies each leased message in place, for example to call [`crate::message::Message::compact`] when a
    /// connection closes.
    pub fn for_each_leased(&mut self, change: impl FnMut(&mut T)) {
        self.entries.iter_mut().take(self.leased_entries).filter_map(|entry| entry.item.as_mut()).for_each(change);
    }

    /// Empties the queue when its session ends. The result includes the messages that [`Self::poll_removed`] has not
    /// returned yet.
    pub fn drain(&mut self) -> DrainedBacklog<T> {
        let ColdBacklog { mut stored, fresh, left } = *self.cold.take().unwrap_or_default();
        let mut tail = Vec::new();
        for (_, removed) in left.into_iter().flat_map(PendingRemoval::each) {
            match removed {
                ItemOrStub::Item(item) => tail.push(item),
                ItemOrStub::Stub(stub) => stored.insert(stub),
            }
        }
        tail.extend(fresh.into_iter().filter_map(|entry| entry.item));
        self.leased_entries = 0;
        self.leased_count = 0;
        self.leased_bytes = 0;
        self.ready_bytes = 0;
        let head = std::mem::take(&mut self.entries).into_iter().filter_map(|entry| entry.item).collect();
        DrainedBacklog { head, stored, tail }
    }

    /// Changes the limits, unless the next push would then trim messages accepted under the current limits. In that
    /// case, returns false, and the caller should retry once the queue is shorter.
    pub fn set_bounds(&mut self, bounds: &Arc<BacklogBounds>) -> bool {
        // A queue that was not trimming may still be above a limit that an earlier change lowered.
        let begins_to_trim = self.bounds.overflow != OverflowPolicy::DropOldest;
        let allows_fewer = begins_to_trim || bounds.messages_max < self.bounds.messages_max;
        let allows_less = begins_to_trim || bounds.bytes_max < self.bounds.bytes_max;
        let has_too_many = allows_fewer && self.len() >= bounds.messages_max;
        let has_too_many_bytes = allows_less && self.bytes() >= bounds.bytes_max;
        if bounds.overflow == OverflowPolicy::DropOldest && (has_too_many || has_too_many_bytes) {
            return false;
        }
        self.bounds = Arc::clone(bounds);
        true
    }

    /// Returns the queue's limits.
    #[must_use]
    pub const fn bounds(&self) -> &Arc<BacklogBounds> {
        &self.bounds
    }

    /// Returns and resets the counts of dropped messages.
    pub fn poll_dropped(&mut self) -> DropCounts {
        self.dropped.take().map(|dropped| *dropped).unwrap_or_default()
    }

    /// Returns the durable messages that were removed without an acknowledgment since the last call.
    pub fn poll_removed(&mut self) -> impl Iterator<Item = (Position, ItemOrStub<T>)> + use<T> {
        let left = self.cold.as_mut().map(|cold| std::mem::take(&mut cold.left));
        self.cold.take_if(|cold| cold.is_empty());
        left.unwrap_or_default().into_iter().flat_map(PendingRemoval::each)
    }

    /// Returns the number of messages, including leased ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.leased_count + self.entries.len() - self.leased_entries + self.cold_len()
    }

    /// Returns true if the queue has no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.cold_len() == 0
    }

    /// Returns the total size of all messages in bytes, including leased and paged-out ones.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.leased_bytes + self.ready_bytes + self.stored_bytes()
    }

    /// Returns true if a message is waiting to be leased.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        self.entries.len() > self.leased_entries || self.cold_len() > 0
    }

    /// Returns the position that the next pushed message will get.
    #[must_use]
    pub const fn next_position(&self) -> Position {
        Position(self.next)
    }

    /// Returns the position of the most recently pushed message.
    #[must_use]
    pub const fn last_position(&self) -> Position {
        Position(self.next.saturating_sub(1))
    }
}

/// Views for the backlog's other collaborators.
impl<T: BacklogItem> Backlog<T> {
    /// Returns the view for the store, which loads, evicts and restores messages.
    pub const fn storage(&mut self) -> BacklogStorageView<'_, T> {
        BacklogStorageView { backlog: self }
    }

    /// Returns the view that releases memory.
    pub const fn memory_mut(&mut self) -> BacklogMemoryView<'_, T> {
        BacklogMemoryView { backlog: self }
    }

    /// Returns the view that adds, leases and removes messages by position, for a replicated session.
    pub const fn replication(&mut self) -> BacklogReplicationView<'_, T> {
        BacklogReplicationView { backlog: self }
    }

    /// Returns the read-only view.
    #[must_use]
    pub const fn inspect(&self) -> BacklogInspectView<'_, T> {
        BacklogInspectView { backlog: self }
    }
}

impl<T: BacklogItem> Backlog<T> {
    fn dropped_counts_mut(&mut self) -> &mut DropCounts {
        self.dropped.get_or_insert_default()
    }

    fn has_capacity(&self, cost: usize) -> bool {
        self.len() < self.bounds.messages_max && self.bytes() + cost <= self.bounds.bytes_max
    }

    /// Drops expired messages and then, if the policy allows, trims the oldest ones down to the low watermark. Returns
    /// true if a message of `cost` bytes may be added. Leased messages never block it; otherwise a hung consumer would
    /// stall the publishers.
    fn make_room(&mut self, now_ms: u64, cost: usize) -> bool {
        self.expire(now_ms);
        let BacklogBounds { messages_max, bytes_max, overflow } = *self.bounds;
        let never_fits = messages_max == 0 || cost > bytes_max;
        if self.has_capacity(cost) || overflow == OverflowPolicy::Reject || never_fits {
            return self.has_capacity(cost);
        }
        let messages_low = (BacklogBounds::low(messages_max) - 1).saturating_sub(self.leased_count);
        let bytes_low = BacklogBounds::low(bytes_max).saturating_sub(self.leased_bytes + cost);
        for (measure, low) in [(Measure::Messages, messages_low), (Measure::Bytes, bytes_low)] {
            self.trim(Limit::Watermark(measure), measure, low);
        }
        true
    }

    /// Drops the largest users' oldest messages until the unleased total is at most `amount_max`. Returns the number of
    /// dropped messages.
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
            let count = self.drop_at_positions(&victims.positions.iter().cloned().collect());
            victims.positions.iter().for_each(|positions| self.publishers.remove(positions));
            let dropped = self.dropped_counts_mut();
            dropped.overflow += count;
            dropped.trim_cause.get_or_insert(TrimCause { limit, user: victims.user });
        }
        before - self.len()
    }

    /// Removes messages that are no longer waiting from the publisher index.
    fn update_publishers(&mut self) {
        if self.publishers.len() > 0 {
            let waiting = self.ready_spans().map(|(positions, _)| positions).collect();
            self.publishers.retain(&waiting);
        }
    }

    /// Returns the positions and cost of each unleased message or span, oldest first.
    fn ready_spans(&self) -> impl Iterator<Item = (Bitmap, u32)> {
        let single = |entry: &BacklogEntry<T>| {
            let cost = u32::try_from(entry.item.as_ref()?.cost()).unwrap_or(u32::MAX);
            Some((Bitmap::run(entry.position, 1), cost))
        };
        let stored =
            self.cold.iter().flat_map(|cold| cold.stored.spans()).map(|span| (span.positions.clone(), span.cost));
        let fresh = self.cold.iter().flat_map(|cold| &cold.fresh).filter_map(single);
        self.entries.range(self.leased_entries..).filter_map(single).chain(stored).chain(fresh)
    }

    /// Removes gaps from the front, or all gaps if there are too many.
    fn sweep(&mut self) {
        assert!(self.leased_count <= self.leased_entries, "each leased message must have an entry");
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
        let leased: Vec<BacklogEntry<T>> = leased.collect();
        self.leased_entries = leased.len();
        leased.into_iter().rev().for_each(|entry| self.entries.push_front(entry));
    }

    /// Moves the unleased entry at `index` to its sorted place among the leased entries. Returns its new index.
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

    /// Moves the entry at `index` to its sorted place among the entries before `end`. Returns its new index.
    #[cold]
    #[inline(never)]
    fn move_into_order(&mut self, index: usize, end: usize) -> Option<usize> {
        let entry = self.entries.remove(index)?;
        let place = first_from(&self.entries, 0..end, Position(entry.position));
        self.entries.insert(place, entry);
        Some(place)
    }

    /// Returns the index of a leased message, or of the gap it left.
    #[inline]
    fn find(&self, position: Position) -> Option<usize> {
        let front = self.entries.front()?.position;
        // The index equals the distance from the front position, or is lower if some positions in between are missing.
        let guess = usize::try_from(position.0.checked_sub(front)?).unwrap_or(usize::MAX);
        match self.entries.get(guess) {
            Some(entry) if entry.position == position.0 => (guess < self.leased_entries).then_some(guess),
            _ => index_of(&self.entries, 0..self.leased_entries, position),
        }
    }

    /// Removes an unleased message. The caller must then call [`warm_up`](Self::warm_up).
    fn remove_ready(&mut self, position: Position) -> Option<ItemOrStub<T>> {
        if let Some(stub) = self.cold.as_mut().and_then(|cold| cold.stored.remove(position)) {
            return Some(ItemOrStub::Stub(stub));
        }
        let entry = match self.ready_index(position) {
            Some(index) => self.entries.remove(index),
            None => self.take_fresh(position),
        };
        let item = entry?.item?;
        self.ready_bytes -= item.cost();
        Some(ItemOrStub::Item(item))
    }

    /// Removes an unleased message and reports it through [`Self::poll_removed`]. Returns false if there is none.
    fn discard_ready(&mut self, position: Position) -> bool {
        let Some(removed) = self.remove_ready(position) else { return false };
        self.leave(position, removed);
        self.warm_up();
        true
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

    fn take_fresh(&mut self, position: Position) -> Option<BacklogEntry<T>> {
        let fresh = &mut self.cold.as_mut()?.fresh;
        fresh.remove(index_of(fresh, 0..fresh.len(), position)?)
    }

    /// Returns the number of messages queued after `entries`.
    fn cold_len(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| cold.stored.len() + cold.fresh.len())
    }

    fn stored_bytes(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| cold.stored.bytes())
    }

    fn leave(&mut self, position: Position, left: ItemOrStub<T>) {
        let departure = match left {
            ItemOrStub::Item(item) if !item.is_durable() && !self.reports_all => return,
            ItemOrStub::Item(item) => PendingRemoval::Item(position, item),
            ItemOrStub::Stub(stub) => PendingRemoval::Stored(stub.into()),
        };
        self.cold.get_or_insert_default().left.push(departure);
    }

    /// Removes the unleased messages at the given positions and returns how many there were.
    fn drop_at_positions(&mut self, positions: &RangeSet) -> u64 {
        let before = self.len();
        if let Some((_, last)) = positions.run_up_to(u64::MAX) {
            let select = |present: &Bitmap| (present.first() <= last).then(|| positions.intersection(present));
            self.drop_ready(|_, present| select(present).unwrap_or_default());
        }
        (before - self.len()) as u64
    }

    /// Removes unleased messages without counting them as dropped. `select` receives the latest deadline and the
    /// positions of a group of neighboring messages, and returns the positions to remove.
    fn drop_ready(&mut self, mut select: impl FnMut(u64, &Bitmap) -> Bitmap) {
        let mut left: Vec<(Position, T)> = Vec::new();
        let mut index = 0;
        let leased = self.leased_entries;
        let mut keeps = |entry: &mut BacklogEntry<T>| {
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
            cold.left.extend(spans.into_iter().map(PendingRemoval::Stored));
        }
        for (position, item) in left {
            self.ready_bytes -= item.cost();
            self.leave(position, ItemOrStub::Item(item));
        }
        self.warm_up();
        shrink(&mut self.entries, BUSY_CAPACITY_MAX);
    }

    /// Moves the newer messages into `entries` once no stored messages are left.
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

/// Returns the first index in `within` whose entry is at or after `position`, or the end of `within` if there is none.
fn first_from<T>(entries: &VecDeque<BacklogEntry<T>>, mut within: Range<usize>, position: Position) -> usize {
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

/// Returns the index in `within` of the entry at `position`.
#[inline(never)]
fn index_of<T>(entries: &VecDeque<BacklogEntry<T>>, within: Range<usize>, position: Position) -> Option<usize> {
    let index = first_from(entries, within.clone(), position);
    (within.contains(&index) && entries.get(index)?.position == position.0).then_some(index)
}

/// Capacity, in entries, that a queue may retain while busy and while idle.
const BUSY_CAPACITY_MAX: usize = 1024;

const IDLE_CAPACITY_MAX: usize = 16;

/// Shrinks a list that is much shorter than its capacity.
fn shrink<E>(entries: &mut VecDeque<E>, capacity_max: usize) {
    if entries.capacity() > capacity_max && entries.len() < entries.capacity() / 4 {
        entries.shrink_to(entries.len() * 2);
    }
}

#[cfg(test)]
mod cold_tests;
#[cfg(test)]
mod tests;
