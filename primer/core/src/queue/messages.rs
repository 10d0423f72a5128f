//! A queue's messages by priority and position, whether in memory or stored, and their totals. Nothing in this module
//! finishes a message for a group or emits an event.

use std::collections::BTreeMap;

use primer_sets::Bitmap;

use super::{
    Occupancy, Position, QueueItem, QueueTerms, Stub, WatermarkUsage,
    groups::GroupSlots,
    priority_list::{MessageSlot, PriorityEntry, PriorityList},
};
use crate::{
    limits::{DELAY_BYTES, EXPIRY_SEEN_PER_MS, LOAD_BYTES, LOAD_WINDOW, PRIORITY_MAX, READY_HOT_BYTES, READY_HOT_MAX},
    message::advanced_deadline,
    publishers::{Measure, PublisherIndex},
    shares::TenantId,
};

/// An entry's location, valid until another entry is added or removed.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntryLocation {
    pub(super) list: usize,
    pub(super) index: usize,
}

/// Store reads. Positions ascend within a read.
#[derive(Debug, Default)]
struct StoreReads {
    next: Vec<Stub>,
    /// Positions in the last read. They are split into their own entries all at once.
    last: Vec<u64>,
}

/// A queue's messages.
///
/// Invariants: positions ascend within a list; `len` and `bytes` cover exactly the live entries.
#[derive(Debug)]
pub(super) struct Messages<T> {
    /// Lists by priority, highest first.
    pub(super) lists: Vec<PriorityList<T>>,
    /// Position of the next message.
    pub(super) next: u64,
    pub(super) len: usize,
    /// Includes on-disk messages, so it can exceed the address space.
    pub(super) bytes: u64,
    pub(super) publishers: PublisherIndex,
    /// False if the publishers of new messages do not need to be recorded.
    pub(super) tracks_publishers: bool,
    /// Total size of the in-memory messages; `hot` is their count.
    pub(super) hot_bytes: usize,
    pub(super) hot: usize,
    /// Lowest value of `hot_bytes` since [`Self::page_out_above`] last released memory.
    hot_bytes_low: usize,
    /// No unleased message expires before this time.
    pub(super) soonest_expiry_ms: u64,
    /// Earliest time for the next expiry scan.
    expiry_rest_ms: u64,
    /// Due times of scheduled messages, by position.
    pub(super) due: BTreeMap<u64, u64>,
    /// Boxed because most queues never read from the store.
    reads: Option<Box<StoreReads>>,
}

impl<T: QueueItem> Messages<T> {
    pub(super) const fn new() -> Self {
        Self {
            lists: Vec::new(),
            next: 0,
            len: 0,
            bytes: 0,
            publishers: PublisherIndex::new(),
            tracks_publishers: true,
            hot_bytes: 0,
            hot: 0,
            hot_bytes_low: 0,
            soonest_expiry_ms: u64::MAX,
            expiry_rest_ms: 0,
            due: BTreeMap::new(),
            reads: None,
        }
    }

    /// Adds an entry to its priority's list. Returns the list's index if it was newly created.
    pub(super) fn add(&mut self, priority: u8, due_ms: Option<u64>, entry: PriorityEntry<T>) -> Option<usize> {
        self.next = self.next.max(entry.positions.end());
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(entry.expires_at_ms);
        if let Some(due_ms) = due_ms {
            self.due.insert(entry.position(), due_ms);
        }
        self.len += entry.count();
        self.bytes += u64::from(entry.cost);
        if let MessageSlot::Hot(_) = entry.place {
            self.hot += 1;
            self.hot_bytes += entry.cost as usize;
        }
        let priority = priority.min(PRIORITY_MAX);
        let found = self.lists.binary_search_by(|list| priority.cmp(&list.priority));
        let at = found.unwrap_or_else(|at| {
            self.lists.reserve_exact(1); // most queues have one priority
            self.lists.insert(at, PriorityList::new(priority));
            at
        });
        self.lists[at].insert(entry);
        found.err()
    }

    /// Removes an entry from its list and from all totals.
    pub(super) fn take(&mut self, at: EntryLocation) -> Option<PriorityEntry<T>> {
        let entry = self.lists.get_mut(at.list)?.take(at.index)?;
        self.discount(&entry);
        Some(entry)
    }

    /// Like [`take`](Self::take), but only for the entry's stored messages at `positions`.
    pub(super) fn take_part(&mut self, at: EntryLocation, positions: &Bitmap) -> Option<PriorityEntry<T>> {
        let list = self.lists.get_mut(at.list)?;
        let whole = list.at(at.index)?;
        let cost = self.publishers.cost_of(positions, &whole.positions, whole.cost);
        let entry = list.take_part(at.index, positions, cost)?;
        self.discount(&entry);
        Some(entry)
    }

    /// Changes which groups need the entry's stored messages at `positions`.
    pub(super) fn set_wanted(&mut self, at: EntryLocation, positions: &Bitmap, wanted: u64) {
        let list = &mut self.lists[at.list];
        let entry = &mut list.entries[at.index];
        let (Some(selected), Some(rest)) = entry.partition(positions) else { return entry.wanted = wanted };
        *entry = rest;
        list.insert_interleaved(PriorityEntry { wanted, ..selected });
    }

    fn discount(&mut self, entry: &PriorityEntry<T>) {
        assert!(self.len >= entry.count(), "queue message count underflow");
        self.len -= entry.count();
        self.bytes -= u64::from(entry.cost);
        self.publishers.remove(&entry.positions);
        if let MessageSlot::Hot(_) = entry.place {
            assert!(self.hot > 0, "in-memory message count underflow");
            self.hot -= 1;
            self.hot_bytes -= entry.cost as usize;
        }
    }

    /// Advances the next position to `position`, unless it is already higher.
    pub(super) fn skip_to(&mut self, position: Position) {
        self.next = self.next.max(position.0);
    }

    /// Removes all messages. Returns those that were in memory.
    pub(super) fn drain(&mut self) -> Vec<T> {
        let entries = self.lists.drain(..).flat_map(|list| list.entries);
        let all = entries
            .filter_map(|entry| if let MessageSlot::Hot(item) = entry.place { Some(item) } else { None })
            .collect();
        self.len = 0;
        self.bytes = 0;
        self.publishers = PublisherIndex::new();
        self.hot = 0;
        self.hot_bytes = 0;
        self.due.clear();
        all
    }

    /// Marks all messages as needed by a new group. Returns the number of messages.
    pub(super) fn mark_all_needed(&mut self, slot: usize) -> usize {
        self.each_entry(|entry| entry.wanted |= 1 << slot);
        self.len
    }

    /// Marks all messages as not needed by any group, after the last group is removed.
    pub(super) fn mark_none_needed(&mut self) {
        let mut soonest_ms = u64::MAX;
        self.each_entry(|entry| {
            entry.wanted = 0;
            soonest_ms = soonest_ms.min(entry.expires_at_ms);
        });
        self.soonest_expiry_ms = soonest_ms; // leased messages can expire now
    }

    /// Marks all messages as not needed by a group that was removed.
    pub(super) fn mark_all_unneeded(&mut self, slot: usize) {
        self.each_entry(|entry| entry.wanted &= !(1 << slot));
        self.soonest_expiry_ms = 0; // leased messages can expire now
    }

    /// Clears a message's due time.
    pub(super) fn unschedule(&mut self, position: u64) {
        if !self.due.is_empty() {
            self.due.remove(&position);
        }
    }

    fn each_entry(&mut self, mut change: impl FnMut(&mut PriorityEntry<T>)) {
        self.lists.iter_mut().flat_map(PriorityList::iter_mut).filter(|entry| !entry.is_gone()).for_each(&mut change);
    }
}

/// Lookup by position.
impl<T: QueueItem> Messages<T> {
    /// Returns a message's list index and entry.
    pub(super) fn find(&self, position: u64) -> Option<(usize, &PriorityEntry<T>)> {
        self.lists.iter().enumerate().find_map(|(list, entries)| {
            let entry = entries.get(position).filter(|entry| !entry.is_gone())?;
            Some((list, entry))
        })
    }

    /// Splits a message into its own entry and returns it. The following messages in the span are split off at the same
    /// time, since they are usually needed next.
    pub(super) fn find_mut(&mut self, position: u64) -> Option<(EntryLocation, &mut PriorityEntry<T>)> {
        self.isolate(position, position..=position + LOAD_WINDOW as u64)
    }

    /// Splits a message's entry at the positions in `at`, and returns the entry that now contains the message.
    pub(super) fn isolate(
        &mut self,
        position: u64,
        at: impl IntoIterator<Item = u64>,
    ) -> Option<(EntryLocation, &mut PriorityEntry<T>)> {
        let (list, mut index) = self.lists.iter().enumerate().find_map(|(list, entries)| {
            let index = entries.index(position);
            let contains = |entry: &&PriorityEntry<T>| entry.positions.contains(position) && !entry.is_gone();
            entries.at(index).filter(contains).map(|_| (list, index))
        })?;
        let entries = &mut self.lists[list];
        if !entries.entries[index].is_single() {
            entries.split(index, at);
            index = entries.index(position);
        }
        Some((EntryLocation { list, index }, &mut entries.entries[index]))
    }

    /// Finds the first entry in a list that contains any of `positions` at or after `from`. Returns its location and
    /// those positions.
    pub(super) fn next_among(&self, list: usize, positions: &Bitmap, from: u64) -> Option<(EntryLocation, Bitmap)> {
        let entries = self.lists.get(list)?;
        let first = entries.index(positions.first_from(from)?);
        let later = (first..).zip(entries.entries.range(first..));
        later.take_while(|(_, entry)| entry.position() < positions.end()).find_map(|(index, entry)| {
            let common = entry.positions.intersection(positions).slice(from..u64::MAX);
            (!common.is_empty() && !entry.is_gone()).then_some((EntryLocation { list, index }, common))
        })
    }

    /// Returns true if the queue has a message at any of the positions.
    pub(super) fn has_any(&self, positions: &Bitmap) -> bool {
        (0..self.lists.len()).any(|list| self.next_among(list, positions, 0).is_some())
    }

    /// Returns true if a message is only in the store.
    pub(super) fn is_cold(&self, position: u64) -> bool {
        self.find(position).is_some_and(|(_, entry)| matches!(entry.place, MessageSlot::Stored { .. }))
    }

    /// Returns true if a group has not finished a message.
    pub(super) fn wants(&self, slot: usize, position: u64) -> bool {
        self.find(position).is_some_and(|(_, entry)| entry.wanted & (1 << slot) != 0)
    }

    /// Returns the positions of each entry that matches the predicate `is`.
    pub(super) fn positions(&self, mut is: impl FnMut(&PriorityEntry<T>) -> bool) -> Vec<Bitmap> {
        let all = self.lists.iter().flat_map(PriorityList::iter);
        all.filter(|entry| !entry.is_gone() && is(entry)).map(|entry| entry.positions.clone()).collect()
    }

    /// Returns a lower bound on the positions of all current and future messages.
    pub(super) fn floor(&self) -> Position {
        Position(self.lists.iter().filter_map(PriorityList::first).min().unwrap_or(self.next))
    }

    /// Returns the oldest message, if it is in memory.
    pub(super) fn first_item(&self) -> Option<&T> {
        let heads = self.lists.iter().filter_map(|list| list.at(0));
        match &heads.min_by_key(|entry| entry.position())?.place {
            MessageSlot::Hot(item) => Some(item),
            _ => None,
        }
    }
}

/// Watermarks and per-user shares.
impl<T: QueueItem> Messages<T> {
    pub(super) fn has_capacity(&self, terms: &QueueTerms, cost: usize) -> bool {
        self.len < terms.messages_max && self.bytes + cost as u64 <= terms.bytes_max
    }

    /// Returns the usage that counts against the watermarks.
    pub(super) fn occupancy(&self, terms: &QueueTerms) -> Occupancy {
        Occupancy {
            messages: WatermarkUsage::of(
                self.len as u64,
                self.publishers.shares(Measure::Messages),
                terms.messages_max as u64,
            ),
            bytes: WatermarkUsage::of(self.bytes, self.publishers.shares(Measure::Bytes), terms.bytes_max),
        }
    }

    /// Returns true if another tenant holds more than four fifths of the messages or bytes.
    pub(super) fn is_filled_by_another(&self, tenant: TenantId) -> bool {
        let totals = [(Measure::Messages, self.len as u64), (Measure::Bytes, self.bytes)];
        let greedy = totals.map(|(measure, total)| self.publishers.shares(measure).greedy(total));
        greedy.iter().any(Option::is_some) && greedy.iter().flatten().all(|(greedy, _)| *greedy != tenant)
    }

    /// Records the publisher of the next message.
    #[inline]
    pub(super) fn record_publisher(&mut self, item: &T) {
        if let Some(user) = item.user().filter(|_| self.tracks_publishers) {
            self.publishers.add(
                TenantId::for_user(Some(user)),
                Some(user),
                &Bitmap::run(self.next, 1),
                item.cost() as u64,
            );
        }
    }
}

/// Expiry.
impl<T: QueueItem> Messages<T> {
    /// Returns the positions of expired messages and schedules the next scan.
    pub(super) fn scan_expired(&mut self, now_ms: u64) -> Vec<Bitmap> {
        let mut expired = Vec::new();
        let mut seen = 0;
        let mut soonest_ms = u64::MAX;
        for entry in self.lists.iter().flat_map(PriorityList::iter).filter(|entry| !entry.is_gone()) {
            seen += 1;
            if now_ms > entry.expires_at_ms {
                expired.push(entry.positions.clone());
            } else {
                soonest_ms = soonest_ms.min(entry.expires_at_ms);
            }
        }
        // Expired messages that are leased are either finished with the lease or checked again when they are returned.
        self.soonest_expiry_ms = soonest_ms;
        self.expiry_rest_ms = now_ms.saturating_add(seen / EXPIRY_SEEN_PER_MS);
        expired
    }

    /// Includes a message in the next expiry scan, now that its lease has ended.
    pub(super) fn recheck_expiry(&mut self, position: u64) {
        if let Some((_, entry)) = self.find(position) {
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(entry.expires_at_ms);
        }
    }

    /// Ensures that the next expiry scan runs no later than a message's deadline.
    pub(super) fn schedule_expiry_scan(&mut self, expires_at_ms: u64) {
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(expires_at_ms);
    }

    /// Moves the expiry time of all messages before position `below` earlier.
    pub(super) fn advance_expiry(&mut self, by_ms: i64, below: Position) {
        self.each_entry(|entry| {
            if entry.position() < below.0 {
                entry.expires_at_ms = advanced_deadline(entry.expires_at_ms, by_ms);
            }
        });
        self.soonest_expiry_ms = advanced_deadline(self.soonest_expiry_ms, by_ms.max(0));
    }

    /// Returns the time of the next expiry scan.
    pub(super) fn next_expiry_ms(&self) -> Option<u64> {
        let soonest_ms = self.soonest_expiry_ms.checked_add(1)?;
        Some(soonest_ms.max(self.expiry_rest_ms))
    }
}

/// Memory management: paging messages out while no consumer is ready, and loading them back.
impl<T: QueueItem> Messages<T> {
    /// Requests the content of a stored message and of the stored messages that follow it.
    pub(super) fn request_load_from(&mut self, list: usize, position: u64) {
        let Some(list) = self.lists.get(list).filter(|_| self.can_request_load(position)) else { return };
        let behind = list.entries.range(list.index(position)..).filter(|entry| !entry.is_gone());
        let stubs = behind.map_while(PriorityEntry::cold_span).flat_map(|span| span.stubs_from(position));
        add_to_load(&mut self.reads.get_or_insert_default().next, stubs, LOAD_WINDOW);
    }

    /// Requests the content of the paged-out messages at `positions`, until the next read has `len_max` messages.
    pub(super) fn ask_for(&mut self, positions: impl Iterator<Item = u64>, len_max: usize) {
        let mut reads = self.reads.take().unwrap_or_default();
        let stubs = positions.filter_map(|position| Some(self.find(position)?.1.cold_span()?.stub(position)));
        add_to_load(&mut reads.next, stubs, len_max);
        self.reads = Some(reads);
    }

    /// Returns true if a message is not yet part of the next read, and that read is below its size limit.
    pub(super) fn can_request_load(&self, position: u64) -> bool {
        let next = self.reads.as_ref().map_or(&[][..], |reads| &reads.next);
        next.len() < LOAD_WINDOW && next.binary_search_by_key(&position, |stub| stub.position.0).is_err()
    }

    /// Returns the messages that need to be loaded before they can be dispatched, and clears the list.
    pub(super) fn take_to_load(&mut self) -> Vec<Stub> {
        let Some(reads) = self.reads.as_mut().filter(|reads| !reads.next.is_empty()) else { return Vec::new() };
        reads.last = reads.next.iter().map(|stub| stub.position.0).collect();
        std::mem::take(&mut reads.next)
    }

    /// Supplies the loaded content of a stored message.
    pub(super) fn fill(&mut self, position: Position, item: T) {
        let mut reads = self.reads.take().unwrap_or_default();
        reads.next.clear(); // requested during the read, which has probably answered them
        let later = &reads.last[reads.last.partition_point(|other| *other <= position.0)..];
        let bounds = [position.0].into_iter().chain(later.iter().copied()).flat_map(|at| [at, at + 1]);
        if let Some((at, entry)) = self.isolate(position.0, bounds)
            && let MessageSlot::Stored { .. } = entry.place
        {
            entry.expires_at_ms = entry.expires_at_ms.min(item.expires_at_ms());
            entry.place = MessageSlot::Hot(item);
            let PriorityEntry { cost, expires_at_ms, .. } = *entry;
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(expires_at_ms);
            self.hot += 1;
            self.hot_bytes += cost as usize;
            self.lists[at.list].hot += 1;
        }
        self.reads = Some(reads);
    }

    /// Implements [`MemoryView::page_out`](super::MemoryView::page_out).
    pub(super) fn page_out(&mut self, groups: &GroupSlots) {
        self.page_out_to(self.fitting(READY_HOT_BYTES), groups);
        self.hot_bytes_low = 0; // lets the next turn apply a lower limit
    }

    /// Implements [`MemoryView::page_out_above`](super::MemoryView::page_out_above).
    pub(super) fn page_out_above(&mut self, bytes_max: usize, groups: &GroupSlots) {
        self.hot_bytes_low = self.hot_bytes_low.min(self.hot_bytes);
        // Unwritten messages stay in memory, and must not trigger a scan on every turn.
        if self.hot_bytes > bytes_max.max(self.hot_bytes_low + bytes_max / 4) {
            self.page_out_to(self.fitting(READY_HOT_BYTES.min(bytes_max / 2)), groups);
            self.hot_bytes_low = self.hot_bytes;
        }
        self.fold(groups);
    }

    pub(super) fn page_out_to(&mut self, hot_max: usize, groups: &GroupSlots) {
        let mut surplus = self.hot.saturating_sub(hot_max);
        let mut hot = self.hot;
        let mut hot_bytes = self.hot_bytes;
        for list in self.lists.iter_mut().rev() {
            // Counting lets the loop exit early in a long list with few in-memory messages.
            let mut unseen = list.hot;
            let mut paged_out = 0;
            for entry in list.entries.iter_mut().rev() {
                if surplus == 0 || unseen == 0 {
                    break;
                }
                let MessageSlot::Hot(item) = &entry.place else { continue };
                surplus -= 1;
                unseen -= 1;
                if let Some((reference, len)) = item.stub() {
                    entry.place = MessageSlot::Stored { reference, slack: 0 };
                    entry.len = len;
                    paged_out += 1;
                    hot_bytes -= entry.cost as usize;
                }
            }
            list.hot -= paged_out;
            hot -= paged_out;
        }
        self.hot = hot;
        self.hot_bytes = hot_bytes;
        self.fold(groups);
    }

    /// Releases memory that an idle queue does not need.
    pub(super) fn shrink(&mut self) {
        self.lists.iter_mut().for_each(PriorityList::shrink);
        self.reads.take_if(|reads| reads.next.is_empty());
        self.publishers.shrink();
    }

    /// Returns the memory used by the messages, in bytes.
    pub(super) fn memory(&self) -> usize {
        let list_bytes: usize = self.lists.iter().map(PriorityList::memory).sum();
        self.hot_bytes + list_bytes + self.publishers.memory() + self.due.len() * DELAY_BYTES
    }

    /// Returns the portion of that memory used to index on-disk and delayed messages.
    pub(super) fn index_memory(&self) -> usize {
        let bitmap_bytes: usize = self.lists.iter().map(PriorityList::bitmap_memory).sum();
        self.stored_entries() * size_of::<PriorityEntry<T>>() + bitmap_bytes + self.due.len() * DELAY_BYTES
    }

    /// Returns the number of stored entries left after folding, excluding newer ones that are not folded yet.
    fn stored_entries(&self) -> usize {
        self.lists.iter().map(|list| list.folded).sum()
    }

    /// Returns how many messages may be kept in `bytes` of memory.
    fn fitting(&self, bytes: usize) -> usize {
        let mean = self.hot_bytes / self.hot.max(1);
        bytes.checked_div(mean).unwrap_or(usize::MAX).clamp(1, READY_HOT_MAX)
    }
}

/// Folding merges adjacent stored messages in a list into one entry, so that a queue's memory use does not grow with
/// its backlog.
///
/// Invariant: a message that is leased, returned or scheduled, or that holds its key, has its own entry.
impl<T: QueueItem> Messages<T> {
    /// Folds each list whose stored entries have grown by a quarter of its length. Cheap enough to call on every turn.
    pub(super) fn fold(&mut self, groups: &GroupSlots) {
        for at in 0..self.lists.len() {
            let list = &mut self.lists[at];
            let stored = list.entries.len() - list.hot - list.gaps;
            list.folded = list.folded.min(stored);
            if stored - list.folded <= list.entries.len() / 4 {
                continue;
            }
            self.fold_list(at, groups);
        }
    }

    fn fold_list(&mut self, at: usize, groups: &GroupSlots) {
        let priority = self.lists[at].priority;
        let mut entries = std::mem::take(&mut self.lists[at].entries);
        // Each entry is either rotated from front to back or merged into the previous entry.
        let mut open: Option<PriorityEntry<T>> = None;
        for _ in 0..entries.len() {
            let Some(entry) = entries.pop_front().filter(|entry| !entry.is_gone()) else { continue };
            if !open.as_mut().is_some_and(|open| self.join(priority, open, &entry, groups)) {
                entries.extend(open.replace(entry));
            }
        }
        entries.extend(open);
        let list = &mut self.lists[at];
        list.folded = entries.len() - list.hot;
        list.heap_bytes = entries.iter().map(|entry| entry.positions.heap_bytes()).sum();
        list.entries = entries;
        list.gaps = 0;
    }

    /// Merges `next` into `entry`. Returns false if they must stay separate.
    fn join(&self, priority: u8, entry: &mut PriorityEntry<T>, next: &PriorityEntry<T>, groups: &GroupSlots) -> bool {
        if entry.wanted != next.wanted {
            return false;
        }
        let Some((next_span, mut span)) = next.cold_span().and_then(|next| Some((next, entry.cold_span()?))) else {
            return false;
        };
        let is_referred_to = |entry: &PriorityEntry<T>| self.is_referred_to(priority, entry, groups);
        if is_referred_to(entry) || is_referred_to(next) || !span.join(&next_span, self.len) {
            return false;
        }
        *entry = PriorityEntry::stored(span, entry.wanted);
        true
    }

    fn is_referred_to(&self, priority: u8, entry: &PriorityEntry<T>, groups: &GroupSlots) -> bool {
        let position = entry.position();
        entry.is_single()
            && (self.due.contains_key(&position) || groups.iter().any(|group| group.refers_to(priority, position)))
    }
}

/// Adds messages to a read, up to its size limit. Positions within a read are ascending and unique.
fn add_to_load(to_load: &mut Vec<Stub>, stubs: impl Iterator<Item = Stub>, len_max: usize) {
    let mut bytes: usize = to_load.iter().map(|stub| stub.cost as usize).sum();
    for stub in stubs {
        if to_load.len() >= len_max || bytes >= LOAD_BYTES {
            return;
        }
        if let Err(index) = to_load.binary_search_by_key(&stub.position, |known| known.position) {
            bytes += stub.cost as usize;
            to_load.insert(index, stub);
        }
    }
}

#[cfg(test)]
impl<T> Messages<T> {
    pub(super) fn has_requests(&self) -> bool {
        self.reads.as_ref().is_some_and(|reads| !reads.next.is_empty())
    }
}
