//! Nodes that hold the messages of a queue (docs/decisions/0072).
//!
//! Each node chooses `copies` nodes from its own view. These and the leader are the *holders*, and get all messages.
//! Any other node keeps only what was published at it, until that is done. Its copies of other nodes' messages are
//! *surplus*, and go once the chosen nodes have stored them.
//!
//! A replica has either all older messages of an origin before a message, or no message of that origin. Any replica can
//! therefore dispatch, or fill another one, without breaking the order of a publisher.
//!
//! A full node keeps its place in the queues whose messages it has. Another node in its place would fetch these too,
//! and become full in turn. It *steps back* from a queue once it has refused a message, or if it holds none.

use std::{borrow::Cow, collections::BTreeSet, ops::Range};

use super::{QueueReplica, round::Round};
use crate::{
    id::NodeId,
    limits::{LARGE_BACKLOG_BYTES, SURPLUS_PATIENCE_MS},
    placement::{Candidate, View},
    replica::MessageId,
};

/// Choice of one node.
#[derive(Debug, Default)]
pub(super) struct Placement {
    pub(super) own: NodeId,
    /// Nodes that should hold the queue, the best first.
    chosen: Vec<NodeId>,
    /// See [`View::backlog_holders`].
    pub(super) backlog_holders: Vec<NodeId>,
    /// Other nodes of an earlier choice. They get new messages until the chosen nodes have caught up, because
    /// publishers would be short of copies meanwhile.
    former: Vec<NodeId>,
    /// True if the local node keeps its copies although it is not chosen.
    keeps_surplus: bool,
    shedding: Option<Shedding>,
    copies: usize,
    /// Nodes that have stepped back, as each has last told.
    stepped_back: BTreeSet<NodeId>,
}

/// Step on the way to dropping the surplus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shedding {
    /// The choice may change back until this time.
    WaitingUntil(u64),
    /// The chosen nodes are asked to store all messages of the local node.
    Asking,
}

impl Placement {
    /// Returns the choice that follows this one.
    pub(super) fn next(&self, view: &View, name: &str, copies: usize) -> Self {
        let view = &*self.view_for_queue(view);
        let chosen = choose(view, name, copies);
        let keeps_surplus = view.get(view.own).is_some_and(|own| own.is_draining)
            // A node that made room by dropping these copies would be chosen again, fill up again, and so on.
            || choose(&with_room(view), name, copies).contains(&view.own);
        let was_holder = |node: &NodeId| self.chosen.contains(node) || self.former.contains(node);
        let former = view.others().filter(|node| was_holder(node) && !chosen.contains(node)).collect();
        let stepped_back = self.stepped_back.iter().copied().filter(|node| view.get(*node).is_some()).collect();
        let backlog_holders = view.backlog_holders(name, None, copies);
        Self { own: view.own, chosen, backlog_holders, former, keeps_surplus, shedding: None, copies, stepped_back }
    }

    /// Returns the view in which the nodes that keep their places are not full.
    pub(super) fn view_for_queue<'v>(&self, view: &'v View) -> Cow<'v, View> {
        let keeps_place = |one: &Candidate| one.is_full && !one.is_unwritable && !self.has_stepped_back(one.node);
        let mut view = Cow::Borrowed(view);
        if view.nodes.iter().any(keeps_place) {
            for one in view.to_mut().nodes.iter_mut().filter(|one| keeps_place(one)) {
                one.is_full = false;
            }
        }
        view
    }

    pub(super) fn has_stepped_back(&self, node: NodeId) -> bool {
        self.stepped_back.contains(&node)
    }

    /// Returns true if that is news.
    pub(super) fn set_stepped_back(&mut self, node: NodeId, has_stepped_back: bool) -> bool {
        if has_stepped_back { self.stepped_back.insert(node) } else { self.stepped_back.remove(&node) }
    }

    pub(super) fn is_chosen(&self, node: NodeId) -> bool {
        self.chosen.contains(&node)
    }

    /// Records a new message. The chosen nodes may lack one of another origin, so the shedding begins anew.
    pub(super) fn handle_insert(&mut self, message_id: MessageId) {
        self.shedding.take_if(|_| !message_id.is_of(self.own));
    }

    pub(super) const fn is_shedding(&self) -> bool {
        self.shedding.is_some()
    }

    /// Returns true if a node has to store the messages before it confirms them.
    pub(super) fn asks_to_store(&self, node: NodeId) -> bool {
        self.shedding == Some(Shedding::Asking) && self.is_chosen(node)
    }
}

/// Returns the nodes for a queue. Draining nodes count while there are too few others.
fn choose(view: &View, name: &str, copies: usize) -> Vec<NodeId> {
    let chosen = view.choose(name, None, copies);
    if chosen.len() < copies { view.nodes.iter().map(|one| one.node).collect() } else { chosen }
}

/// Returns the view as it would be if the local node were not full.
fn with_room(view: &View) -> View {
    let mut view = view.clone();
    let own = view.own;
    view.nodes.iter_mut().filter(|one| one.node == own).for_each(|own| own.is_full = false);
    view
}

impl<W> QueueReplica<W> {
    /// Returns true if a node gets all messages of the queue.
    #[must_use]
    pub fn is_holder(&self, node: NodeId) -> bool {
        self.placement.is_chosen(node)
            || self.summary.leader.holder() == Some(node)
            || self.placement.former.contains(&node)
    }

    /// Lets large backlogs wait for a holder that is briefly away. `message_bytes` is the mean size of a message.
    ///
    /// A node takes messages only in their order, so new ones lack a copy meanwhile. If publishers need all copies, the
    /// host therefore passes `None`.
    pub const fn defer_backlogs(&mut self, message_bytes: Option<u64>) {
        self.message_bytes = message_bytes;
    }

    /// Returns true if a node gets no messages for now, because it lacks many and only stands in.
    pub(super) fn defers_backlog(&self, to: NodeId, round: &Round) -> bool {
        let is_needed = self.placement.backlog_holders.contains(&to) || self.summary.leader.holder() == Some(to);
        // Consumers may have worked the backlog off since the round began.
        let lacking = round.lacking.min(self.message_ids.len() as u64);
        let is_large = self.message_bytes.is_some_and(|bytes| lacking.saturating_mul(bytes) >= LARGE_BACKLOG_BYTES);
        is_large && !is_needed && !round.is_caught_up
    }

    /// Lets the local node step back, until it has room again. Returns true if that has changed.
    pub(super) fn update_own_place(&mut self, view: &View) -> bool {
        let is_full = view.get(view.own).is_some_and(|own| own.is_full);
        let is_of_no_use = self.refusal_ms.is_some() || self.messages().next().is_none();
        let steps_back = is_full && (is_of_no_use || self.placement.has_stepped_back(view.own));
        self.placement.set_stepped_back(view.own, steps_back)
    }

    /// Chooses the holders anew if a node has stepped back.
    pub(super) fn follow_full_nodes(&mut self, now_ms: u64, view: &View, name: &str) {
        if !view.nodes.iter().any(|one| one.is_full && !one.is_unwritable) {
            return;
        }
        let copies = self.placement.copies;
        let has_news = self.update_own_place(view);
        if has_news || choose(&self.placement.view_for_queue(view), name, copies) != self.placement.chosen {
            self.place(now_ms, view, name, copies);
        }
    }

    /// Returns true if a chosen node takes messages, and has yet to confirm those up to a position.
    pub(super) fn is_filling_chosen(&self, view: &View, position: u64) -> bool {
        let chosen = view.staying().filter(|one| !one.is_unwritable && self.placement.is_chosen(one.node));
        let mut rounds = chosen.filter_map(|one| self.rounds.get(&one.node));
        rounds.any(|round| !round.is_refused && !round.is_deferred && round.confirmed.position <= position)
    }

    /// Lets the holders of an earlier choice go, once the chosen nodes have all older messages.
    pub(super) fn release_former(&mut self) {
        let lags = |node: &NodeId| self.rounds.get(node).is_some_and(|round| !round.is_caught_up);
        if !self.placement.former.is_empty() && !self.placement.chosen.iter().any(lags) {
            self.placement.former.clear();
        }
    }

    /// Returns the positions of the surplus, ascending, once the host may drop it. The messages are not done, and other
    /// nodes can send them again. `has_leases` is true while consumers hold messages of this replica.
    ///
    /// Two nodes never drop a message on each other's word, whatever their views. A confirmation counts only from a
    /// node that has chosen itself, in a round that began after the local node last did. The confirming node therefore
    /// needs a later confirmation than its own before it can drop the message, and no such chain is a cycle.
    pub fn take_surplus(&mut self, now_ms: u64, has_leases: bool) -> Vec<Range<u64>> {
        let is_needed = self.is_holder(self.placement.own)
            || self.placement.keeps_surplus
            || has_leases
            // A node with another view would send the messages again.
            || self.rounds.values().any(|round| round.regards_as_holder);
        if is_needed || !self.has_surplus() {
            self.placement.shedding = None;
            return Vec::new();
        }
        match self.placement.shedding {
            None => self.placement.shedding = Some(Shedding::WaitingUntil(now_ms + SURPLUS_PATIENCE_MS)),
            Some(Shedding::WaitingUntil(at_ms)) if now_ms >= at_ms => {
                self.placement.shedding = Some(Shedding::Asking);
                self.placement.chosen.clone().into_iter().for_each(|node| self.begin_round(now_ms, node));
            }
            Some(Shedding::Asking) if self.is_stored_by_chosen() && self.is_agreed(now_ms) => {
                return self.drop_surplus(now_ms);
            }
            Some(_) => {}
        }
        Vec::new()
    }

    /// Returns the node to which a leader that is not chosen hands the queue over.
    ///
    /// The next leader would deliver leased messages again, so a leader waits for a moment without leases. A node that
    /// has become the leader while it was cut off does not wait, because it would fetch the whole backlog meanwhile.
    pub(super) fn chosen_leader<'v>(&self, view: &'v View, has_leases: bool) -> Option<&'v Candidate> {
        let lacks_backlog = self.rounds.values().any(|round| round.awaits_backlog);
        if self.placement.is_chosen(view.own) || has_leases && !lacks_backlog {
            return None;
        }
        let is_ready = |node: &&NodeId| self.rounds.get(node).is_some_and(Round::is_held_there);
        self.placement.chosen.iter().filter(is_ready).find_map(|node| view.get(*node))
    }

    fn is_stored_by_chosen(&self) -> bool {
        self.placement.chosen.iter().all(|node| self.rounds.get(node).is_some_and(Round::is_held_there))
    }

    fn has_surplus(&self) -> bool {
        let first_from =
            |writer| self.positions.iter_from(MessageId { writer, number: 0 }).next().map(|(message_id, _)| message_id);
        let first_after = |message_id: &MessageId| first_from(message_id.writer.checked_add(1)?);
        let mut one_of_each_writer = std::iter::successors(first_from(0), first_after);
        one_of_each_writer.any(|message_id| !message_id.is_of(self.placement.own))
    }

    fn drop_surplus(&mut self, now_ms: u64) -> Vec<Range<u64>> {
        let own = self.placement.own;
        let foreign = self.message_ids.runs(0..=u64::MAX).filter(|(_, run)| !run.first_value.is_of(own));
        let surplus: Vec<Range<u64>> = foreign.map(|(position, run)| position..position + run.len).collect();
        for positions in &surplus {
            let removed = self.remove_all(positions);
            self.unsee_all(&removed);
        }
        // The other nodes have to learn what is missing here, before they send any later message.
        self.unbroken.clear();
        self.begin_all_rounds(now_ms);
        self.placement.shedding = None;
        surplus
    }
}
