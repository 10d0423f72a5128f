//! Removal of messages without a consumer's verdict: expired, trimmed, evicted and purged messages.
//! Leased messages stay.

use std::ops::Range;

use super::{Content, Death, Entry, Event, Fate, Occupancy, Overflow, Position, Queue, Usage, line::Line};
use crate::{backlog::Left, limits::EXPIRY_SEEN_PER_MS, shares::PartyId};

impl Overflow {
    /// Returns the fate of the messages that make way; `None` if none do.
    const fn fate(self) -> Option<Fate> {
        match self {
            Self::Reject => None,
            Self::DropOldest => Some(Fate::Trimmed),
            Self::DeadLetter => Some(Fate::Dead(Death::Overflow)),
        }
    }
}

impl<T: Content> Queue<T> {
    pub(super) fn has_room(&self, cost: usize) -> bool {
        self.len < self.terms.messages_max && self.bytes + cost as u64 <= self.terms.bytes_max
    }

    /// Returns what counts against the watermarks.
    #[must_use]
    pub fn occupancy(&self) -> Occupancy {
        Occupancy {
            messages: Usage::of(self.len as u64, &self.len_shares, self.terms.messages_max as u64),
            bytes: Usage::of(self.bytes, &self.byte_shares, self.terms.bytes_max),
        }
    }

    /// Returns true if a party other than this one holds more than four fifths of the messages or of their bytes.
    #[must_use]
    pub fn is_filled_by_another(&self, party: PartyId) -> bool {
        let greedy = [self.len_shares.greedy(self.len as u64), self.byte_shares.greedy(self.bytes)];
        greedy.iter().any(Option::is_some) && greedy.iter().flatten().all(|(greedy, _)| *greedy != party)
    }

    /// Trims expired messages first, then, if the policy allows, the oldest ones of the lowest priority, down to the
    /// low watermark, which is nine tenths of the high one. A user with more than four fifths of the messages or bytes
    /// loses before all others. Returns true if a message of `cost` bytes may be added.
    ///
    /// Leased messages cannot be trimmed, and do not keep the new one out: a consumer that hangs would stop the
    /// publishers. The credit of the consumers bounds the excess.
    pub(super) fn make_room(&mut self, overflow: Overflow, now_ms: u64, cost: usize) -> bool {
        let Some(fate) = overflow.fate() else {
            self.expire(now_ms);
            return self.has_room(cost);
        };
        if now_ms > self.soonest_expiry_ms {
            self.expire_all(now_ms);
        }
        let never_fits = self.terms.messages_max == 0 || cost as u64 > self.terms.bytes_max;
        if self.has_room(cost) || never_fits {
            return self.has_room(cost);
        }
        if let Some(greedy) = self.greedy_party(cost) {
            self.trim(fate, Some(greedy), |queue, each| {
                // In small steps, because the party may lose its lead before the queue reaches the low watermark.
                let step = if queue.greedy_party(cost) == Some(greedy) { 1 + queue.len as u64 / 1_024 } else { 0 };
                queue.above_low_watermark(cost, each).min(step)
            });
        }
        self.trim(fate, None, |queue, each| queue.above_low_watermark(cost, each));
        true
    }

    /// Trims a tenth of the messages as at the high watermark, because the node is short of memory or disk.
    pub fn thin_out(&mut self) {
        let greedy = self.byte_shares.greedy(self.bytes).or_else(|| self.len_shares.greedy(self.len as u64));
        let len_wanted = self.len - self.len.div_ceil(10);
        self.trim(Fate::Trimmed, greedy.map(|(party, _)| party), |queue, _| {
            queue.len.saturating_sub(len_wanted) as u64
        });
    }

    /// Returns the number of messages that have to go until the rest is below their low watermark.
    const fn excess_messages(&self) -> usize {
        (self.len + 1).saturating_sub(self.terms.messages_max - self.terms.messages_max / 10)
    }

    /// Returns the bytes above their low watermark after a message of `cost` bytes.
    const fn excess_bytes(&self, cost: usize) -> u64 {
        (self.bytes + cost as u64).saturating_sub(self.terms.bytes_max - self.terms.bytes_max / 10)
    }

    /// Returns the number of messages of `each` bytes that have to go for a message of `cost` bytes.
    fn above_low_watermark(&self, cost: usize, each: u64) -> u64 {
        self.excess_bytes(cost).div_ceil(each).max(self.excess_messages() as u64)
    }

    /// Returns the user with more than four fifths of the messages or bytes, while these are above the low watermark.
    fn greedy_party(&self, cost: usize) -> Option<PartyId> {
        let by_len = self.len_shares.greedy(self.len as u64).filter(|_| self.excess_messages() > 0);
        let by_bytes = self.byte_shares.greedy(self.bytes).filter(|_| self.excess_bytes(cost) > 0);
        by_len.or(by_bytes).map(|(party, _)| party)
    }

    /// Ends the oldest messages of the lowest priority, of one party or of all. `excess` returns how many messages
    /// of a given cost still have to go.
    fn trim(&mut self, fate: Fate, party: Option<PartyId>, excess: impl Fn(&Self, u64) -> u64) {
        for line in (0..self.lines.len()).rev() {
            let mut after = 0;
            while let Some(entry) = self.next_trimmable(line, after, party) {
                let each = u64::from(entry.cost).div_ceil(entry.count.into()).max(1);
                let count = excess(self, each).min(entry.count.into());
                if count == 0 {
                    return;
                }
                after = entry.position + count;
                self.end_all(entry.position..after, fate);
            }
        }
    }

    /// Returns the first entry of a line, at or after a position, that is not leased, of one party or of any.
    fn next_trimmable(&self, line: usize, after: u64, party: Option<PartyId>) -> Option<&Entry<T>> {
        let line = self.lines.get(line)?;
        let mut behind = line.entries.range(line.index(after)..).filter(|entry| !entry.is_gone());
        behind.find(|entry| party.is_none_or(|party| entry.party == party) && !self.is_leased(entry.position))
    }

    /// Ends the messages of some entries, unless they are leased. A leased message has an entry of its own.
    fn end_unleased(&mut self, entries: Vec<Range<u64>>, fate: Fate) {
        for positions in entries {
            if !self.is_leased(positions.start) {
                self.end_all(positions, fate);
            }
        }
    }

    /// Drops expired unleased messages. Scans the queue only if a message may have expired, and scans a long queue so
    /// rarely that the scans take a small part of the time. Messages that expire between two scans are not delivered.
    pub fn expire(&mut self, now_ms: u64) {
        if self.next_expiry_ms().is_some_and(|at_ms| now_ms >= at_ms) {
            self.expire_all(now_ms);
        }
    }

    /// Returns the time of the next scan for expired messages.
    pub(super) fn next_expiry_ms(&self) -> Option<u64> {
        let soonest_ms = self.soonest_expiry_ms.checked_add(1)?;
        Some(soonest_ms.max(self.expiry_rest_ms))
    }

    fn expire_all(&mut self, now_ms: u64) {
        let mut expired = Vec::new();
        let mut seen = 0;
        let mut soonest_ms = u64::MAX;
        for entry in self.lines.iter().flat_map(Line::iter).filter(|entry| !entry.is_gone()) {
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
        self.end_unleased(expired, Fate::Expired);
    }

    /// Returns true if messages can be dropped to make room on the disk. A queue that rejects new messages keeps
    /// the accepted ones.
    #[must_use]
    pub fn may_evict(&self) -> bool {
        self.terms.overflow != Overflow::Reject
    }

    /// Calls `show` with the probable reference and the length of each stored message. `show` returns false if it
    /// needs no higher reference.
    pub fn each_stored(&self, mut show: impl FnMut(u64, u32) -> bool) {
        self.lines.iter().flat_map(Line::iter).filter_map(Entry::span).for_each(|span| span.show_each(&mut show));
    }

    /// Drops the messages that may be stored before `reference`, and are not leased.
    pub fn evict_below(&mut self, reference: u64) {
        if !self.may_evict() {
            return;
        }
        let spans = self.lines.iter().flat_map(Line::iter).filter_map(Entry::span);
        let old = spans.map(|span| span.stored_before(reference)).filter(|positions| !positions.is_empty());
        self.end_unleased(old.collect(), Fate::Evicted);
    }

    /// Removes all unleased messages. Returns the number of removed messages.
    pub fn purge(&mut self) -> usize {
        let before = self.len;
        self.end_unleased(self.positions(|_| true), Fate::Removed);
        before - self.len
    }

    /// Removes and returns a message, unless it is leased.
    pub fn remove_one(&mut self, position: Position) -> Option<Left<T>> {
        if self.is_leased(position.0) {
            return None;
        }
        let (_, entry) = self.find(position.0)?;
        let left = entry.left(position.0);
        self.end(position.0, Fate::Removed);
        left
    }

    /// Marks all messages as needed by a new group. Returns the number of messages.
    pub(super) fn want_all(&mut self, slot: usize) -> usize {
        self.each_entry(|entry| entry.wanted |= 1 << slot);
        self.len
    }

    /// Removes the messages that no group needs, after the first group has started with new messages only.
    pub(super) fn drop_unwanted(&mut self) {
        for positions in self.positions(|entry| entry.wanted == 0) {
            self.end_all(positions, Fate::Removed);
        }
    }

    pub(super) fn each_entry(&mut self, mut change: impl FnMut(&mut Entry<T>)) {
        self.lines.iter_mut().flat_map(Line::iter_mut).filter(|entry| !entry.is_gone()).for_each(&mut change);
    }

    /// Returns the positions of each entry for which `is` returns true.
    pub(super) fn positions(&self, mut is: impl FnMut(&Entry<T>) -> bool) -> Vec<Range<u64>> {
        let all = self.lines.iter().flat_map(Line::iter);
        all.filter(|entry| !entry.is_gone() && is(entry)).map(Entry::positions).collect()
    }

    /// Removes the events of acknowledgements, which are of no use to the owner of a queue in memory.
    pub fn drop_acked_events(&mut self) {
        self.events.retain(|event| {
            !matches!(event, Event::Gone { fate: Fate::Acked, .. } | Event::Done { fate: Fate::Acked, .. })
        });
    }
}
