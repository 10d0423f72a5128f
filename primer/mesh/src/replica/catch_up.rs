//! Catch-up of a replica that may lack messages: ask all nodes, then fetch from one node after another.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{
    dots::{Dot, DotSet},
    parking::Parking,
    report::{Purpose, Report},
    view::View,
};
use crate::{
    id::NodeId,
    limits::{
        ASK_PATIENCE_MS, DEFERRAL_DISTANCE, DEFERRAL_MS, EMPTY_PAGES_MAX, FETCH_PATIENCE_MS, GAP_GRACE_MS,
        GAP_PATIENCE_MS,
    },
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
    parked: Parking,
    deferral: Option<Deferral>,
    /// See [`is_suspended`](Self::is_suspended).
    is_suspended: bool,
    /// Nodes that get a receipt at the end.
    pub(super) offerers: BTreeSet<NodeId>,
}

/// Next action of a catch-up.
pub(super) enum Step {
    Wait,
    Ask(Purpose),
    Fetch(NodeId, DotSet),
    /// The parked messages go on, and the queue may use these places.
    Release(Range<u64>),
    End,
}

/// Node that has sent a new message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sender {
    /// The node of the publisher.
    pub node: NodeId,
    /// True shortly after a start or a reunion, when a gap stands for a backlog that may not be offered yet.
    pub is_merging: bool,
}

/// Messages that wait for the backlog of their sender (see `parking`).
#[derive(Debug)]
struct Deferral {
    messages: Parking,
    /// Nodes whose new messages are deferred, also those of a later process.
    senders: BTreeSet<NodeId>,
    /// Gaps before the messages.
    backlog: DotSet,
    /// True while all senders are silent.
    is_cut_off: bool,
    /// Time at which the messages go on without the backlog; `None` while the fetch makes progress.
    until_ms: Option<u64>,
    /// Number of pages in a row that have brought nothing.
    empty_pages: u32,
}

impl Deferral {
    fn new() -> Self {
        let messages = Parking::at(DEFERRAL_DISTANCE);
        Self {
            messages,
            senders: BTreeSet::new(),
            backlog: DotSet::default(),
            is_cut_off: false,
            until_ms: None,
            empty_pages: 0,
        }
    }

    /// Records the end of a page, and returns true if the fetch goes on. An empty page is no reason yet to give up the
    /// order: the source sends nothing while it does not hear this node, and a repeated request gets the same page.
    const fn handle_page(&mut self, has_progress: bool) -> bool {
        if has_progress {
            self.until_ms = None;
            self.empty_pages = 0;
        } else {
            self.empty_pages += 1;
        }
        self.empty_pages <= EMPTY_PAGES_MAX
    }

    /// Returns true if the messages have to go on waiting, although no node that answers has their backlog.
    ///
    /// The area is released as a whole. While any sender answers it is not held, because this side of the cut goes on.
    fn must_wait(&mut self, now_ms: u64, seen: &DotSet) -> bool {
        self.is_cut_off
            && !self.backlog.without(seen).is_empty()
            && now_ms < *self.until_ms.get_or_insert(now_ms + DEFERRAL_MS)
    }
}

impl CatchUp {
    /// Schedules a question to all nodes for the next step.
    pub(super) fn ask(&mut self) {
        self.ask_at_ms = Some(0);
        self.must_ask = true;
        self.is_suspended = false;
    }

    /// Records missing messages, which are usually on their way.
    pub(super) fn add_gap(&mut self, now_ms: u64, first: Dot, last: u64) {
        if self.gaps.is_empty() {
            self.gaps_until_ms = now_ms + GAP_PATIENCE_MS;
        }
        self.is_suspended = false;
        self.gaps.insert_run(first, last);
        self.ask_at_ms.get_or_insert(now_ms + GAP_GRACE_MS);
    }

    /// Returns the place of a message that has to wait; `None` for a message that goes before all such messages.
    /// `before` is the highest lower number of the actor that the replica has seen. A fetched message has no `sender`.
    pub(super) fn park(&mut self, now_ms: u64, dot: Dot, before: u64, sender: Option<Sender>) -> Option<u64> {
        // On a thin link one page takes minutes. The wait is for the next message, and not for the page.
        if sender.is_none() && self.fetching.is_some() {
            self.patience_ms = now_ms + FETCH_PATIENCE_MS;
        }
        let is_first = self.parked.dots().is_empty() && self.deferral.is_none();
        let place = match self.defer(dot, before, sender) {
            None if !self.is_suspended => self.parked.park(dot, before, sender.is_some()),
            place => place,
        };
        if is_first && place.is_some() {
            // The search so far may have failed for lack of room, and has delayed no message.
            self.gaps_until_ms = now_ms + GAP_PATIENCE_MS;
        }
        place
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
                let has_progress = rest.len() != before;
                // Without progress, there is usually no room, and the source repeats its offer later.
                let goes_on = match &mut self.deferral {
                    Some(deferral) => deferral.handle_page(has_progress),
                    None => has_progress,
                };
                if goes_on {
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
        misplaced = misplaced.intersection(&safe).intersection(held).without(self.parked.dots());
        self.deferral.iter().for_each(|deferral| misplaced.subtract(deferral.messages.dots()));
        best.into_iter().for_each(|(node, _)| self.sources.entry(node).or_default().add(&misplaced));
        misplaced
    }

    /// Returns the next action. `round` is a number that no earlier question had.
    pub(super) fn step(&mut self, now_ms: u64, view: &View, seen: &DotSet, round: u64) -> Step {
        self.give_up_on_absent(now_ms, view);
        self.watch_senders(view, seen);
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
            self.is_suspended = false;
            self.fetching = self.sources.get(&node).map(|held| (node, held.len()));
            self.patience_ms = now_ms + FETCH_PATIENCE_MS;
            return Step::Fetch(node, missing);
        }
        if self.gaps.is_empty() || now_ms >= self.gaps_until_ms {
            return self.end_or_suspend(now_ms, seen);
        }
        self.ask_at_ms.get_or_insert(now_ms + GAP_GRACE_MS);
        Step::Wait
    }

    /// Returns true until all nodes have answered.
    pub(super) fn is_asking(&self) -> bool {
        self.must_ask || !self.asked.is_empty()
    }

    /// Returns true while only deferred messages wait, for a node that is silent.
    pub(super) const fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// Returns the last step, now that no node that answers has a missing message.
    fn end_or_suspend(&mut self, now_ms: u64, seen: &DotSet) -> Step {
        if !self.deferral.as_mut().is_some_and(|deferral| deferral.must_wait(now_ms, seen)) {
            return Step::End;
        }
        if std::mem::replace(&mut self.is_suspended, true) {
            return Step::Wait;
        }
        self.gaps = DotSet::default();
        self.parked.release().map_or(Step::End, Step::Release)
    }

    /// Returns the place of a message among the deferred ones, if it belongs there.
    fn defer(&mut self, dot: Dot, before: u64, sender: Option<Sender>) -> Option<u64> {
        let follows_backlog = |sender: &Sender| {
            let is_offered = || self.sources.values().any(|held| held.contains(dot.with(before + 1)));
            before + 1 < dot.number && (sender.is_merging || is_offered())
        };
        if let Some(sender) = sender.filter(follows_backlog) {
            let deferral = self.deferral.get_or_insert_with(Deferral::new);
            deferral.senders.insert(sender.node);
            deferral.backlog.insert_run(dot.with(before + 1), dot.number - 1);
        }
        let deferral = self.deferral.as_mut()?;
        let is_of_sender = sender.is_some_and(|sender| deferral.senders.contains(&sender.node));
        if !is_of_sender && deferral.messages.last_of(dot).is_none() {
            return None;
        }
        deferral.messages.park(dot, before, sender.is_some())
    }

    /// Notes whether the senders of deferred messages answer, and fetches their backlog when one returns.
    fn watch_senders(&mut self, view: &View, seen: &DotSet) {
        let Some(deferral) = &mut self.deferral else { return };
        let answering = deferral.senders.iter().copied().find(|node| view.get(*node).is_some());
        let was_cut_off = std::mem::replace(&mut deferral.is_cut_off, answering.is_none());
        if let Some(returned) = answering.filter(|_| was_cut_off) {
            // On a thin link, the node's offer and its answer can take longer than the wait for them.
            self.sources.entry(returned).or_default().add(&deferral.backlog.without(seen));
            self.ask();
        }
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
