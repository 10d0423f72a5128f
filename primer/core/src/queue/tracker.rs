//! Tracking of the messages that each group still needs. Every message enters and ends here, so that the messages,
//! the groups, the counters and the events agree.

use std::ops::Range;

use super::{
    Attempts, Content, Counts, EndReason, Event, GroupId, Left, Position,
    group::rank,
    groups::Groups,
    keys::Keys,
    messages::{At, Messages},
    priority_list::{Entry, Slot},
};
use crate::{backlog::Span, shares::TenantId};

/// Messages and groups of a queue.
///
/// Invariants: each present entry is needed by a group, unless there is no group; a message that a group needs is
/// leased, returned, waiting or set aside if its position is before the group's cursor, and has not been dispatched
/// otherwise.
#[derive(Debug)]
pub(super) struct Tracker<T> {
    pub(super) messages: Messages<T>,
    pub(super) groups: Groups,
    pub(super) counts: Counts,
    pub(super) events: Vec<Event<T>>,
}

impl<T: Content> Tracker<T> {
    pub(super) const fn new() -> Self {
        Self { messages: Messages::new(), groups: Groups::new(), counts: Counts::ZERO, events: Vec::new() }
    }

    /// Appends a message, needed by every existing group.
    #[inline]
    pub(super) fn push(&mut self, priority: u8, due_ms: Option<u64>, item: T) {
        let mut entry = Entry::hot(self.messages.next, item);
        entry.wanted = self.groups.mask();
        for group in self.groups.iter_mut() {
            group.pending += 1;
        }
        self.add(priority, due_ms, entry);
        self.counts.pushed += 1;
    }

    /// Implements [`Queue::restore`](crate::queue::Queue::restore).
    pub(super) fn restore(
        &mut self,
        priority: u8,
        due_ms: Option<u64>,
        span: Span,
        tenant: TenantId,
        wants: impl Fn(GroupId) -> bool,
    ) -> bool {
        let positions = span.positions();
        if positions.start < self.messages.next && self.messages.first_within(&positions).is_some() {
            return false;
        }
        self.messages.skip_to(Position(positions.end));
        let mut entry = Entry::stored(span, 0, tenant);
        for slot in self.groups.slots() {
            if let Some(group) = self.groups.get_mut(slot)
                && wants(GroupId(slot as u8))
            {
                entry.wanted |= 1 << slot;
                group.pending += usize::from(span.count);
            }
        }
        if entry.wanted == 0 && self.groups.mask() != 0 {
            for stub in span.stubs() {
                let position = stub.position;
                let left = Left::Stub(stub);
                self.events.push(Event::Gone { group: None, position, fate: EndReason::Acked, attempts: 0, left });
            }
            return true;
        }
        self.add(priority, due_ms, entry);
        self.messages.fold(&self.groups);
        true
    }

    /// Makes a message ready for another delivery, ahead of the messages behind it.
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

    /// Returns true if a consumer of any group has the message. A lease can outlast its group's need for the message:
    /// the consumer has answered an earlier delivery late. Such a lease does not count.
    pub(super) fn is_leased(&self, position: u64) -> bool {
        self.groups
            .by_slot()
            .any(|(slot, group)| group.leases.contains_key(&position) && self.messages.wants(slot, position))
    }

    /// Adds an entry, and gives each group a cursor for a new list.
    fn add(&mut self, priority: u8, due_ms: Option<u64>, entry: Entry<T>) {
        if let Some(list) = self.messages.add(priority, due_ms, entry) {
            self.groups.iter_mut().for_each(|group| group.cursors.insert(list, 0));
        }
    }
}

/// The end of messages, for one group or for all.
impl<T: Content> Tracker<T> {
    /// Ends a message for one group. Removes the message once no group needs it.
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
        let key = self.let_go(slot, at.list, position);
        match fate {
            EndReason::Dead(_) => self.counts.dead += 1,
            EndReason::Acked => self.record_ack(slot),
            _ => {}
        }
        let group = GroupId(slot as u8);
        if is_last {
            self.remove(at, position, Some(group), fate, attempts);
        } else {
            self.messages.note_deadline(expires_at_ms); // this may have been the only lease
            self.events.push(Event::Done { group, position: Position(position), fate, attempts, left });
        }
        if let Some(key) = key
            && let Some(group) = self.groups.get_mut(slot)
        {
            group.free_key(key);
        }
    }

    /// Ends a message for all groups and removes it.
    ///
    /// A dead letter without a group returns to every group. If some groups have finished the message already, each of
    /// the others therefore gets a dead letter of its own.
    pub(super) fn end(&mut self, position: u64, fate: EndReason) {
        let Some((at, entry)) = self.messages.find_mut(position) else { return };
        if matches!(fate, EndReason::Dead(_)) && entry.wanted != 0 && entry.wanted != self.groups.mask() {
            for slot in self.groups.slots() {
                self.groups.keys_mut(slot).into_iter().for_each(Keys::note_ended);
                self.finish(slot, position, fate, 0);
            }
            self.groups.has_freed = true;
            return;
        }
        let wanted = std::mem::take(&mut entry.wanted);
        for slot in self.groups.slots().filter(|slot| wanted & (1 << slot) != 0) {
            let key = self.let_go(slot, at.list, position);
            if let Some(keys) = self.groups.keys_mut(slot) {
                keys.note_ended();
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

    /// Like [`finish`](Self::finish), for all messages `within` a range. Takes one step for each span.
    pub(super) fn finish_all(&mut self, slot: usize, mut within: Range<u64>, fate: EndReason) {
        let bit = 1_u64 << slot;
        while let Some((positions, entry)) = self.messages.first_within(&within) {
            within.start = positions.end;
            if entry.wanted & bit == 0 {
                continue;
            }
            if entry.count == 1 {
                self.finish(slot, positions.start, fate, 0);
                continue;
            }
            if fate == EndReason::Acked {
                self.record_ack(slot);
            }
            self.end_span(bit, positions, fate);
        }
    }

    /// Like [`end`](Self::end), for all messages `within` a range. Takes one step for each span, unless the messages
    /// move to the dead letters.
    pub(super) fn end_all(&mut self, mut within: Range<u64>, fate: EndReason) {
        while let Some((positions, entry)) = self.messages.first_within(&within) {
            if entry.count == 1 || matches!(fate, EndReason::Dead(_)) {
                within.start = positions.start + 1;
                self.end(positions.start, fate);
            } else {
                within.start = positions.end;
                self.end_span(u64::MAX, positions, fate);
            }
        }
    }

    /// Ends messages of one span for the groups with these bits. Removes the messages once no group needs them.
    fn end_span(&mut self, groups: u64, positions: Range<u64>, fate: EndReason) {
        let Some((at, entry)) = self.messages.isolate(positions.start, [positions.start, positions.end]) else {
            return;
        };
        let count = entry.count;
        let finishing = entry.wanted & groups;
        entry.wanted &= !groups;
        let is_gone = entry.wanted == 0;
        for slot in self.groups.slots().filter(|slot| finishing & (1 << slot) != 0) {
            if let Some(group) = self.groups.get_mut(slot) {
                group.pending -= usize::from(count);
            }
            if let Some(keys) = self.groups.keys_mut(slot) {
                keys.note_ended();
            }
            if !is_gone {
                self.events.push(Event::AllDone { group: GroupId(slot as u8), positions: positions.clone(), fate });
            }
        }
        if is_gone && self.take(at, fate).is_some() {
            self.events.push(Event::AllGone { positions, fate });
        }
    }

    /// Removes a message from the lists of a group. Returns the key held by the message during a retry delay.
    fn let_go(&mut self, slot: usize, list: usize, position: u64) -> Option<u64> {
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

    fn remove(&mut self, at: At, position: u64, group: Option<GroupId>, fate: EndReason, attempts: u32) {
        let Some(entry) = self.take(at, fate) else { return };
        let left = match (entry.cold_span(), entry.place) {
            (_, Slot::Hot(item)) => Left::Item(item),
            (Some(span), _) => Left::Stub(span.all),
            (None, _) => return,
        };
        self.messages.unschedule(position);
        self.events.push(Event::Gone { group, position: Position(position), fate, attempts, left });
    }

    /// Removes an entry, and counts its messages.
    fn take(&mut self, at: At, fate: EndReason) -> Option<Entry<T>> {
        let entry = self.messages.take(at)?;
        self.counts.add_gone(fate, entry.count.into());
        Some(entry)
    }
}

/// Removal of messages without a consumer's verdict.
impl<T: Content> Tracker<T> {
    /// Ends the expired messages, unless they are leased.
    pub(super) fn expire_all(&mut self, now_ms: u64) {
        let expired = self.messages.scan_expired(now_ms);
        self.end_unleased(expired, EndReason::Expired);
    }

    /// Ends the messages of some entries, unless they are leased. A leased message has an entry of its own.
    pub(super) fn end_unleased(&mut self, entries: Vec<Range<u64>>, fate: EndReason) {
        for positions in entries {
            if !self.is_leased(positions.start) {
                self.end_all(positions, fate);
            }
        }
    }

    /// Removes the messages that no group needs, after the first group has started with new messages only.
    pub(super) fn drop_unwanted(&mut self) {
        for positions in self.messages.positions(|entry| entry.wanted == 0) {
            self.end_all(positions, EndReason::Removed);
        }
    }

    /// Ends the oldest messages of the lowest priority, of one tenant or of all. `excess` returns how many messages
    /// of a given cost still have to go.
    pub(super) fn trim(
        &mut self,
        fate: EndReason,
        tenant: Option<TenantId>,
        excess: impl Fn(&Messages<T>, u64) -> u64,
    ) {
        for list in (0..self.messages.lists.len()).rev() {
            let mut after = 0;
            while let Some(entry) = self.next_trimmable(list, after, tenant) {
                let each = u64::from(entry.cost).div_ceil(entry.count.into()).max(1);
                let count = excess(&self.messages, each).min(entry.count.into());
                if count == 0 {
                    return;
                }
                after = entry.position + count;
                self.end_all(entry.position..after, fate);
            }
        }
    }

    /// Returns the first entry of a list, at or after a position, that is not leased, of one tenant or of any.
    fn next_trimmable(&self, list: usize, after: u64, tenant: Option<TenantId>) -> Option<&Entry<T>> {
        let list = self.messages.lists.get(list)?;
        let mut behind = list.entries.range(list.index(after)..).filter(|entry| !entry.is_gone());
        behind.find(|entry| tenant.is_none_or(|tenant| entry.tenant == tenant) && !self.is_leased(entry.position))
    }
}
