//! Gaps in a writer's message numbers, and how long later messages wait for them.
//!
//! No message is sent past a gap until a search has given up on it. Most gaps that no node can fill are messages that
//! were never accepted, and a single search resolves them. A message that is known to exist is worth a longer wait: if
//! its publisher's node is silent, nothing new arrives from that node, so waiting delays nobody else.

use std::collections::BTreeMap;

use primer_mesh::message_id::{MessageId, MessageIdSet};

use super::View;
use crate::limits::DONE_RUNS_MAX;

/// What is known about missing messages.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Gaps {
    /// Missing messages that another node is known to hold.
    elsewhere: MessageIdSet,
    /// True if `elsewhere` has grown or become empty since the host last persisted it.
    is_unstored: bool,
    /// Missing messages that are waiting for their publisher's node to return.
    cut_off: MessageIdSet,
    /// Missing messages that later ones may overtake.
    given_up: MessageIdSet,
    /// For each writer, the number up to which all gaps have been given up, so that they are not rechecked for every
    /// message.
    clear_up_to: BTreeMap<u64, u64>,
}

impl Gaps {
    /// Records that another node holds missing messages. Any that were previously unknown are waited for again.
    pub(super) fn add_elsewhere(&mut self, missing: &MessageIdSet) {
        let new = missing.without(&self.elsewhere);
        self.elsewhere.add(&new);
        self.elsewhere.keep_last(DONE_RUNS_MAX);
        // Messages beyond the bound look new in every report. Waiting for them again would stall the session forever.
        let new = new.intersection(&self.elsewhere);
        self.is_unstored |= !new.is_empty();
        self.given_up.subtract(&new);
        for (first, _) in new.runs() {
            if let Some(clear) = self.clear_up_to.get_mut(&first.writer) {
                *clear = first.number.saturating_sub(1).min(*clear);
            }
        }
    }

    pub(super) const fn elsewhere(&self) -> &MessageIdSet {
        &self.elsewhere
    }

    /// Restores the messages that an earlier process [persisted](Self::take_unstored).
    pub(super) fn restore(&mut self, elsewhere: MessageIdSet) {
        self.elsewhere = elsewhere;
    }

    /// Lets later messages overtake those from `first` through number `last`.
    pub(super) fn give_up(&mut self, first: MessageId, last: u64) {
        self.given_up.insert_run(first, last);
    }

    /// Gives up on these messages, and on all that are waiting for a silent node.
    pub(super) fn give_up_all(&mut self, searched: &MessageIdSet) {
        self.given_up.add(searched);
        self.given_up.add(&std::mem::take(&mut self.cut_off));
    }

    /// Stops waiting for silent nodes, so that a search in the new view decides again.
    pub(super) fn handle_new_view(&mut self) {
        self.cut_off = MessageIdSet::default();
    }

    /// Returns the missing messages that `message_id` must wait for.
    pub(super) fn before(&mut self, message_id: MessageId, seen: &MessageIdSet) -> MessageIdSet {
        let mut earlier = MessageIdSet::default();
        let clear = self.clear_up_to.get(&message_id.writer).copied().unwrap_or(0);
        let has_no_gap = seen.run_up_to(message_id).is_some_and(|(first, _)| first.number.saturating_sub(1) <= clear);
        if has_no_gap {
            return earlier;
        }
        earlier.insert_run(message_id.with(clear.saturating_add(1)), message_id.number.saturating_sub(1));
        let missing = earlier.without(seen).without(&self.given_up);
        if missing.is_empty() {
            self.clear_up_to.insert(message_id.writer, message_id.number);
        }
        missing
    }

    /// Returns the oldest of the messages that [`before`](Self::before) would return, without visiting the others.
    pub(super) fn first_before(&self, message_id: MessageId, seen: &MessageIdSet) -> Option<MessageId> {
        let mut next = self.clear_up_to.get(&message_id.writer).copied().unwrap_or(0).checked_add(1)?;
        while next < message_id.number {
            let candidate = message_id.with(next);
            let end_of_run = |set: &MessageIdSet| set.run_up_to(candidate).map(|(_, last)| last);
            match end_of_run(seen).max(end_of_run(&self.given_up)).filter(|last| *last >= next) {
                Some(last) => next = last.checked_add(1)?,
                None => return Some(candidate),
            }
        }
        None
    }

    /// Returns the messages that a search could find right now.
    pub(super) fn searchable(&self, missing: &MessageIdSet) -> MessageIdSet {
        missing.without(&self.cut_off)
    }

    /// Returns the messages that no search has resolved yet.
    pub(super) fn unsettled(&self, missing: &MessageIdSet) -> MessageIdSet {
        self.searchable(missing).without(&self.given_up)
    }

    /// Returns true if any of the messages is known to exist.
    pub(super) fn is_any_elsewhere(&self, missing: &MessageIdSet) -> bool {
        !self.elsewhere.intersection(missing).is_empty()
    }

    /// Decides what to do about the messages that a search did not find.
    pub(super) fn handle_not_found(&mut self, unfound: &MessageIdSet, view: &View, has_client_waited: bool) {
        let existing = unfound.intersection(&self.elsewhere);
        self.given_up.add(&unfound.without(&existing));
        // As long as no client is waiting, a later search may still succeed.
        if !has_client_waited {
            return;
        }
        for (first, last) in existing.runs() {
            let is_silent = view.awaited.iter().any(|node| first.is_from_node(*node));
            let answers = view.nodes.iter().any(|candidate| first.is_from_node(candidate.node));
            let set = if is_silent && !answers { &mut self.cut_off } else { &mut self.given_up };
            set.insert_run(first, last);
        }
    }

    /// Removes messages that have arrived, and the oldest entries beyond a limit. `runs_to_fetch` is the number of runs
    /// that a catch-up has yet to fetch.
    pub(super) fn tidy(&mut self, seen: &MessageIdSet, runs_to_fetch: usize) {
        let had_some = !self.elsewhere.is_empty();
        self.elsewhere = self.elsewhere.without(seen);
        self.elsewhere.keep_last(DONE_RUNS_MAX);
        self.is_unstored |= had_some && self.elsewhere.is_empty();
        // Each gap that must remain given up is followed by a run of messages that have been seen or are about to be
        // fetched.
        let runs_max = DONE_RUNS_MAX + seen.run_count() + runs_to_fetch;
        if self.given_up.run_count() > 2 * runs_max {
            self.given_up = self.given_up.without(seen);
            self.given_up.keep_last(runs_max);
        }
        while self.clear_up_to.len() > DONE_RUNS_MAX {
            self.clear_up_to.pop_first();
        }
    }

    /// Returns the messages that are known to exist, if there is a change that the host must persist.
    pub(super) fn take_unstored(&mut self) -> Option<&MessageIdSet> {
        std::mem::take(&mut self.is_unstored).then_some(&self.elsewhere)
    }
}
