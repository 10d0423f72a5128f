//! Messages in a store: releasing their memory while no consumer is ready, loading them again, and restoring them
//! after a restart.

use std::ops::Range;

use super::{
    Content, Entry, Fate, Position, Queue, Stub,
    line::{Line, Slot},
};
use crate::{
    backlog::{Left, Span, Tolerance},
    limits::{LOAD_BYTES, LOAD_WINDOW, READY_HOT_BYTES, READY_HOT_MAX},
    message::hastened,
    shares::{PartyId, Shares},
};

impl<T: Content> Queue<T> {
    /// Returns the messages that have to be loaded before they can be dispatched, since the last call. The owner calls
    /// [`fill`](Self::fill) or [`lose`](Self::lose) for each of them, and then [`dispatch`](Self::dispatch).
    pub fn take_to_load(&mut self) -> Vec<Stub> {
        std::mem::take(&mut self.to_load)
    }

    /// Requests the content of a stored message and of the stored messages behind it.
    pub(super) fn ask_for(&mut self, line: usize, position: u64) {
        if !self.to_load.is_empty() {
            return; // one read at a time
        }
        let Some(line) = self.lines.get(line) else { return };
        let behind = (line.index(position)..).map_while(|index| line.at(index)).filter(|entry| !entry.is_gone());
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

    /// Adds the loaded content of a stored message. Call [`dispatch`](Self::dispatch) before the next
    /// [`chill`](Self::chill), which can release the content again.
    pub fn fill(&mut self, position: Position, item: T) {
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
            self.lines[at.line].hot += 1;
        }
    }

    /// Removes a stored message that could not be read.
    pub fn lose(&mut self, position: Position) {
        self.lose_all(position.0..position.0 + 1);
    }

    /// Removes the messages `within` a range that are only in the store, because the store has lost them.
    pub fn lose_all(&mut self, mut within: Range<u64>) {
        while let Some((positions, entry)) = self.first_within(&within) {
            within.start = positions.end;
            if entry.cold_span().is_some() {
                self.end_all(positions, Fate::Lost);
            }
        }
    }

    /// Counts messages that a start has not found.
    pub const fn count_lost(&mut self, messages: u64) {
        self.counts.lost += messages;
    }

    /// Keeps the first [`READY_HOT_MAX`] messages in memory and releases the memory of the stored messages behind them.
    /// Leased messages are released as well, and loaded again if they are returned. Of large messages, about
    /// [`READY_HOT_BYTES`] stay.
    pub fn chill(&mut self) {
        self.chill_to(self.fitting(READY_HOT_BYTES));
    }

    /// Like [`chill`](Self::chill), once the messages in memory take more than `bytes_max`. At most half of that stays.
    /// Cheap enough for each turn.
    pub fn chill_above(&mut self, bytes_max: usize) {
        self.chilled_bytes = self.chilled_bytes.min(self.hot_bytes);
        // Messages that are not written yet stay in memory, and must not cause a walk in each turn.
        if self.hot_bytes > bytes_max.max(self.chilled_bytes + bytes_max / 4) {
            self.chill_to(self.fitting(READY_HOT_BYTES.min(bytes_max / 2)));
            self.chilled_bytes = self.hot_bytes;
        }
        self.fold();
    }

    /// Returns the number of messages that may stay in so many bytes of memory.
    fn fitting(&self, bytes: usize) -> usize {
        let mean = self.hot_bytes / self.hot.max(1);
        bytes.checked_div(mean).unwrap_or(usize::MAX).clamp(1, READY_HOT_MAX)
    }

    pub(super) fn chill_to(&mut self, hot_max: usize) {
        let mut surplus = self.hot.saturating_sub(hot_max);
        let mut hot = self.hot;
        let mut hot_bytes = self.hot_bytes;
        for line in self.lines.iter_mut().rev() {
            // The count ends the loop early in a long line with few messages in memory.
            let mut unseen = line.hot;
            let mut chilled = 0;
            for entry in line.entries.iter_mut().rev() {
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
            line.hot -= chilled;
            hot -= chilled;
        }
        self.hot = hot;
        self.hot_bytes = hot_bytes;
        self.fold();
    }

    /// Releases memory that an idle queue does not need.
    pub fn give_back_memory(&mut self) {
        self.lines.iter_mut().for_each(Line::give_back);
        self.groups.iter_mut().flatten().for_each(|group| group.give_back());
    }

    /// Removes the messages that the store has refused. Returns true if there were any.
    pub fn end_void(&mut self) -> bool {
        let void = self.positions(|entry| matches!(&entry.place, Slot::Hot(item) if item.is_void()));
        for positions in &void {
            self.end(positions.start, Fate::Void);
        }
        !void.is_empty()
    }

    /// Restores messages of a previous run, in any order. Returns false if one of their positions is taken. The
    /// groups for which `wants` returns true need the messages. If there are no groups, the messages wait for the first
    /// one. If there are groups and none needs the messages, they were finished before and are removed. `due_ms` is the
    /// same as in [`push`](Self::push). Groups have to be restored first. A message that is due later, or whose
    /// attempts were restored, has to come alone.
    pub fn restore(
        &mut self,
        priority: u8,
        due_ms: Option<u64>,
        span: Span,
        party: PartyId,
        wants: impl Fn(super::GroupId) -> bool,
    ) -> bool {
        let positions = span.positions();
        if positions.start < self.next && self.first_within(&positions).is_some() {
            return false;
        }
        self.next = self.next.max(positions.end);
        let mut entry = Entry::stored(span, 0, party);
        for (slot, group) in self.groups.iter_mut().enumerate() {
            if let Some(group) = group
                && wants(super::GroupId(slot as u8))
            {
                entry.wanted |= 1 << slot;
                group.pending += usize::from(span.count);
            }
        }
        if entry.wanted == 0 && self.all_groups() != 0 {
            for stub in span.stubs() {
                let position = stub.position;
                let left = Left::Stub(stub);
                self.events.push(super::Event::Gone { group: None, position, fate: Fate::Acked, attempts: 0, left });
            }
            return true;
        }
        self.soonest_expiry_ms = self.soonest_expiry_ms.min(span.all.expires_at_ms);
        if let Some(due_ms) = due_ms {
            self.due.insert(positions.start, due_ms);
        }
        self.add(priority, entry);
        self.fold();
        true
    }

    /// Brings the expiry of the messages below a position nearer.
    pub fn hasten_expiry(&mut self, by_ms: i64, below: Position) {
        self.each_entry(|entry| {
            if entry.position < below.0 {
                entry.expires_at_ms = hastened(entry.expires_at_ms, by_ms);
            }
        });
        self.soonest_expiry_ms = hastened(self.soonest_expiry_ms, by_ms.max(0));
    }

    /// Advances the position of the next message to `position`, or leaves it unchanged if already higher.
    pub fn skip_to(&mut self, position: Position) {
        self.next = self.next.max(position.0);
    }

    /// Empties a queue that is being deleted. Returns the messages that were in memory.
    pub fn drain(&mut self) -> Vec<T> {
        let entries = self.lines.drain(..).flat_map(|line| line.entries);
        let all =
            entries.filter_map(|entry| if let Slot::Hot(item) = entry.place { Some(item) } else { None }).collect();
        self.groups.clear();
        self.len = 0;
        self.bytes = 0;
        self.len_shares = Shares::new();
        self.byte_shares = Shares::new();
        self.hot = 0;
        self.hot_bytes = 0;
        self.due.clear();
        all
    }
}
