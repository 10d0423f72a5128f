//! Folding: stored neighbours in a line become one entry, so that the memory of a queue does not grow with its backlog.
//!
//! Invariant: a message that a group or the schedule refers to by its position has an entry of its own.

use super::{Content, Entry, Queue, group::rank};
use crate::{
    backlog::span::Likeness,
    limits::{UNMIXED_ENTRIES_MAX, UNMIXED_RUN_MIN},
    shares::PartyId,
};

/// Users whose messages may share an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Parties {
    Same,
    /// Any, unless one of them has a long run.
    Mixed,
}

impl<T: Content> Queue<T> {
    /// Folds the lines whose stored entries have grown by a quarter of the line. Cheap enough for each turn.
    pub(super) fn fold(&mut self) {
        for at in 0..self.lines.len() {
            let line = &mut self.lines[at];
            let stored = line.entries.len() - line.hot - line.gaps;
            line.folded = line.folded.min(stored);
            if stored - line.folded <= line.entries.len() / 4 {
                continue;
            }
            self.fold_line(at, Parties::Same);
            if self.lines[at].folded > UNMIXED_ENTRIES_MAX {
                self.fold_line(at, Parties::Mixed);
            }
        }
    }

    fn fold_line(&mut self, at: usize, parties: Parties) {
        let priority = self.lines[at].priority;
        let mut entries = std::mem::take(&mut self.lines[at].entries);
        // Each entry goes from the front to the back, or into the entry that went before it.
        let mut open: Option<Entry<T>> = None;
        for _ in 0..entries.len() {
            let Some(entry) = entries.pop_front().filter(|entry| !entry.is_gone()) else { continue };
            if !open.as_mut().is_some_and(|open| self.join(priority, open, &entry, parties)) {
                entries.extend(open.replace(entry));
            }
        }
        entries.extend(open);
        let line = &mut self.lines[at];
        line.folded = entries.len() - line.hot;
        line.entries = entries;
        line.gaps = 0;
    }

    /// Adds the next entry to an entry. Returns false if the two have to stay apart.
    fn join(&mut self, priority: u8, entry: &mut Entry<T>, next: &Entry<T>, parties: Parties) -> bool {
        let (Some(mut span), Some(next_span)) = (entry.cold_span(), next.cold_span()) else { return false };
        let may_mix = |one: &Entry<T>| one.count < UNMIXED_RUN_MIN || one.party == PartyId::NOBODY;
        let is_one_party = entry.party == next.party;
        let are_alike = is_one_party || (parties == Parties::Mixed && may_mix(entry) && may_mix(next));
        let is_joined = are_alike
            && entry.wanted == next.wanted
            && span.join(&next_span, Likeness::for_len(self.len))
            && !self.is_referred_to(priority, entry)
            && !self.is_referred_to(priority, next);
        if !is_joined {
            return false;
        }
        if !is_one_party {
            self.leave_share(entry);
            self.leave_share(next);
            entry.party = PartyId::NOBODY;
        }
        *entry = Entry::stored(span, entry.wanted, entry.party);
        true
    }

    fn is_referred_to(&self, priority: u8, entry: &Entry<T>) -> bool {
        let position = entry.position;
        let mut groups = self.groups.iter().flatten();
        entry.count == 1
            && (self.due.contains_key(&position)
                || groups.any(|group| {
                    group.leases.contains_key(&position)
                        || group.returned.contains_key(&rank(priority, position))
                        || group.waits.contains(position)
                        || group.attempts_before.contains_key(&position)
                }))
    }

    /// Takes the messages of an entry out of the share of their user.
    pub(super) fn leave_share(&mut self, entry: &Entry<T>) {
        self.len_shares.remove(entry.party, entry.count.into());
        self.byte_shares.remove(entry.party, entry.cost as usize);
    }
}
