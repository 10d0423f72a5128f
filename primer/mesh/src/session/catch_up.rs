//! Catch-up of a replica that may lack messages: ask all nodes, then fetch from one node after another.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    View,
    message_ids::{MessageId, MessageIdSet},
    report::{Purpose, Report},
};
use crate::{
    id::NodeId,
    limits::{ASK_TIMEOUT_MS, EMPTY_PAGES_MAX, FETCH_TIMEOUT_MS, GAP_GRACE_MS, GAP_TIMEOUT_MS},
};

/// State of one catch-up.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// Time of the next question to all nodes.
    ask_at_ms: Option<u64>,
    /// True if the next question is necessary even without gaps.
    must_ask: bool,
    /// True while a large backlog stays where it is. New messages stay parked behind its place.
    is_suspended: bool,
    /// True while the host has no space for another page, but will have once its client has received the last one.
    pub(super) is_paused: bool,
    /// Number of the last question.
    round: u64,
    /// Nodes that have not answered the last question.
    asked: BTreeSet<NodeId>,
    /// Missing messages by the node that holds them.
    sources: BTreeMap<NodeId, MessageIdSet>,
    /// True if a node has reported its messages since [`take_newest_reported`](Self::take_newest_reported).
    has_new_reports: bool,
    /// Node that is sending messages, and the number of missing messages at the request.
    fetching: Option<(NodeId, u64)>,
    /// Number of pages in a row that have brought nothing.
    empty_pages: u32,
    /// Beginning of the wait for answers, or for the next requested message.
    waiting_since_ms: u64,
    /// Missing messages that are older than a held message.
    gaps: MessageIdSet,
    /// Gaps that were found too late for the whole time of the search.
    late_gaps: MessageIdSet,
    /// Beginning of the search for the messages in `gaps`.
    searching_since_ms: u64,
    /// True once a message for the client has had to wait. That still counts when the client has gone,
    /// because a sensor may never stay for a whole search.
    pub(super) has_client_waited: bool,
    /// Nodes that get a receipt at the end.
    pub(super) offerers: BTreeSet<NodeId>,
}

/// Next action of a catch-up.
pub(super) enum Step {
    Wait,
    Ask(Purpose),
    Fetch(NodeId, MessageIdSet),
    /// No node has these messages. The catch-up continues with the others.
    Skip(MessageIdSet),
    /// The catch-up is over, and has searched for these messages in vain.
    End(MessageIdSet),
}

impl CatchUp {
    /// Schedules a question to all nodes for the next step.
    pub(super) const fn ask(&mut self) {
        self.ask_at_ms = Some(0);
        self.must_ask = true;
        self.is_suspended = false;
    }

    /// Fetches nothing until the view changes, or a client comes.
    pub(super) const fn suspend(&mut self) {
        self.is_suspended = true;
        self.fetching = None;
    }

    pub(super) const fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// Makes sure that a node that has just returned is asked before the search ends.
    ///
    /// An open question is repeated. The node may have older messages than those that the others are about to name.
    pub(super) fn handle_new_view(&mut self) {
        if self.is_suspended || self.is_asking() {
            self.ask();
        }
        self.ask_at_ms = Some(0);
    }

    /// Records missing messages, which are usually on their way.
    pub(super) fn add_gaps(&mut self, now_ms: u64, gaps: &MessageIdSet) {
        if self.gaps.is_empty() {
            self.search_anew(now_ms);
        }
        let new = gaps.without(&self.gaps);
        if new.is_empty() {
            return;
        }
        if now_ms > self.searching_since_ms + GAP_GRACE_MS {
            self.late_gaps.add(&new);
        }
        self.gaps.add(&new);
        self.ask_at_ms.get_or_insert(now_ms + GAP_GRACE_MS);
    }

    /// Gives the search its whole time again.
    pub(super) fn search_anew(&mut self, now_ms: u64) {
        self.searching_since_ms = now_ms;
        self.late_gaps = MessageIdSet::default();
    }

    /// Records that a fetched message has arrived. On a thin link one page takes minutes, so the wait is for the next
    /// message, and not for the page.
    pub(super) const fn handle_fetched(&mut self, now_ms: u64) {
        if self.fetching.is_some() {
            self.waiting_since_ms = now_ms;
        }
    }

    /// Records the messages that a node holds.
    pub(super) fn handle(&mut self, from: NodeId, report: &Report, seen: &MessageIdSet) {
        let Report { purpose, held, .. } = report;
        match *purpose {
            Purpose::Answer(round) if round == self.round && self.asked.remove(&from) => {
                self.sources.insert(from, held.without(seen));
                self.has_new_reports = true;
            }
            Purpose::Offer => {
                self.sources.insert(from, held.without(seen));
                self.offerers.insert(from);
                self.has_new_reports = true;
            }
            Purpose::Fetched => {
                let Some((_, before)) = self.fetching.take_if(|(node, _)| *node == from) else { return };
                let rest = self.sources.remove(&from).unwrap_or_default().intersection(held).without(seen);
                let has_progress = rest.len() != before;
                self.empty_pages = if has_progress { 0 } else { self.empty_pages + 1 };
                // An empty page usually means that there is no room, and the source repeats its offer later. It is no
                // reason yet to give up the order, because the source sends nothing while it does not hear this node.
                if has_progress || self.has_client_waited && self.empty_pages <= EMPTY_PAGES_MAX {
                    self.sources.insert(from, rest);
                }
            }
            _ => {}
        }
    }

    /// Returns the next action. `round` is a number that no earlier question had. `is_patient` gives the answers as
    /// much time as a requested message.
    pub(super) fn step(&mut self, now_ms: u64, view: &View, seen: &MessageIdSet, round: u64, is_patient: bool) -> Step {
        self.give_up_on_absent(now_ms, view, is_patient);
        self.gaps = self.gaps.without(seen);
        let is_due = !self.gaps.is_empty() && self.ask_at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        if self.must_ask || is_due && self.asked.is_empty() && self.fetching.is_none() {
            self.ask_at_ms = None;
            self.must_ask = false;
            self.round = round;
            self.asked = view.others().collect();
            self.waiting_since_ms = now_ms;
            self.fetching = None;
            if !self.asked.is_empty() {
                return Step::Ask(Purpose::Ask(round));
            }
        }
        if !self.asked.is_empty() || self.fetching.is_some() {
            return Step::Wait;
        }
        if let Some((node, missing)) = self.next_source(seen) {
            if let Some(step) = self.settle_unavailable(now_ms).or(self.is_paused.then_some(Step::Wait)) {
                return step;
            }
            self.fetching = self.sources.get(&node).map(|held| (node, held.len()));
            self.waiting_since_ms = now_ms;
            return Step::Fetch(node, missing);
        }
        if self.gaps.is_empty() || now_ms >= self.searching_since_ms + GAP_TIMEOUT_MS {
            return Step::End(self.gaps.without(&self.late_gaps));
        }
        self.ask_at_ms.get_or_insert(now_ms + GAP_GRACE_MS);
        Step::Wait
    }

    /// Returns true if the next step is a fetch that has to wait for the client.
    pub(super) fn awaits_client(&self) -> bool {
        self.is_paused && !self.is_asking() && self.fetching.is_none() && !self.sources.is_empty()
    }

    /// Returns true until all nodes have answered.
    pub(super) fn is_asking(&self) -> bool {
        self.must_ask || !self.asked.is_empty()
    }

    /// Returns the missing messages that are searched for.
    pub(super) const fn gaps(&self) -> &MessageIdSet {
        &self.gaps
    }

    /// Returns true if the message is searched for, and a node has it.
    pub(super) fn will_fetch(&self, message_id: MessageId) -> bool {
        self.gaps.contains(message_id) && self.sources.values().any(|held| held.contains(message_id))
    }

    /// Returns the newest message of each writer that other nodes have reported; none if there is no new report.
    pub(super) fn take_newest_reported(&mut self) -> Vec<MessageId> {
        if !std::mem::take(&mut self.has_new_reports) {
            return Vec::new();
        }
        let mut newest = BTreeMap::new();
        for (first, last) in self.sources.values().flat_map(MessageIdSet::runs) {
            let known = newest.entry(first.writer).or_insert(first);
            *known = first.with(last).max(*known);
        }
        newest.into_values().collect()
    }

    pub(super) fn runs_to_fetch(&self) -> usize {
        self.sources.values().map(MessageIdSet::run_count).sum()
    }

    /// Returns the messages among `missing` that no node has reported.
    pub(super) fn unavailable(&self, missing: MessageIdSet) -> MessageIdSet {
        self.sources.values().fold(missing, |missing, held| missing.without(held))
    }

    /// Returns the step that comes before the next fetch, if the client waits for messages that no node has.
    ///
    /// Eviction and expiry leave such gaps. All later pages would pile up behind them until the catch-up ends.
    fn settle_unavailable(&mut self, now_ms: u64) -> Option<Step> {
        let unavailable = self.unavailable(self.gaps.clone());
        if unavailable.is_empty() || !self.has_client_waited {
            return None;
        }
        if now_ms < self.searching_since_ms + GAP_TIMEOUT_MS {
            self.ask_at_ms.get_or_insert(now_ms + GAP_GRACE_MS);
            return Some(Step::Wait);
        }
        let unfound = unavailable.without(&self.late_gaps);
        self.gaps.subtract(&unfound);
        self.search_anew(now_ms);
        Some(Step::Skip(unfound))
    }

    fn give_up_on_absent(&mut self, now_ms: u64, view: &View, is_patient: bool) {
        let patience_ms = if is_patient || self.fetching.is_some() { FETCH_TIMEOUT_MS } else { ASK_TIMEOUT_MS };
        let is_late = now_ms >= self.waiting_since_ms + patience_ms;
        self.asked.retain(|node| !is_late && view.get(*node).is_some());
        self.sources.retain(|node, _| view.get(*node).is_some());
        if let Some((node, _)) = self.fetching.take_if(|(node, _)| is_late || view.get(*node).is_none()) {
            self.sources.remove(&node);
        }
    }

    /// Returns the node with the most messages that are next in the order of their writers, and the messages.
    fn next_source(&mut self, seen: &MessageIdSet) -> Option<(NodeId, MessageIdSet)> {
        let mut all = MessageIdSet::default();
        self.sources.retain(|_, held| {
            *held = held.without(seen);
            all.add(held);
            !held.is_empty()
        });
        let in_order = |(node, held): (&NodeId, &MessageIdSet)| {
            let mut next = held.clone();
            all.without(held).runs().for_each(|(first, _)| next.remove_run(first, u64::MAX));
            (*node, next)
        };
        self.sources.iter().map(in_order).max_by_key(|(_, next)| next.len())
    }
}
