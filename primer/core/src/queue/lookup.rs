//! Lookup of messages, and the end of a message for one group or for all.

use std::ops::Range;

use super::{Content, Entry, Event, Fate, GroupId, Position, Queue, line::Slot};
use crate::{backlog::Left, limits::LOAD_WINDOW};

/// Place of an entry, valid until another entry is added or removed.
#[derive(Debug, Clone, Copy)]
pub(super) struct At {
    pub(super) line: usize,
    pub(super) index: usize,
}

impl<T: Content> Queue<T> {
    /// Returns the line and the entry of a message.
    pub(super) fn find(&self, position: u64) -> Option<(usize, &Entry<T>)> {
        self.lines.iter().enumerate().find_map(|(line, entries)| {
            let entry = entries.get(position).filter(|entry| !entry.is_gone())?;
            Some((line, entry))
        })
    }

    /// Gives a message an entry of its own, and returns that. The next messages of a span get theirs at the same time,
    /// because they usually follow.
    pub(super) fn find_mut(&mut self, position: u64) -> Option<(At, &mut Entry<T>)> {
        self.isolate(position, position..=position + LOAD_WINDOW as u64)
    }

    /// Divides the entry of a message `at` some positions, and returns the entry that has the message then.
    fn isolate(&mut self, position: u64, at: impl IntoIterator<Item = u64>) -> Option<(At, &mut Entry<T>)> {
        let (line, mut index) = self.lines.iter().enumerate().find_map(|(line, entries)| {
            let index = entries.index(position);
            entries.at(index).filter(|entry| entry.position <= position && !entry.is_gone()).map(|_| (line, index))
        })?;
        let entries = &mut self.lines[line];
        if entries.entries[index].count > 1 {
            entries.split(index, at);
            index = entries.index(position);
        }
        Some((At { line, index }, &mut entries.entries[index]))
    }

    /// Returns the first messages `within` a range that share an entry, with that entry.
    pub(super) fn first_within(&self, within: &Range<u64>) -> Option<(Range<u64>, &Entry<T>)> {
        let firsts = self.lines.iter().filter_map(|line| line.first_from(within.start));
        let (first, entry) = firsts.min_by_key(|(first, _)| *first).filter(|(first, _)| *first < within.end)?;
        Some((first..entry.positions().end.min(within.end), entry))
    }

    /// Returns true if a group has not finished a message.
    pub(super) fn wants(&self, slot: usize, position: u64) -> bool {
        self.find(position).is_some_and(|(_, entry)| entry.wanted & (1 << slot) != 0)
    }

    /// Returns true if a consumer of any group has the message. A lease can outlast its group's need for the message:
    /// the consumer has answered an earlier delivery late. Such a lease does not count.
    pub(super) fn is_leased(&self, position: u64) -> bool {
        self.groups.iter().enumerate().any(|(slot, group)| {
            group.as_ref().is_some_and(|group| group.leases.contains_key(&position)) && self.wants(slot, position)
        })
    }

    /// Ends a message for one group. Removes the message once no group needs it.
    pub(super) fn finish(&mut self, slot: usize, position: u64, fate: Fate, attempts: u32) {
        let bit = 1_u64 << slot;
        let Some((at, entry)) = self.find_mut(position) else { return };
        if entry.wanted & bit == 0 {
            return;
        }
        entry.wanted &= !bit;
        let is_last = entry.wanted == 0;
        let expires_at_ms = entry.expires_at_ms;
        let left = match fate {
            Fate::Dead(_) if !is_last => entry.left(position),
            _ => None,
        };
        let key = self.let_go(slot, at.line, position);
        match fate {
            Fate::Dead(_) => self.counts.dead += 1,
            Fate::Acked => self.note_work(slot),
            _ => {}
        }
        let group = GroupId(slot as u8);
        if is_last {
            self.remove(at, position, Some(group), fate, attempts);
        } else {
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(expires_at_ms); // this may have been the only lease
            self.events.push(Event::Done { group, position: Position(position), fate, attempts, left });
        }
        if let Some(key) = key {
            self.free_key(slot, key);
        }
    }

    /// Ends a message for all groups and removes it.
    pub(super) fn end(&mut self, position: u64, fate: Fate) {
        let Some((at, entry)) = self.find_mut(position) else { return };
        let wanted = std::mem::take(&mut entry.wanted);
        for slot in (0..self.groups.len()).filter(|slot| wanted & (1 << slot) != 0) {
            let key = self.let_go(slot, at.line, position);
            self.note_ended(slot);
            if let Some(key) = key {
                self.free_key(slot, key);
                self.has_freed = true;
            }
        }
        if matches!(fate, Fate::Dead(_)) {
            self.counts.dead += 1;
        }
        self.remove(at, position, None, fate, 0);
    }

    /// Like [`finish`](Self::finish), for all messages `within` a range. Takes one step for each span.
    pub(super) fn finish_all(&mut self, slot: usize, mut within: Range<u64>, fate: Fate) {
        let bit = 1_u64 << slot;
        while let Some((positions, entry)) = self.first_within(&within) {
            within.start = positions.end;
            if entry.wanted & bit == 0 {
                continue;
            }
            if entry.count == 1 {
                self.finish(slot, positions.start, fate, 0);
                continue;
            }
            if fate == Fate::Acked {
                self.note_work(slot);
            }
            self.end_span(bit, positions, fate);
        }
    }

    /// Like [`end`](Self::end), for all messages `within` a range. Takes one step for each span, unless the messages
    /// move to the dead letters.
    pub(super) fn end_all(&mut self, mut within: Range<u64>, fate: Fate) {
        while let Some((positions, entry)) = self.first_within(&within) {
            if entry.count == 1 || matches!(fate, Fate::Dead(_)) {
                within.start = positions.start + 1;
                self.end(positions.start, fate);
            } else {
                within.start = positions.end;
                self.end_span(u64::MAX, positions, fate);
            }
        }
    }

    /// Ends messages of one span for the groups with these bits. Removes the messages once no group needs them.
    fn end_span(&mut self, groups: u64, positions: Range<u64>, fate: Fate) {
        let Some((at, entry)) = self.isolate(positions.start, [positions.start, positions.end]) else { return };
        let count = entry.count;
        let finishing = entry.wanted & groups;
        entry.wanted &= !groups;
        let is_gone = entry.wanted == 0;
        for slot in (0..self.groups.len()).filter(|slot| finishing & (1 << slot) != 0) {
            self.groups[slot].iter_mut().for_each(|group| group.pending -= usize::from(count));
            self.note_ended(slot);
            if !is_gone {
                self.events.push(Event::AllDone { group: GroupId(slot as u8), positions: positions.clone(), fate });
            }
        }
        if is_gone && self.take(at, fate).is_some() {
            self.events.push(Event::AllGone { positions, fate });
        }
    }

    /// Removes a message from the lists of a group. Returns the key held by the message during a retry delay.
    fn let_go(&mut self, slot: usize, line: usize, position: u64) -> Option<u64> {
        let priority = self.lines.get(line)?.priority;
        let group = self.groups.get_mut(slot)?.as_mut()?;
        group.pending -= 1;
        group.forget(priority, position)
    }

    /// Includes a message in the next scan for expired messages, because the lease has ended.
    pub(super) fn note_expiry(&mut self, position: u64) {
        if let Some((_, entry)) = self.find(position) {
            self.soonest_expiry_ms = self.soonest_expiry_ms.min(entry.expires_at_ms);
        }
    }

    fn remove(&mut self, at: At, position: u64, group: Option<GroupId>, fate: Fate, attempts: u32) {
        let Some(entry) = self.take(at, fate) else { return };
        let left = match (entry.cold_span(), entry.place) {
            (_, Slot::Hot(item)) => Left::Item(item),
            (Some(span), _) => Left::Stub(span.all),
            (None, _) => return,
        };
        if !self.due.is_empty() {
            self.due.remove(&position);
        }
        self.events.push(Event::Gone { group, position: Position(position), fate, attempts, left });
    }

    /// Removes an entry from its line and from all sums, and counts its messages.
    fn take(&mut self, at: At, fate: Fate) -> Option<Entry<T>> {
        let entry = self.lines.get_mut(at.line)?.take(at.index)?;
        assert!(self.len >= entry.count.into(), "the queue removes only messages that it counts");
        self.len -= usize::from(entry.count);
        self.bytes -= u64::from(entry.cost);
        self.leave_share(&entry);
        if let Slot::Hot(_) = entry.place {
            assert!(self.hot > 0, "the queue counts each message in memory");
            self.hot -= 1;
            self.hot_bytes -= entry.cost as usize;
        }
        self.count(fate, entry.count.into());
        Some(entry)
    }

    const fn count(&mut self, fate: Fate, messages: u64) {
        let counts = &mut self.counts;
        match fate {
            Fate::Acked => counts.acked += messages,
            Fate::Expired => counts.expired += messages,
            Fate::Trimmed => counts.trimmed += messages,
            Fate::Evicted => counts.evicted += messages,
            Fate::Removed => counts.removed += messages,
            Fate::Lost => counts.lost += messages,
            Fate::Void | Fate::Dead(_) => {}
        }
    }
}
