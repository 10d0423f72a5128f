//! Nodes that hold the messages of a queue (docs/design/replication.md#holders).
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

use std::{borrow::Cow, collections::BTreeSet};

use crate::{
    copies::placement::{Candidate, View},
    id::NodeId,
    session::MessageId,
};

/// Choice of one node.
#[derive(Debug, Default)]
pub(super) struct Placement {
    pub(super) own: NodeId,
    /// Nodes that should hold the queue, the best first.
    pub(super) chosen: Vec<NodeId>,
    /// See [`View::backlog_holders`].
    pub(super) backlog_holders: Vec<NodeId>,
    /// Other nodes of an earlier choice. They get new messages until the chosen nodes have caught up, because
    /// publishers would be short of copies meanwhile.
    pub(super) former: Vec<NodeId>,
    /// True if the local node keeps its copies although it is not chosen.
    pub(super) keeps_surplus: bool,
    pub(super) shedding: Option<Shedding>,
    pub(super) copies: usize,
    /// Nodes that have stepped back, as each has last told.
    stepped_back: BTreeSet<NodeId>,
}

/// Step on the way to dropping the surplus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shedding {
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
pub(super) fn choose(view: &View, name: &str, copies: usize) -> Vec<NodeId> {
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
