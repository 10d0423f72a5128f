//! Catch-up for a replica that may be missing messages: it queries all nodes, then fetches from one node at a time.

use std::collections::{BTreeMap, BTreeSet};

use primer_mesh::{
    id::NodeId,
    message_id::{MessageId, MessageIdSet},
};

use super::{
    ClusterView,
    report::{ReplicaReport, ReportPurpose},
};
use crate::limits::{ASK_TIMEOUT_MS, EMPTY_PAGES_MAX, FETCH_TIMEOUT_MS, GAP_GRACE_MS, GAP_TIMEOUT_MS};

/// The state of one catch-up.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// When to query all nodes next.
    ask_at_ms: Option<u64>,
    /// True if the next query is required even if there are no gaps.
    must_ask: bool,
    /// True while a large backlog is left where it is. New messages stay parked behind it.
    is_suspended: bool,
    /// True while the host has no space for another page, but will once its client has received the last one.
    pub(super) is_paused: bool,
    /// Number of the latest query.
    round: u64,
    /// Nodes that have not answered the latest query.
    asked: BTreeSet<NodeId>,
    /// Missing messages, grouped by the node that holds them.
    sources: BTreeMap<NodeId, MessageIdSet>,
    /// True if a node has reported its messages since [`take_newest_reported`](Self::take_newest_reported).
    has_new_reports: bool,
    /// The node that is sending messages, and how many were missing at the time of the request.
    fetching: Option<(NodeId, u64)>,
    /// Number of consecutive pages that brought no new messages.
    empty_pages: u32,
    /// When the wait for answers, or for the next requested message, began.
    waiting_since_ms: u64,
    /// Missing messages that are older than a held message.
    gaps: MessageIdSet,
    /// Gaps that were found too late to be searched for the full duration.
    late_gaps: MessageIdSet,
    /// When the search for the messages in `gaps` began.
    searching_since_ms: u64,
    /// True once a message for the client has had to wait. This stays set after the client disconnects, because a
    /// sensor may never stay connected for a whole search.
    pub(super) has_client_waited: bool,
    /// Nodes that are sent a receipt at the end.
    pub(super) offerers: BTreeSet<NodeId>,
}

/// The next action in a catch-up.
pub(super) enum CatchUpStep {
    Wait,
    Ask(ReportPurpose),
    Fetch(NodeId, MessageIdSet),
    /// No node has these messages. The catch-up continues with the rest.
    Skip(MessageIdSet),
    /// The catch-up has finished without finding these messages.
    End(MessageIdSet),
}

impl CatchUp {
    /// Schedules a query to all nodes for the next step.
    pub(super) const fn ask(&mut self) {
        self.ask_at_ms = Some(0);
        self.must_ask = true;
        self.is_suspended = false;
    }

    /// Stops fetching until the view changes or a client connects.
    pub(super) const fn suspend(&mut self) {
        self.is_suspended = true;
        self.fetching = None;
    }

    pub(super) const fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// Ensures that a node that has just returned is queried before the search ends.
    ///
    /// An outstanding query is repeated, because the node may have older messages than those the others are about to
    /// report.
    pub(super) fn handle_new_view(&mut self) {
        if self.is_suspended || self.has_pending_requests() {
            self.ask();
        }
        self.ask_at_ms = Some(0);
    }

    /// Records missing messages, which are usually still in flight.
    pub(super) fn add_gaps(&mut self, now_ms: u64, gaps: &MessageIdSet) {
        if self.gaps.is_empty() {
            self.restart_search(now_ms);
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

    /// Restarts the search timer.
    pub(super) fn restart_search(&mut self, now_ms: u64) {
        self.searching_since_ms = now_ms;
        self.late_gaps = MessageIdSet::default();
    }

    /// Records that a fetched message has arrived. On a slow link a page can take minutes, so the timeout applies to
    /// each message rather than to the whole page.
    pub(super) const fn handle_fetched(&mut self, now_ms: u64) {
        if self.fetching.is_some() {
            self.waiting_since_ms = now_ms;
        }
    }

    /// Records the messages that a node holds.
    pub(super) fn handle(&mut self, from: NodeId, report: &ReplicaReport, seen: &MessageIdSet) {
        let ReplicaReport { purpose, held, .. } = report;
        match *purpose {
            ReportPurpose::Answer(round) if round == self.round && self.asked.remove(&from) => {
                self.sources.insert(from, held.without(seen));
                self.has_new_reports = true;
            }
            ReportPurpose::Offer => {
                self.sources.insert(from, held.without(seen));
                self.offerers.insert(from);
                self.has_new_reports = true;
            }
            ReportPurpose::Fetched => {
                let Some((_, before)) = self.fetching.take_if(|(node, _)| *node == from) else { return };
                let rest = self.sources.remove(&from).unwrap_or_default().intersection(held).without(seen);
                let has_progress = rest.len() != before;
                self.empty_pages = if has_progress { 0 } else { self.empty_pages + 1 };
                // An empty page usually means that there is no space, and the source repeats its offer later. That is
                // not yet a reason to give up on ordering, because the source sends nothing while it cannot hear from
                // this node.
                if has_progress || self.has_client_waited && self.empty_pages <= EMPTY_PAGES_MAX {
                    self.sources.insert(from, rest);
                }
            }
            _ => {}
        }
    }

    /// Returns the next action. `round` must be a number that no earlier query used. If `is_patient` is set, answers
    /// get the same timeout as a requested message.
    pub(super) fn step(
        &mut self,
        now_ms: u64,
        view: &ClusterView,
        seen: &MessageIdSet,
        round: u64,
        is_patient: bool,
    ) -> CatchUpStep {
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
                return CatchUpStep::Ask(ReportPurpose::Ask(round));
            }
        }
        if !self.asked.is_empty() || self.fetching.is_some() {
            return CatchUpStep::Wait;
        }
        if let Some((node, missing)) = self.next_source(seen) {
            if let Some(step) = self.settle_unavailable(now_ms).or(self.is_paused.then_some(CatchUpStep::Wait)) {
                return step;
            }
            self.fetching = self.sources.get(&node).map(|held| (node, held.len()));
            self.waiting_since_ms = now_ms;
            return CatchUpStep::Fetch(node, missing);
        }
        if self.gaps.is_empty() || now_ms >= self.searching_since_ms + GAP_TIMEOUT_MS {
            return CatchUpStep::End(self.gaps.without(&self.late_gaps));
        }
        self.ask_at_ms.get_or_insert(now_ms + GAP_GRACE_MS);
        CatchUpStep::Wait
    }

    /// Returns true if the next step is a fetch that must wait for the client.
    pub(super) fn awaits_client(&self) -> bool {
        self.is_paused && !self.has_pending_requests() && self.fetching.is_none() && !self.sources.is_empty()
    }

    /// Returns true until all nodes have answered.
    pub(super) fn has_pending_requests(&self) -> bool {
        self.must_ask || !self.asked.is_empty()
    }

    /// Returns the missing messages that are being searched for.
    pub(super) const fn gaps(&self) -> &MessageIdSet {
        &self.gaps
    }

    /// Returns true if the message is being searched for and some node has it.
    pub(super) fn will_fetch(&self, message_id: MessageId) -> bool {
        self.gaps.contains(message_id) && self.sources.values().any(|held| held.contains(message_id))
    }

    /// Returns each writer's newest message as reported by other nodes. Empty if there are no new reports.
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

    /// Returns the step to take before the next fetch if the client is waiting for messages that no node has.
    ///
    /// Eviction and expiry leave such gaps. Otherwise, all later pages would pile up behind them until the catch-up
    /// ends.
    fn settle_unavailable(&mut self, now_ms: u64) -> Option<CatchUpStep> {
        let unavailable = self.unavailable(self.gaps.clone());
        if unavailable.is_empty() || !self.has_client_waited {
            return None;
        }
        if now_ms < self.searching_since_ms + GAP_TIMEOUT_MS {
            self.ask_at_ms.get_or_insert(now_ms + GAP_GRACE_MS);
            return Some(CatchUpStep::Wait);
        }
        let not_found = unavailable.without(&self.late_gaps);
        self.gaps.subtract(&not_found);
        self.restart_search(now_ms);
        Some(CatchUpStep::Skip(not_found))
    }

    fn give_up_on_absent(&mut self, now_ms: u64, view: &ClusterView, is_patient: bool) {
        let patience_ms = if is_patient || self.fetching.is_some() { FETCH_TIMEOUT_MS } else { ASK_TIMEOUT_MS };
        let is_late = now_ms >= self.waiting_since_ms + patience_ms;
        self.asked.retain(|node| !is_late && view.get(*node).is_some());
        self.sources.retain(|node, _| view.get(*node).is_some());
        if let Some((node, _)) = self.fetching.take_if(|(node, _)| is_late || view.get(*node).is_none()) {
            self.sources.remove(&node);
        }
    }

    /// Returns the node that has the most messages that are next in their writers' order, along with those messages.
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
