//! Catch-up of a replica that may lack messages: ask all nodes, then fetch from one node after another.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    dots::{Dot, DotSet},
    report::{Purpose, Report},
    view::View,
};
use crate::{
    id::NodeId,
    limits::{ASK_PATIENCE_MS, FETCH_PATIENCE_MS, GAP_GRACE_MS, GAP_PATIENCE_MS, PARKING_GAP_MAX},
};

/// State of one catch-up.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// Time of the next question to all nodes.
    ask_at_ms: Option<u64>,
    /// True if the next question is necessary even without gaps.
    must_ask: bool,
    /// Number of the last question.
    round: u64,
    /// Nodes that have not answered the last question.
    asked: BTreeSet<NodeId>,
    /// Messages that each answering node holds without a gap before. Such a node never gives up the messages.
    whole: Vec<(NodeId, DotSet)>,
    /// Missing messages by the node that holds them.
    sources: BTreeMap<NodeId, DotSet>,
    /// Node that is sending messages, and the number of missing messages at the request.
    fetching: Option<(NodeId, u64)>,
    /// End of the wait for answers or messages.
    patience_ms: u64,
    /// Missing messages that are older than a parked message.
    gaps: DotSet,
    /// End of the search for the messages in `gaps`.
    gaps_until_ms: u64,
    /// Messages that wait for the end of the catch-up.
    parked: DotSet,
    /// Number of places that parked messages have taken or kept free.
    places: u64,
    /// Free places for the missing messages before a parked message: last number and first place, by first dot.
    free: BTreeMap<Dot, (u64, u64)>,
    /// Nodes that get a receipt at the end.
    pub(super) offerers: BTreeSet<NodeId>,
}

/// Next action of a catch-up.
pub(super) enum Step {
    Wait,
    Ask(Purpose),
    Fetch(NodeId, DotSet),
    End,
}

impl CatchUp {
    /// Schedules a question to all nodes for the next step.
    pub(super) fn ask(&mut self) {
        self.ask_at_ms = Some(0);
        self.must_ask = true;
    }

    /// Records missing messages, which are usually on their way.
    pub(super) fn add_gap(&mut self, now_ms: u64, first: Dot, last: u64) {
        if self.gaps.is_empty() {
            self.gaps_until_ms = now_ms + GAP_PATIENCE_MS;
        }
        self.gaps.insert_run(first, last);
        self.ask_at_ms.get_or_insert(now_ms + GAP_GRACE_MS);
    }

    /// Returns the place of a message among the parked messages; `None` for a message that goes before all of them.
    /// `before` is the highest lower number of the actor that the replica has seen.
    pub(super) fn park(&mut self, now_ms: u64, dot: Dot, before: u64, is_new: bool) -> Option<u64> {
        let missing = (dot.number - before).saturating_sub(1);
        let is_behind = self.parked.run_up_to(dot).is_some();
        let free = self
            .free
            .range(dot.with(0)..=dot)
            .next_back()
            .filter(|(_, (last, _))| dot.number <= *last && !self.parked.contains(dot));
        let free = free.map(|(first, (_, place))| place + (dot.number - first.number));
        let fits = free.is_some() || self.parked.run_up_to(dot.with(u64::MAX)).is_none();
        if !(is_behind || fits && (is_new || missing > 0)) {
            return None;
        }
        if self.parked.is_empty() {
            // The search so far may have failed for lack of room, and has delayed no message.
            self.gaps_until_ms = now_ms + GAP_PATIENCE_MS;
        }
        self.parked.insert(dot);
        if free.is_some() {
            return free;
        }
        if (1..=PARKING_GAP_MAX).contains(&missing) {
            self.free.insert(dot.with(before + 1), (dot.number - 1, self.places));
            self.places += missing;
        }
        self.places += 1;
        Some(self.places - 1)
    }

    /// Records the messages that a node holds.
    pub(super) fn handle(&mut self, from: NodeId, report: &Report, seen: &DotSet) {
        let Report { purpose, done, held } = report;
        match *purpose {
            Purpose::Answer(round) if round == self.round && self.asked.remove(&from) => {
                let mut theirs = done.clone();
                let mut whole = held.clone();
                theirs.add(held);
                theirs
                    .runs()
                    .filter(|(first, _)| first.number > 1)
                    .for_each(|(first, last)| whole.remove_run(first, last));
                self.whole.push((from, whole));
                self.sources.insert(from, held.without(seen));
            }
            Purpose::Offer => {
                self.sources.insert(from, held.without(seen));
                self.offerers.insert(from);
            }
            Purpose::Fetched => {
                let Some((_, before)) = self.fetching.take_if(|(node, _)| *node == from) else { return };
                let rest = self.sources.remove(&from).unwrap_or_default().intersection(held).without(seen);
                // Without progress, there is no room. The source repeats its offer later.
                if rest.len() != before {
                    self.sources.insert(from, rest);
                }
            }
            _ => {}
        }
    }

    /// Returns held messages that are newer than a missing message, if `copies` other nodes hold both. Lists the
    /// messages as missing.
    ///
    /// Only messages that the other nodes hold without a gap before them count. Those nodes have no reason to give the
    /// messages up, so two nodes never drop their copies in reliance on each other.
    pub(super) fn misplaced(&mut self, held: &DotSet, seen: &DotSet, copies: usize) -> DotSet {
        let mut misplaced = DotSet::default();
        if self.is_asking() || self.whole.len() < copies {
            return misplaced;
        }
        let mut best = std::mem::take(&mut self.whole);
        best.sort_by_key(|(_, whole)| std::cmp::Reverse(whole.len()));
        best.truncate(copies);
        let safe = best.iter().map(|(_, whole)| whole.clone()).reduce(|a, b| a.intersection(&b)).unwrap_or_default();
        safe.without(seen).runs().for_each(|(first, _)| misplaced.insert_run(first, u64::MAX));
        misplaced = misplaced.intersection(&safe).intersection(held).without(&self.parked);
        best.into_iter().for_each(|(node, _)| self.sources.entry(node).or_default().add(&misplaced));
        misplaced
    }

    /// Returns the next action. `round` is a number that no earlier question had.
    pub(super) fn step(&mut self, now_ms: u64, view: &View, seen: &DotSet, round: u64) -> Step {
        self.give_up_on_absent(now_ms, view);
        self.gaps = self.gaps.without(seen);
        let is_due = !self.gaps.is_empty() && self.ask_at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        if self.must_ask || is_due && self.asked.is_empty() && self.fetching.is_none() {
            self.ask_at_ms = None;
            self.must_ask = false;
            self.round = round;
            self.asked = view.others().collect();
            self.patience_ms = now_ms + ASK_PATIENCE_MS;
            self.fetching = None;
            self.whole.clear();
            if !self.asked.is_empty() {
                return Step::Ask(Purpose::Ask(round));
            }
        }
        if !self.asked.is_empty() || self.fetching.is_some() {
            return Step::Wait;
        }
        self.whole.clear();
        if let Some((node, missing)) = self.next_source(seen) {
            self.fetching = self.sources.get(&node).map(|held| (node, held.len()));
            self.patience_ms = now_ms + FETCH_PATIENCE_MS;
            return Step::Fetch(node, missing);
        }
        if self.gaps.is_empty() || now_ms >= self.gaps_until_ms {
            return Step::End;
        }
        self.ask_at_ms.get_or_insert(now_ms + GAP_GRACE_MS);
        Step::Wait
    }

    /// Returns true until all nodes have answered.
    pub(super) fn is_asking(&self) -> bool {
        self.must_ask || !self.asked.is_empty()
    }

    fn give_up_on_absent(&mut self, now_ms: u64, view: &View) {
        let is_late = now_ms >= self.patience_ms;
        self.asked.retain(|node| !is_late && view.get(*node).is_some());
        self.sources.retain(|node, _| view.get(*node).is_some());
        if let Some((node, _)) = self.fetching.take_if(|(node, _)| is_late || view.get(*node).is_none()) {
            self.sources.remove(&node);
        }
    }

    /// Returns the node with the most messages that are next in the order of their actors, and the messages.
    fn next_source(&mut self, seen: &DotSet) -> Option<(NodeId, DotSet)> {
        let mut all = DotSet::default();
        self.sources.retain(|_, held| {
            *held = held.without(seen);
            all.add(held);
            !held.is_empty()
        });
        let in_order = |(node, held): (&NodeId, &DotSet)| {
            let mut next = held.clone();
            all.without(held).runs().for_each(|(first, _)| next.remove_run(first, u64::MAX));
            (*node, next)
        };
        self.sources.iter().map(in_order).max_by_key(|(_, next)| next.len())
    }
}
