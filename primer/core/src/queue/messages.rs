//! The messages of a queue by priority and position, in memory or in a store, and their sums. Nothing here ends a
//! message for a group, or reports an event.

use std::{collections::BTreeMap, ops::Range};

use super::{
    Content, Occupancy, Position, Stub, Terms, Usage,
    groups::Groups,
    priority_list::{Entry, PriorityList, Slot},
};
use crate::{
    backlog::{Span, Tolerance, span::MergeKey},
    limits::{
        COMPACT_MEMORY_PART, COMPACT_MESSAGES_MIN, DELAY_BYTES, EXPIRY_SEEN_PER_MS, LOAD_BYTES, LOAD_WINDOW,
        PRIORITY_MAX, READY_HOT_BYTES, READY_HOT_MAX, UNMIXED_ENTRIES_MAX, UNMIXED_RUN_MIN,
    },
    message::hastened,
    shares::{Shares, TenantId},
};

/// Place of an entry, valid until another entry is added or removed.
#[derive(Debug, Clone, Copy)]
pub(super) struct At {
    pub(super) list: usize,
    pub(super) index: usize,
}

/// Users whose messages may share an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tenants {
    Same,
    /// Any, unless one of them has a long run.
    Mixed,
}

/// Messages of a queue.
///
/// Invariants: positions ascend within a list; `len` and `bytes` cover the present entries.
#[derive(Debug)]
pub(super) struct Messages<T> {
    /// Lists by priority, highest first.
    pub(super) lists: Vec<PriorityList<T>>,
    /// Position of the next message.
    pub(super) next: u64,
    pub(super) len: usize,
    /// Includes messages on the disk, so it can exceed the address space.
    pub(super) bytes: u64,
    /// Parts of `len` and `bytes` that the users hold.
    len_shares: Shares,
    byte_shares: Shares,
    /// Bytes of the messages in memory. `hot` is the number of these messages.
    pub(super) hot_bytes: usize,
    pub(super) hot: usize,
    /// Lowest value of `hot_bytes` since [`Self::chill_above`] has last released memory.
    chilled_bytes: usize,
    /// No unleased message expires before this time.
    pub(super) soonest_expiry_ms: u64,
    /// Earliest time of the next scan for expired messages.
    expiry_rest_ms: u64,
    /// Times before which scheduled messages are not delivered, by position.
    pub(super) due: BTreeMap<u64, u64>,
    pub(super) to_load: Vec<Stub>,
}

impl<T: Content> Messages<T> {
    pub(super) const fn new() -> Self {
        Self {
            lists: Vec::new(),
            next: 0,
            len: 0,
            bytes: 0,
            len_shares: Shares::new(),
            byte_shares: Shares::new(),
            hot_bytes: 0,
            hot: 0,
            chilled_bytes: 0,
            soonest_expiry_ms: u64::MAX,
            expiry_rest_ms: 0,
            due: BTreeMap::new(),
            to_load: Vec::new(),
        }
    }

    /// Adds an entry to its list. Returns the index of the list if the list is new.
    pub(super) fn add(&mut self, priority: u8, due_ms: Option<u64>, entry: Entry<T>) -> Option<usize> {
        self.next = self.next.max(entry.positions().end);
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(entry.expires_at_ms);
        if let Some(due_ms) = due_ms {
            self.due.insert(entry.position, due_ms);
        }
        self.len += usize::from(entry.count);
        self.bytes += u64::from(entry.cost);
        self.len_shares.add(entry.tenant, entry.count.into());
        self.byte_shares.add(entry.tenant, entry.cost as usize);
        if let Slot::Hot(_) = entry.place {
            self.hot += 1;
            self.hot_bytes += entry.cost as usize;
        }
        let priority = priority.min(PRIORITY_MAX);
        let found = self.lists.binary_search_by(|list| priority.cmp(&list.priority));
        let at = found.unwrap_or_else(|at| {
            self.lists.insert(at, PriorityList::new(priority));
            at
        });
        self.lists[at].insert(entry);
        found.err()
    }

    /// Removes an entry from its list and from all sums.
    pub(super) fn take(&mut self, at: At) -> Option<Entry<T>> {
        let entry = self.lists.get_mut(at.list)?.take(at.index)?;
        assert!(self.len >= entry.count.into(), "the queue removes only messages that it counts");
        self.len -= usize::from(entry.count);
        self.bytes -= u64::from(entry.cost);
        self.leave_share(&entry);
        if let Slot::Hot(_) = entry.place {
            assert!(self.hot > 0, "the queue counts each message in memory");
            self.hot -= 1;
            self.hot_bytes -= entry.cost as usize;
        }
        Some(entry)
    }

    /// Advances the position of the next message to `position`, or leaves it unchanged if already higher.
    pub(super) fn skip_to(&mut self, position: Position) {
        self.next = self.next.max(position.0);
    }

    /// Removes all messages. Returns those that were in memory.
    pub(super) fn drain(&mut self) -> Vec<T> {
        let entries = self.lists.drain(..).flat_map(|list| list.entries);
        let all =
            entries.filter_map(|entry| if let Slot::Hot(item) = entry.place { Some(item) } else { None }).collect();
        self.len = 0;
        self.bytes = 0;
        self.len_shares = Shares::new();
        self.byte_shares = Shares::new();
        self.hot = 0;
        self.hot_bytes = 0;
        self.due.clear();
        all
    }

    /// Marks all messages as needed by a new group. Returns the number of messages.
    pub(super) fn want_all(&mut self, slot: usize) -> usize {
        self.each_entry(|entry| entry.wanted |= 1 << slot);
        self.len
    }

    /// Marks all messages as needed by no group, after the removal of the last group.
    pub(super) fn want_none(&mut self) {
        let mut soonest_ms = u64::MAX;
        self.each_entry(|entry| {
            entry.wanted = 0;
            soonest_ms = soonest_ms.min(entry.expires_at_ms);
        });
        self.soonest_expiry_ms = soonest_ms; // leased messages can expire now
    }

    /// Marks all messages as not needed by a group that was removed.
    pub(super) fn unwant_all(&mut self, slot: usize) {
        self.each_entry(|entry| entry.wanted &= !(1 << slot));
        self.soonest_expiry_ms = 0; // leased messages can expire now
    }

    /// Removes the time before which a message is not delivered.
    pub(super) fn unschedule(&mut self, position: u64) {
        if !self.due.is_empty() {
            self.due.remove(&position);
        }
    }

    fn each_entry(&mut self, mut change: impl FnMut(&mut Entry<T>)) {
        self.lists.iter_mut().flat_map(PriorityList::iter_mut).filter(|entry| !entry.is_gone()).for_each(&mut change);
    }

    /// Takes the messages of an entry out of the share of their user.
    fn leave_share(&mut self, entry: &Entry<T>) {
        self.len_shares.remove(entry.tenant, entry.count.into());
        self.byte_shares.remove(entry.tenant, entry.cost as usize);
    }
}

/// Lookup by position.
impl<T: Content> Messages<T> {
    /// Returns the list and the entry of a message.
    pub(super) fn find(&self, position: u64) -> Option<(usize, &Entry<T>)> {
        self.lists.iter().enumerate().find_map(|(list, entries)| {
            let entry = entries.get(position).filter(|entry| !entry.is_gone())?;
            Some((list, entry))
        })
    }

    /// Gives a message an entry of its own, and returns that. The next messages of a span get theirs at the same time,
    /// because they usually follow.
    pub(super) fn find_mut(&mut self, position: u64) -> Option<(At, &mut Entry<T>)> {
        self.isolate(position, position..=position + LOAD_WINDOW as u64)
    }

    /// Divides the entry of a message `at` some positions, and returns the entry that has the message then.
    pub(super) fn isolate(&mut self, position: u64, at: impl IntoIterator<Item = u64>) -> Option<(At, &mut Entry<T>)> {
        let (list, mut index) = self.lists.iter().enumerate().find_map(|(list, entries)| {
            let index = entries.index(position);
            entries.at(index).filter(|entry| entry.position <= position && !entry.is_gone()).map(|_| (list, index))
        })?;
        let entries = &mut self.lists[list];
        if entries.entries[index].count > 1 {
            entries.split(index, at);
            index = entries.index(position);
        }
        Some((At { list, index }, &mut entries.entries[index]))
    }

    /// Returns the first messages `within` a range that share an entry, with that entry.
    pub(super) fn first_within(&self, within: &Range<u64>) -> Option<(Range<u64>, &Entry<T>)> {
        let firsts = self.lists.iter().filter_map(|list| list.first_from(within.start));
        let (first, entry) = firsts.min_by_key(|(first, _)| *first).filter(|(first, _)| *first < within.end)?;
        Some((first..entry.positions().end.min(within.end), entry))
    }

    /// Returns true if a group has not finished a message.
    pub(super) fn wants(&self, slot: usize, position: u64) -> bool {
        self.find(position).is_some_and(|(_, entry)| entry.wanted & (1 << slot) != 0)
    }

    /// Returns the positions of each entry for which `is` returns true.
    pub(super) fn positions(&self, mut is: impl FnMut(&Entry<T>) -> bool) -> Vec<Range<u64>> {
        let all = self.lists.iter().flat_map(PriorityList::iter);
        all.filter(|entry| !entry.is_gone() && is(entry)).map(Entry::positions).collect()
    }

    /// Returns a position below which the queue has no message, now or later.
    pub(super) fn floor(&self) -> Position {
        Position(self.lists.iter().filter_map(PriorityList::first).min().unwrap_or(self.next))
    }

    /// Returns the oldest message, if it is in memory.
    pub(super) fn first_item(&self) -> Option<&T> {
        let firsts = self.lists.iter().filter_map(|list| list.at(0));
        match &firsts.min_by_key(|entry| entry.position)?.place {
            Slot::Hot(item) => Some(item),
            _ => None,
        }
    }

    /// Returns the spans of the messages that the store has.
    pub(super) fn spans(&self) -> impl Iterator<Item = Span> {
        self.lists.iter().flat_map(PriorityList::iter).filter_map(Entry::span)
    }
}

/// Watermarks and the shares of users.
impl<T: Content> Messages<T> {
    pub(super) fn has_room(&self, terms: &Terms, cost: usize) -> bool {
        self.len < terms.messages_max && self.bytes + cost as u64 <= terms.bytes_max
    }

    /// Returns what counts against the watermarks.
    pub(super) fn occupancy(&self, terms: &Terms) -> Occupancy {
        Occupancy {
            messages: Usage::of(self.len as u64, &self.len_shares, terms.messages_max as u64),
            bytes: Usage::of(self.bytes, &self.byte_shares, terms.bytes_max),
        }
    }

    /// Returns true if a tenant other than this one holds more than four fifths of the messages or of their bytes.
    pub(super) fn is_filled_by_another(&self, tenant: TenantId) -> bool {
        let greedy = [self.len_shares.greedy(self.len as u64), self.byte_shares.greedy(self.bytes)];
        greedy.iter().any(Option::is_some) && greedy.iter().flatten().all(|(greedy, _)| *greedy != tenant)
    }

    /// Returns the number of messages of `each` bytes that have to go for a message of `cost` bytes.
    pub(super) fn above_low_watermark(&self, terms: &Terms, cost: usize, each: u64) -> u64 {
        self.excess_bytes(terms, cost).div_ceil(each).max(self.excess_messages(terms) as u64)
    }

    /// Returns the user with more than four fifths of the messages or bytes, while these are above the low watermark.
    pub(super) fn greedy_tenant(&self, terms: &Terms, cost: usize) -> Option<TenantId> {
        let by_len = self.len_shares.greedy(self.len as u64).filter(|_| self.excess_messages(terms) > 0);
        let by_bytes = self.byte_shares.greedy(self.bytes).filter(|_| self.excess_bytes(terms, cost) > 0);
        by_len.or(by_bytes).map(|(tenant, _)| tenant)
    }

    /// Returns the user with more than four fifths of the bytes, or else of the messages.
    pub(super) fn largest_tenant(&self) -> Option<TenantId> {
        let greedy = self.byte_shares.greedy(self.bytes).or_else(|| self.len_shares.greedy(self.len as u64));
        greedy.map(|(tenant, _)| tenant)
    }

    /// Returns the number of messages that have to go until the rest is below their low watermark.
    const fn excess_messages(&self, terms: &Terms) -> usize {
        (self.len + 1).saturating_sub(terms.messages_max - terms.messages_max / 10)
    }

    /// Returns the bytes above their low watermark after a message of `cost` bytes.
    const fn excess_bytes(&self, terms: &Terms, cost: usize) -> u64 {
        (self.bytes + cost as u64).saturating_sub(terms.bytes_max - terms.bytes_max / 10)
    }
}

/// Expiry.
impl<T: Content> Messages<T> {
    /// Returns the positions of the expired messages, and sets the time of the next scan.
    pub(super) fn scan_expired(&mut self, now_ms: u64) -> Vec<Range<u64>> {
        let mut expired = Vec::new();
        let mut seen = 0;
        let mut soonest_ms = u64::MAX;
        for entry in self.lists.iter().flat_map(PriorityList::iter).filter(|entry| !entry.is_gone()) {
            seen += 1;
            if now_ms > entry.expires_at_ms {
                expired.push(entry.positions());
            } else {
                soonest_ms = soonest_ms.min(entry.expires_at_ms);
            }
        }
        // Expired messages under a lease end with the lease, or are checked again on their return.
        self.soonest_expiry_ms = soonest_ms;
        self.expiry_rest_ms = now_ms.saturating_add(seen / EXPIRY_SEEN_PER_MS);
        expired
    }

    /// Includes a message in the next scan for expired messages, because the lease has ended.
    pub(super) fn note_expiry(&mut self, position: u64) {
        if let Some((_, entry)) = self.find(position) {
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(entry.expires_at_ms);
        }
    }

    /// Makes the next scan for expired messages come no later than a message's deadline.
    pub(super) fn note_deadline(&mut self, expires_at_ms: u64) {
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(expires_at_ms);
    }

    /// Brings the expiry of the messages below a position nearer.
    pub(super) fn hasten_expiry(&mut self, by_ms: i64, below: Position) {
        self.each_entry(|entry| {
            if entry.position < below.0 {
                entry.expires_at_ms = hastened(entry.expires_at_ms, by_ms);
            }
        });
        self.soonest_expiry_ms = hastened(self.soonest_expiry_ms, by_ms.max(0));
    }

    /// Returns the time of the next scan for expired messages.
    pub(super) fn next_expiry_ms(&self) -> Option<u64> {
        let soonest_ms = self.soonest_expiry_ms.checked_add(1)?;
        Some(soonest_ms.max(self.expiry_rest_ms))
    }
}

/// Memory: its release while no consumer is ready, and the loading of stored messages.
impl<T: Content> Messages<T> {
    /// Requests the content of a stored message and of the stored messages behind it.
    pub(super) fn ask_for(&mut self, list: usize, position: u64) {
        if !self.to_load.is_empty() {
            return; // one read at a time
        }
        let Some(list) = self.lists.get(list) else { return };
        let behind = (list.index(position)..).map_while(|index| list.at(index)).filter(|entry| !entry.is_gone());
        let stubs = behind.map_while(Entry::cold_span).flat_map(|span| {
            let Range { start, end } = span.positions();
            span.part(start.max(position)..end).stubs()
        });
        let mut bytes = 0;
        let fitting = stubs.take_while(|stub| {
            bytes += stub.cost as usize;
            bytes - (stub.cost as usize) < LOAD_BYTES
        });
        self.to_load = fitting.take(LOAD_WINDOW).collect();
    }

    /// Returns the messages that have to be loaded before they can be dispatched, since the last call.
    pub(super) fn take_to_load(&mut self) -> Vec<Stub> {
        std::mem::take(&mut self.to_load)
    }

    /// Adds the loaded content of a stored message.
    pub(super) fn fill(&mut self, position: Position, item: T) {
        let Some((at, entry)) = self.find_mut(position.0) else { return };
        if let Slot::Stored { tolerance, .. } = entry.place {
            if tolerance.expiry_ms > 0 {
                entry.expires_at_ms = item.expires_at_ms();
            }
            let Entry { cost, expires_at_ms, .. } = *entry;
            let cost = cost as usize;
            entry.place = Slot::Hot(item);
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(expires_at_ms);
            self.hot += 1;
            self.hot_bytes += cost;
            self.lists[at.list].hot += 1;
        }
    }

    /// Implements [`Queue::page_out`](crate::queue::Queue::page_out).
    pub(super) fn page_out(&mut self, groups: &Groups) {
        self.chill_to(self.fitting(READY_HOT_BYTES), groups);
    }

    /// Implements [`Queue::chill_above`](crate::queue::Queue::chill_above).
    pub(super) fn chill_above(&mut self, bytes_max: usize, groups: &Groups) {
        self.chilled_bytes = self.chilled_bytes.min(self.hot_bytes);
        // Messages that are not written yet stay in memory, and must not cause a walk in each turn.
        if self.hot_bytes > bytes_max.max(self.chilled_bytes + bytes_max / 4) {
            self.chill_to(self.fitting(READY_HOT_BYTES.min(bytes_max / 2)), groups);
            self.chilled_bytes = self.hot_bytes;
        }
        self.fold(groups);
    }

    pub(super) fn chill_to(&mut self, hot_max: usize, groups: &Groups) {
        let mut surplus = self.hot.saturating_sub(hot_max);
        let mut hot = self.hot;
        let mut hot_bytes = self.hot_bytes;
        for list in self.lists.iter_mut().rev() {
            // The count ends the loop early in a long list with few messages in memory.
            let mut unseen = list.hot;
            let mut chilled = 0;
            for entry in list.entries.iter_mut().rev() {
                if surplus == 0 || unseen == 0 {
                    break;
                }
                let Slot::Hot(item) = &entry.place else { continue };
                surplus -= 1;
                unseen -= 1;
                if let Some((reference, len)) = item.stub() {
                    entry.place = Slot::Stored { reference, tolerance: Tolerance::NONE };
                    entry.len = len;
                    chilled += 1;
                    hot_bytes -= entry.cost as usize;
                }
            }
            list.hot -= chilled;
            hot -= chilled;
        }
        self.hot = hot;
        self.hot_bytes = hot_bytes;
        self.fold(groups);
    }

    /// Releases memory that an idle queue does not need.
    pub(super) fn shrink(&mut self) {
        self.lists.iter_mut().for_each(PriorityList::shrink);
    }

    /// Returns the bytes of memory that the messages take.
    pub(super) fn memory(&self) -> usize {
        self.hot_bytes + self.lists.iter().map(PriorityList::memory).sum::<usize>() + self.due.len() * DELAY_BYTES
    }

    /// Returns the part of that memory which describes the messages on the disk, and the delayed ones.
    pub(super) fn index_memory(&self) -> usize {
        self.stored_entries() * size_of::<Entry<T>>() + self.due.len() * DELAY_BYTES
    }

    /// Returns true if the messages on the disk take very little of a `memory_limit` for their number.
    pub(super) fn is_compact(&self, memory_limit: usize) -> bool {
        let is_folded = self.len - self.hot > (self.stored_entries() + self.due.len()) * COMPACT_MESSAGES_MIN;
        is_folded && self.index_memory() <= memory_limit / COMPACT_MEMORY_PART
    }

    /// Returns the number of entries that folding has left. Newer ones are still to be folded.
    fn stored_entries(&self) -> usize {
        self.lists.iter().map(|list| list.folded).sum()
    }

    /// Returns the number of messages that may stay in so many bytes of memory.
    fn fitting(&self, bytes: usize) -> usize {
        let mean = self.hot_bytes / self.hot.max(1);
        bytes.checked_div(mean).unwrap_or(usize::MAX).clamp(1, READY_HOT_MAX)
    }
}

/// Folding: stored neighbours in a list become one entry, so that the memory of a queue does not grow with its backlog.
///
/// Invariant: a message that a group or the schedule refers to by its position has an entry of its own.
impl<T: Content> Messages<T> {
    /// Folds the lists whose stored entries have grown by a quarter of the list. Cheap enough for each turn.
    pub(super) fn fold(&mut self, groups: &Groups) {
        for at in 0..self.lists.len() {
            let list = &mut self.lists[at];
            let stored = list.entries.len() - list.hot - list.gaps;
            list.folded = list.folded.min(stored);
            if stored - list.folded <= list.entries.len() / 4 {
                continue;
            }
            self.fold_list(at, Tenants::Same, groups);
            if self.lists[at].folded > UNMIXED_ENTRIES_MAX {
                self.fold_list(at, Tenants::Mixed, groups);
            }
        }
    }

    fn fold_list(&mut self, at: usize, tenants: Tenants, groups: &Groups) {
        let priority = self.lists[at].priority;
        let mut entries = std::mem::take(&mut self.lists[at].entries);
        // Each entry goes from the front to the back, or into the entry that went before it.
        let mut open: Option<Entry<T>> = None;
        for _ in 0..entries.len() {
            let Some(entry) = entries.pop_front().filter(|entry| !entry.is_gone()) else { continue };
            if !open.as_mut().is_some_and(|open| self.join(priority, open, &entry, tenants, groups)) {
                entries.extend(open.replace(entry));
            }
        }
        entries.extend(open);
        let list = &mut self.lists[at];
        list.folded = entries.len() - list.hot;
        list.entries = entries;
        list.gaps = 0;
    }

    /// Adds the next entry to an entry. Returns false if the two have to stay apart.
    fn join(&mut self, priority: u8, entry: &mut Entry<T>, next: &Entry<T>, tenants: Tenants, groups: &Groups) -> bool {
        let (Some(mut span), Some(next_span)) = (entry.cold_span(), next.cold_span()) else { return false };
        let may_mix = |one: &Entry<T>| one.count < UNMIXED_RUN_MIN || one.tenant == TenantId::NOBODY;
        let is_one_tenant = entry.tenant == next.tenant;
        let are_alike = is_one_tenant || (tenants == Tenants::Mixed && may_mix(entry) && may_mix(next));
        let is_joined = are_alike
            && entry.wanted == next.wanted
            && span.join(&next_span, MergeKey::for_len(self.len))
            && !self.is_referred_to(priority, entry, groups)
            && !self.is_referred_to(priority, next, groups);
        if !is_joined {
            return false;
        }
        if !is_one_tenant {
            self.leave_share(entry);
            self.leave_share(next);
            entry.tenant = TenantId::NOBODY;
        }
        *entry = Entry::stored(span, entry.wanted, entry.tenant);
        true
    }

    fn is_referred_to(&self, priority: u8, entry: &Entry<T>, groups: &Groups) -> bool {
        let position = entry.position;
        entry.count == 1
            && (self.due.contains_key(&position) || groups.iter().any(|group| group.refers_to(priority, position)))
    }
}
