//! Roles of the local node for a queue: whether it dispatches, whom it asks, and whether it may stop.

use primer_core::queue::{Mode, Queue, Role};

use super::{Replicable, ReplicatedQueue};
use crate::{id::NodeId, limits::TOKEN_HOLDER_WARNING_MS, membership::Membership};

/// Result of an election.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Election {
    /// True if the local node has taken the queue over from another leader.
    pub is_adopted: bool,
    /// True if the token of the at-most-once groups has moved. No part may leave before the summary is durable.
    pub has_token_moved: bool,
    /// True while at-most-once groups wait for the token.
    pub awaits_token: bool,
    /// Silent node with the token, each time that the operator should be told about it.
    pub silent_token_holder: Option<NodeId>,
}

/// Node that carries out a browse, a purge or a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// The local node.
    Here,
    /// The leader.
    Leader {
        /// The leader.
        node: NodeId,
        /// True if the local node has all messages, and can step in if the leader is silent.
        has_all: bool,
    },
    /// None: all holders are silent.
    OutOfReach,
}

impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Moves leader and token. `is_removed` returns true for a node that has gone for good.
    pub fn elect(&mut self, now_ms: u64, queue: &Queue<C>, is_removed: impl Fn(NodeId) -> bool) -> Election {
        self.replica.elect(now_ms, &self.view, &self.name, self.has_leases(queue));
        let last_leader = std::mem::replace(&mut self.last_leader, self.replica.summary().leader.holder());
        let is_adopted = self.is_leader() && last_leader.is_some_and(|last| last != self.view.own);
        let has_token_moved = self.replica.pass_token(now_ms, &self.view, is_removed);
        let awaits_token = self.role(now_ms) == Role::Successor && has_at_most_once_group(queue);
        let token_holder =
            self.replica.summary().token_holder.holder().filter(|_| awaits_token && now_ms >= self.warn_at_ms);
        let silent_token_holder = token_holder.filter(|node| self.view.get(*node).is_none());
        if silent_token_holder.is_some() {
            self.warn_at_ms = now_ms + TOKEN_HOLDER_WARNING_MS;
        }
        Election { is_adopted, has_token_moved, awaits_token, silent_token_holder }
    }

    /// Returns true if a node that stays has the messages up to a position.
    ///
    /// A draining node also waits for the holder that replaces it, or the queue would be left with one copy less.
    pub fn check_copies(&self, position: u64) -> bool {
        let is_safe = self.view.nodes.iter().any(|one| !one.is_draining && self.replica.is_copied(one.node, position));
        let is_draining = self.view.get(self.view.own).is_some_and(|own| own.is_draining);
        let awaits_successor = is_draining && self.replica.is_filling_chosen(&self.view, position);
        is_safe && !awaits_successor
    }

    /// Returns the role in which the queue dispatches, if the view can be trusted.
    #[must_use]
    pub fn role(&self, now_ms: u64) -> Role {
        self.replica.role(now_ms, self.view.own)
    }

    /// Returns true if the local node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.replica.summary().leader.holder() == Some(self.view.own)
    }

    /// Returns true if the local node is the leader or has the token, and so has to hand the queue over before it
    /// stops.
    #[must_use]
    pub fn has_role(&self) -> bool {
        self.is_leader() || self.is_token_holder()
    }

    /// Returns the node that carries out an operation on all messages.
    #[must_use]
    pub fn route(&self, membership: &Membership) -> Route {
        // Other nodes may have taken the places of the holders, one after the other.
        if !self.reaches_holder(membership) && !self.replica.has_backlog_within_reach() {
            return Route::OutOfReach;
        }
        let has_all = self.is_holder() && self.replica.outline().is_none() && !self.replica.is_behind();
        let leader = self.replica.summary().leader.holder().filter(|leader| *leader != self.view.own);
        leader.map_or(Route::Here, |node| Route::Leader { node, has_all })
    }

    pub(super) fn reaches_leader(&self) -> bool {
        self.replica.summary().leader.holder().is_some_and(|leader| self.view.get(leader).is_some())
    }

    /// Returns false while all nodes are silent that should hold the queue. They may have messages that nobody here
    /// knows of.
    pub(super) fn reaches_holder(&self, membership: &Membership) -> bool {
        membership.reaches_holder(&self.name, self.holders)
    }

    /// Returns true while consumers hold messages that the local node has dispatched, or messages move to another
    /// queue.
    pub(super) fn has_leases(&self, queue: &Queue<C>) -> bool {
        !self.moving.is_empty() || queue.groups().any(|(group, ..)| queue.group_figures(group).leased > 0)
    }

    fn is_token_holder(&self) -> bool {
        self.replica.summary().token_holder.holder() == Some(self.view.own)
    }
}

pub(super) fn has_at_most_once_group<C: Replicable>(queue: &Queue<C>) -> bool {
    queue.groups().any(|(.., options)| options.mode == Mode::AtMostOnce)
}
