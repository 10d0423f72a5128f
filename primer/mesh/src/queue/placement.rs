//! Chooses the nodes that hold a queue's messages (docs/design/replication.md#holders).
//!
//! Each node chooses `copies` nodes from its own view. These nodes and the leader are the *holders*, and receive all
//! messages. Any other node only keeps the messages published on it, until they are done. Its copies of other nodes'
//! messages are *surplus*, and are dropped once the chosen nodes have stored them.
//!
//! For each origin, a replica either has no messages at all or has every older message ahead of any given one. Any
//! replica can therefore dispatch, or fill another replica, without breaking a publisher's order.
//!
//! A full node keeps its place in the queues whose messages it holds, because a replacement would fetch those messages
//! and fill up too. It *steps back* from a queue once it has rejected a message, or if it holds none.

use std::{borrow::Cow, collections::BTreeSet};

use crate::{
    copies::placement::{Candidate, ClusterView},
    id::NodeId,
    message_id::MessageId,
};

/// One node's choice of holders.
#[derive(Debug, Default)]
pub(super) struct Placement {
    pub(super) own: NodeId,
    /// The nodes that should hold the queue, best first.
    pub(super) chosen: Vec<NodeId>,
    /// See [`ClusterView::backlog_holders`].
    pub(super) backlog_holders: Vec<NodeId>,
    /// Other nodes from an earlier choice. They keep receiving new messages until the chosen nodes have caught up,
    /// because publishers would otherwise be short of copies.
    pub(super) former: Vec<NodeId>,
    /// True if the local node keeps its copies even though it is not chosen.
    pub(super) keeps_surplus: bool,
    pub(super) shedding: Option<Shedding>,
    pub(super) copies: usize,
    /// Nodes that have stepped back, according to their latest reports.
    stepped_back: BTreeSet<NodeId>,
}

/// The current stage of dropping the surplus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shedding {
    /// Waiting until this time in case the choice changes back.
    WaitingUntil(u64),
    /// Asking the chosen nodes to store all of the local node's messages.
    Asking,
}

impl Placement {
    /// Computes the next placement from this one.
    pub(super) fn next(&self, view: &ClusterView, name: &str, copies: usize) -> Self {
        let view = &*self.view_for_queue(view);
        let chosen = choose(view, name, copies);
        let keeps_surplus = view.get(view.own).is_some_and(|own| own.is_draining)
            // A node that freed up space by dropping these copies would be chosen again, fill up again, and so on.
            || choose(&assuming_not_full(view), name, copies).contains(&view.own);
        let was_holder = |node: &NodeId| self.chosen.contains(node) || self.former.contains(node);
        let former = view.others().filter(|node| was_holder(node) && !chosen.contains(node)).collect();
        let stepped_back = self.stepped_back.iter().copied().filter(|node| view.get(*node).is_some()).collect();
        let backlog_holders = view.backlog_holders(name, None, copies);
        Self { own: view.own, chosen, backlog_holders, former, keeps_surplus, shedding: None, copies, stepped_back }
    }

    /// Returns a view in which nodes that keep their places are not marked as full.
    pub(super) fn view_for_queue<'v>(&self, view: &'v ClusterView) -> Cow<'v, ClusterView> {
        let keeps_place = |candidate: &Candidate| {
            candidate.is_full && !candidate.is_unwritable && !self.has_stepped_back(candidate.node)
        };
        let mut view = Cow::Borrowed(view);
        if view.nodes.iter().any(keeps_place) {
            for candidate in view.to_mut().nodes.iter_mut().filter(|candidate| keeps_place(candidate)) {
                candidate.is_full = false;
            }
        }
        view
    }

    pub(super) fn has_stepped_back(&self, node: NodeId) -> bool {
        self.stepped_back.contains(&node)
    }

    /// Returns true if the value changed.
    pub(super) fn set_stepped_back(&mut self, node: NodeId, has_stepped_back: bool) -> bool {
        if has_stepped_back { self.stepped_back.insert(node) } else { self.stepped_back.remove(&node) }
    }

    pub(super) fn is_chosen(&self, node: NodeId) -> bool {
        self.chosen.contains(&node)
    }

    /// Records a new message. The chosen nodes may be missing a message from another origin, so shedding starts over.
    pub(super) fn handle_insert(&mut self, message_id: MessageId) {
        self.shedding.take_if(|_| !message_id.is_from_node(self.own));
    }

    pub(super) const fn is_shedding(&self) -> bool {
        self.shedding.is_some()
    }

    /// Returns true if `node` must persist the messages before confirming them.
    pub(super) fn asks_to_store(&self, node: NodeId) -> bool {
        self.shedding == Some(Shedding::Asking) && self.is_chosen(node)
    }
}

/// Chooses the nodes for a queue. Draining nodes are included if there are too few others.
pub(super) fn choose(view: &ClusterView, name: &str, copies: usize) -> Vec<NodeId> {
    let chosen = view.choose(name, None, copies);
    if chosen.len() < copies { view.nodes.iter().map(|candidate| candidate.node).collect() } else { chosen }
}

/// Returns the view as it would be if the local node were not full.
fn assuming_not_full(view: &ClusterView) -> ClusterView {
    let mut view = view.clone();
    let own = view.own;
    view.nodes.iter_mut().filter(|candidate| candidate.node == own).for_each(|own| own.is_full = false);
    view
}
