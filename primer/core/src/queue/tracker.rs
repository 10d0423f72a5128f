//! Tracks which messages each group still needs. Every message is added and removed here, which keeps the messages,
//! groups, counters and events consistent.

use primer_sets::Bitmap;

use super::{
    Attempts, Counts, EndReason, GroupId, ItemOrStub, Position, QueueEvent, QueueItem,
    group::rank,
    groups::GroupSlots,
    messages::{EntryLocation, Messages},
    priority_list::{MessageSlot, PriorityEntry, PriorityList},
};
use crate::{
    backlog::StoredSpan,
    publishers::{Measure, TrimVictims},
    shares::TenantId,
};

/// A queue's messages and groups.
///
/// Invariants: every live entry is needed by a group, unless there are no groups; a message that a group needs is
/// leased, returned, waiting or set aside if it is before the group's cursor, and otherwise has not been dispatched.
#[derive(Debug)]
pub(super) struct MessageTracker<T> {
    pub(super) messages: Messages<T>,
    pub(super) groups: GroupSlots,
    pub(super) counts: Counts,
    pub(super) events: Vec<QueueEvent<T>>,
}

impl<T: QueueItem> MessageTracker<T> {
    pub(super) const fn new() -> Self {
        Self { messages: Messages::new(), groups: GroupSlots::new(), counts: Counts::ZERO, events: Vec::new() }
    }

    /// Appends a message that every existing group needs.
    #[inline]
    pub(super) fn push(&mut self, priority: u8, due_ms: Option<u64>, item: T) {
        self.messages.record_publisher(&item);
        let mut entry = PriorityEntry::hot(self.messages.next, item);
        entry.wanted = self.groups.mask();
        for group in self.groups.iter_mut() {
            group.pending += 1;
        }
        self.add(priority, due_ms, entry);
        self.counts.pushed += 1;
    }

    /// Implements [`StorageView::restore`](super::StorageView::restore).
    pub(super) fn restore(
        &mut self,
        priority: u8,
        due_ms: Option<u64>,
        span: StoredSpan,
        tenant: TenantId,
        wants: impl Fn(GroupId) -> bool,
    ) -> bool {
        if span.positions.first() < self.messages.next && self.messages.has_any(&span.positions) {
            return false;
        }
        self.messages.skip_to(Position(span.positions.end()));
        let mut entry = PriorityEntry::stored(span, 0);
        for slot in self.groups.slots() {
            if let Some(group) = self.groups.get_mut(slot)
                && wants(GroupId(slot as u8))
            {
                entry.wanted |= 1 << slot;
                group.pending += entry.count();
            }
        }
        if entry.wanted == 0 && self.groups.mask() != 0 {
            for stub in entry.cold_span().into_iter().flat_map(|span| span.stubs_from(0)) {
                let position = stub.position;
                let left = ItemOrStub::Stub(stub);
                self.events.push(QueueEvent::Gone { group: None, position, fate: EndReason::Acked, attempts: 0, left });
            }
            return true;
        }
        self.messages.publishers.add(tenant, None, &entry.positions, entry.cost.into());
        self.add(priority, due_ms, entry);
        self.messages.fold(&self.groups);
        true
    }

    /// Requeues a message for redelivery, ahead of later messages.
    pub(super) fn give_back(&mut self, slot: usize, position: u64, attempts: Attempts, key: Option<u64>) {
        if let Some(key) = key {
            if let Some(group) = self.groups.get_mut(slot) {
                group.return_to_key(key, position, attempts);
            }
            return;
        }
        let Some((list, _)) = self.messages.find(position).filter(|_| self.messages.wants(slot, position)) else {
            return;
        };
        let priority = self.messages.lists.get(list).map_or(0, |list| list.priority);
        if let Some(group) = self.groups.get_mut(slot) {
            group.returned.insert(rank(priority, position), attempts);
        }
    }

    /// Returns true if a consumer in any group holds the message. A lease can outlive its group's need for the message
    /// if the consumer responded late to an earlier delivery; such leases are ignored.
    pub(super) fn is_leased(&self, position: u64) -> bool {
        self.groups
            .by_slot()
            .any(|(slot, group)| group.leases.contains_key(&position) && self.messages.wants(slot, position))
    }

    /// Adds an entry. If this creates a new list, gives each group a cursor for it.
    fn add(&mut self, priority: u8, due_ms: Option<u64>, entry: PriorityEntry<T>) {
        if let Some(list) = self.messages.add(priority, due_ms, entry) {
            self.groups.iter_mut().for_each(|group| group.cursors.insert(list, 0));
        }
    }
}

/// Finishing messages, for one group or for all.
impl<T: QueueItem> MessageTracker<T> {
    /// Finishes a message for one group, and removes it once no group needs it.
    pub(super) fn finish(&mut self, slot: usize, position: u64, fate: EndReason, attempts: u32) {
        let bit = 1_u64 << slot;
        let Some((at, entry)) = self.messages.find_mut(position) else { return };
        if entry.wanted & bit == 0 {
            return;
        }
        entry.wanted &= !bit;
        let is_last = entry.wanted == 0;
        let expires_at_ms = entry.expires_at_ms;
        let left = match fate {
            EndReason::Dead(_) if !is_last => entry.left(position),
            _ => None,
        };
        let key = self.remove_from_group(slot, at.list, position);
        match fate {
            EndReason::Dead(_) => self.counts.dead += 1,
            EndReason::Acked => self.record_ack(slot),
            _ => {}
        }
        let group = GroupId(slot as u8);
        if is_last {
            self.remove(at, position, Some(group), fate, attempts);
        } else {
            self.messages.schedule_expiry_scan(expires_at_ms); // this may have been the only lease
            self.events.push(QueueEvent::Done { group, position: Position(position), fate, attempts, left });
        }
        if let Some(key) = key
            && let Some(group) = self.groups.get_mut(slot)
        {
            group.free_key(key);
        }
    }

    /// Finishes a message for all groups and removes it.
    ///
    /// A dead letter with no group is returned to every group. So if some groups have already finished the message,
    /// each of the others gets its own dead letter.
    pub(super) fn end(&mut self, position: u64, fate: EndReason) {
        let Some((at, entry)) = self.messages.find_mut(position) else { return };
        if matches!(fate, EndReason::Dead(_)) && entry.wanted != 0 && entry.wanted != self.groups.mask() {
            for slot in self.groups.slots() {
                self.groups.keys_mut(slot).into_iter().for_each(|keys| keys.record_removed(1));
                self.finish(slot, position, fate, 0);
            }
            self.groups.has_freed = true;
            return;
        }
        let wanted = std::mem::take(&mut entry.wanted);
        for slot in self.groups.slots().filter(|slot| wanted & (1 << slot) != 0) {
            let key = self.remove_from_group(slot, at.list, position);
            if let Some(keys) = self.groups.keys_mut(slot) {
                keys.record_removed(1);
            }
            if let Some(key) = key
                && let Some(group) = self.groups.get_mut(slot)
            {
                group.free_key(key);
                self.groups.has_freed = true;
            }
        }
        if matches!(fate, EndReason::Dead(_)) {
            self.counts.dead += 1;
        }
        self.remove(at, position, None, fate, 0);
    }

    /// Like [`finish`](Self::finish), but for all messages at `positions`. The cost is proportional to the number of
    /// spans.
    pub(super) fn finish_all(&mut self, slot: usize, positions: &Bitmap, fate: EndReason) {
        let bit = 1_u64 << slot;
        self.for_each_entry_at(positions, |tracker, at, found| {
            let entry = &tracker.messages.lists[at.list].entries[at.index];
            if entry.is_single() {
                tracker.finish(slot, found.first(), fate, 0);
            } else if entry.wanted & bit != 0 {
                tracker.end_span(bit, at, found, fate);
                if fate == EndReason::Acked {
                    tracker.record_ack(slot);
                }
            }
        });
    }

    /// Like [`end`](Self::end), but for all messages at `positions`. The cost is proportional to the number of spans,
    /// unless the messages are dead-lettered.
    pub(super) fn end_all(&mut self, positions: &Bitmap, fate: EndReason) {
        self.end_where(positions, fate, |_, _| true);
    }

    /// Like [`end_all`](Self::end_all), but only for entries that match `is_meant`.
    pub(super) fn end_where(
        &mut self,
        positions: &Bitmap,
        fate: EndReason,
        is_meant: fn(&Self, &PriorityEntry<T>) -> bool,
    ) {
        self.for_each_entry_at(positions, |tracker, at, found| {
            let entry = &tracker.messages.lists[at.list].entries[at.index];
            if !is_meant(tracker, entry) {
                return;
            }
            if entry.is_single() || matches!(fate, EndReason::Dead(_)) {
                found.iter().for_each(|position| tracker.end(position, fate));
            } else {
                tracker.end_span(u64::MAX, at, found, fate);
            }
        });
    }

    /// Calls `act` for each entry that contains any of `positions`, passing the positions that it contains.
    fn for_each_entry_at(&mut self, positions: &Bitmap, mut act: impl FnMut(&mut Self, EntryLocation, Bitmap)) {
        for list in 0..self.messages.lists.len() {
            let mut from = 0;
            while let Some((at, found)) = self.messages.next_among(list, positions, from) {
                from = found.end();
                act(self, at, found);
            }
        }
    }

    /// Finishes messages in one span for the groups in the `groups` bitmask, and removes them once no group needs them.
    fn end_span(&mut self, groups: u64, at: EntryLocation, positions: Bitmap, fate: EndReason) {
        let wanted = self.messages.lists[at.list].entries[at.index].wanted;
        let finishing = wanted & groups;
        let is_gone = wanted == finishing;
        for slot in self.groups.slots().filter(|slot| finishing & (1 << slot) != 0) {
            if let Some(group) = self.groups.get_mut(slot) {
                group.pending -= positions.len() as usize;
                group.forget_all(&positions);
            }
            if let Some(keys) = self.groups.keys_mut(slot) {
                keys.record_removed(positions.len() as usize);
            }
            if !is_gone {
                self.events.push(QueueEvent::AllDone {
                    group: GroupId(slot as u8),
                    positions: positions.clone(),
                    fate,
                });
            }
        }
        if !is_gone {
            self.messages.set_wanted(at, &positions, wanted & !groups);
        } else if self.messages.take_part(at, &positions).is_some() {
            self.counts.add_gone(fate, positions.len());
            self.events.push(QueueEvent::AllGone { positions, fate });
        }
    }

    /// Removes a message from a group's lists. Returns the key that it held, if it was in a retry delay.
    fn remove_from_group(&mut self, slot: usize, list: usize, position: u64) -> Option<u64> {
        let priority = self.messages.lists.get(list)?.priority;
        let group = self.groups.get_mut(slot)?;
        group.pending -= 1;
        group.forget(priority, position)
    }

    fn record_ack(&mut self, slot: usize) {
        if let Some(group) = self.groups.get_mut(slot) {
            group.note_work();
        }
    }

    fn remove(&mut self, at: EntryLocation, position: u64, group: Option<GroupId>, fate: EndReason, attempts: u32) {
        let Some(entry) = self.messages.take(at) else { return };
        self.counts.add_gone(fate, 1);
        let left = match (entry.cold_span(), entry.place) {
            (_, MessageSlot::Hot(item)) => ItemOrStub::Item(item),
            (Some(span), _) => ItemOrStub::Stub(span.stub(position)),
            (None, _) => return,
        };
        self.messages.unschedule(position);
        self.events.push(QueueEvent::Gone { group, position: Position(position), fate, attempts, left });
    }
}

/// Removing messages without a consumer's verdict.
impl<T: QueueItem> MessageTracker<T> {
    /// Removes expired messages that are not leased.
    pub(super) fn expire_all(&mut self, now_ms: u64) {
        let expired = self.messages.scan_expired(now_ms);
        self.end_unleased(expired, EndReason::Expired);
    }

    /// Removes the unleased messages at the given positions. A leased message always has its own entry.
    pub(super) fn end_unleased(&mut self, all: impl IntoIterator<Item = Bitmap>, fate: EndReason) {
        for positions in all {
            self.end_where(&positions, fate, |tracker, entry| !tracker.is_leased(entry.position()));
        }
    }

    /// Removes the messages that no group needs, after the first group was created to receive only new messages.
    pub(super) fn drop_unwanted(&mut self) {
        for positions in self.messages.positions(|entry| entry.wanted == 0) {
            self.end_all(&positions, EndReason::Removed);
        }
    }

    /// Selects the next messages to trim. Returns `None` if the queue holds at most `amount_max`, or holds only leased
    /// messages.
    pub(super) fn select_victims(&self, measure: Measure, amount_max: u64) -> Option<TrimVictims> {
        let Messages { lists, len, bytes, publishers, .. } = &self.messages;
        let total = if measure == Measure::Messages { *len as u64 } else { *bytes };
        let candidates = || {
            let entries = lists.iter().rev().flat_map(PriorityList::iter);
            let unleased = entries.filter(|entry| !entry.is_gone() && !self.is_leased(entry.position()));
            unleased.map(|entry| (entry.positions.clone(), entry.cost))
        };
        publishers.select_victims(measure, total, amount_max, candidates)
    }
}
