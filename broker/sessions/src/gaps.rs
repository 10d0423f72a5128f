//! Gaps in a writer's message numbers, and how long later messages wait for them.
//!
//! No message is sent past a gap until a search has given up on it. Most gaps that no node can fill are messages that
//! were never accepted, and a single search resolves them. A message that is known to exist is worth a longer wait: if
//! its publisher's node is silent, nothing new arrives from that node, so waiting delays nobody else.
//!
//! A message is *missing* if it is not in the replica's `seen` set, which callers pass in. Each missing message is in
//! one of three states:
//!
//! | State | Blocks later messages | Searched for | Ends when |
//! |---|---|---|---|
//! | open (the default) | yes | yes | a search fails to find it |
//! | cut off | yes | no | the view changes, or the host stops waiting |
//! | given up | no | no | another node is first reported to hold it |
//!
//! Whether the message is known to exist is tracked separately, and decides which state follows a failed search. For
//! example, suppose that a replica has seen messages 1, 2 and 5 from one writer, and a search finds neither 3 nor 4. If
//! no node ever reported them, both are given up and 5 is sent. If a node did report 4 and its publisher's node is
//! silent, 4 is cut off and 5 keeps waiting.

use std::collections::BTreeMap;

use primer_mesh::message_id::{MessageId, MessageIdSet};

use super::ClusterView;
use crate::limits::DONE_RUNS_MAX;

/// What is known about missing messages.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Gaps {
    /// Missing messages that another node is known to hold, in any state.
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
        // Move the shortcut back, or it would skip the gaps that were just reopened.
        for (first, _) in new.runs() {
            if let Some(clear) = self.clear_up_to.get_mut(&first.writer) {
                *clear = first.number.saturating_sub(1).min(*clear);
            }
        }
    }

    /// Returns the messages that are known to exist. This can include some that have arrived since the last
    /// [`prune`](Self::prune).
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
    pub(super) fn blocking(&mut self, message_id: MessageId, seen: &MessageIdSet) -> MessageIdSet {
        let mut earlier = MessageIdSet::default();
        let clear = self.cleared_number(message_id.writer);
        // In the usual case, the writer's latest run of seen messages extends back to the part that is already clear.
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

    /// Returns the oldest of the messages that [`blocking`](Self::blocking) would return, without visiting the others.
    pub(super) fn first_blocking(&self, message_id: MessageId, seen: &MessageIdSet) -> Option<MessageId> {
        let mut next = self.cleared_number(message_id.writer).checked_add(1)?;
        // Skip whole runs of seen or given-up messages, until a number is in neither set.
        while next < message_id.number {
            let candidate = message_id.with(next);
            let end_of_run = |set: &MessageIdSet| set.run_up_to(candidate).map(|(_, last)| last);
            // `run_up_to` also returns a run that ends before the candidate, which does not cover it.
            match end_of_run(seen).max(end_of_run(&self.given_up)).filter(|last| *last >= next) {
                Some(last) => next = last.checked_add(1)?,
                None => return Some(candidate),
            }
        }
        None
    }

    /// Returns the number up to which none of a writer's messages block later ones. Numbers start at 1.
    fn cleared_number(&self, writer: u64) -> u64 {
        self.clear_up_to.get(&writer).copied().unwrap_or(0)
    }

    /// Returns the messages among `missing` that a search could find right now, which excludes those that are cut off.
    pub(super) fn searchable(&self, missing: &MessageIdSet) -> MessageIdSet {
        missing.without(&self.cut_off)
    }

    /// Returns the messages among `missing` that are still open.
    pub(super) fn unsettled(&self, missing: &MessageIdSet) -> MessageIdSet {
        self.searchable(missing).without(&self.given_up)
    }

    /// Returns true if any of the messages is known to exist.
    pub(super) fn contains_known_message(&self, missing: &MessageIdSet) -> bool {
        !self.elsewhere.intersection(missing).is_empty()
    }

    /// Decides what to do about the messages that a search did not find.
    pub(super) fn handle_not_found(&mut self, not_found: &MessageIdSet, view: &ClusterView, has_client_waited: bool) {
        let existing = not_found.intersection(&self.elsewhere);
        // A message that no node has ever reported was most likely never accepted.
        self.given_up.add(&not_found.without(&existing));
        // As long as no client is waiting, a later search may still succeed.
        if !has_client_waited {
            return;
        }
        for (first, last) in existing.runs() {
            let is_silent = view.awaited.iter().any(|node| first.is_from_node(*node));
            // A writer ID contains only part of its node's ID, so it can match a reachable node as well. Waiting could
            // then hold up that node's new messages.
            let is_reachable = view.nodes.iter().any(|candidate| first.is_from_node(candidate.node));
            let set = if is_silent && !is_reachable { &mut self.cut_off } else { &mut self.given_up };
            set.insert_run(first, last);
        }
    }

    /// Removes messages that have arrived, and the oldest entries beyond a limit. `runs_to_fetch` is the number of runs
    /// that a catch-up has yet to fetch.
    pub(super) fn prune(&mut self, seen: &MessageIdSet, runs_to_fetch: usize) {
        let had_some = !self.elsewhere.is_empty();
        self.elsewhere = self.elsewhere.without(seen);
        self.elsewhere.keep_last(DONE_RUNS_MAX);
        // A stored set that is too large is harmless, because it is filtered by `seen` again after a restart. A set
        // that merely shrinks is therefore not rewritten.
        self.is_unstored |= had_some && self.elsewhere.is_empty();
        // Each gap that must remain given up is followed by a run of messages that have been seen or are about to be
        // fetched.
        let runs_max = DONE_RUNS_MAX + seen.run_count() + runs_to_fetch;
        // Pruning visits the whole set, so let it grow to twice the limit first.
        if self.given_up.run_count() > 2 * runs_max {
            self.given_up = self.given_up.without(seen);
            self.given_up.keep_last(runs_max);
        }
        // Writer IDs increase over time, so this drops the shortcuts for the oldest writers.
        while self.clear_up_to.len() > DONE_RUNS_MAX {
            self.clear_up_to.pop_first();
        }
    }

    /// Returns the messages that are known to exist, if there is a change that the host must persist.
    pub(super) fn take_unstored(&mut self) -> Option<&MessageIdSet> {
        std::mem::take(&mut self.is_unstored).then_some(&self.elsewhere)
    }
}
