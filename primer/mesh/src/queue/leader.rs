//! Choice of the node that dispatches. A leader stays until it is lost, drains, runs out of room, finds its own
//! messages out of order, or is not among the chosen holders.

use primer_core::queue::Role;

use super::{QueueReplica, summary::Leadership};
use crate::{
    id::NodeId,
    limits::{FULL_HAND_OVER_MS, HAND_OVER_MS, LOST_MS, QUIET_MS},
    placement::View,
};

impl<W> QueueReplica<W> {
    /// Takes the queue over or hands it over, as the view demands. `has_leases` is true while consumers hold messages.
    ///
    /// There is no quorum, so that each side of a partition gets a leader. Only the successor claims a vacant queue,
    /// and only when its view agrees on the old leader and term. Nodes with different views can still both claim. The
    /// higher `Leadership` wins when they meet, and `role` lets no node dispatch while a node in its view disagrees.
    /// Leaders that do not hear each other can deliver a message twice. At-least-once groups allow that, and
    /// at-most-once groups also need the token.
    pub fn elect(&mut self, now_ms: u64, view: &View, name: &str, has_leases: bool) {
        self.follow_full_nodes(now_ms, view, name);
        let view = &*self.placement.view_for_queue(view);
        // A node whose replica does not answer counts as absent. As the leader or the successor it would block the
        // queue.
        let is_stalled = |node| self.rounds.get(&node).is_some_and(|round| round.is_stalled(now_ms));
        let answering = view.nodes.iter().filter(|one| !is_stalled(one.node)).cloned();
        let view =
            if view.others().any(is_stalled) { &View { nodes: answering.collect(), ..view.clone() } } else { view };
        let leader = self.summary.leader;
        // A program may end at any moment, so brokers come first, as among the holders.
        let best = view.choose(name, None, 1).first().and_then(|node| view.get(*node));
        // A node that stands in would first have to fetch the backlog.
        let mut with_backlog = self.placement.backlog_holders.iter().filter_map(|node| view.get(*node));
        let successor = with_backlog.find(|one| !one.is_draining && !one.is_full && !one.is_program).or(best);
        let present = leader.holder().and_then(|node| view.get(node));
        let absent_ms = self.absent.filter(|(known, _)| *known == leader).map_or(now_ms, |(_, since_ms)| since_ms);
        self.absent = present.is_none().then_some((leader, absent_ms));
        let own = present.filter(|one| one.node == view.own);
        // A resigning leader stops dispatching at once, and gives its consumers time to answer: the next leader would
        // deliver their messages again. A full leader yields only to a node with room, or the queue would move back and
        // forth.
        let better = successor.filter(|next| own.is_some_and(|own| own.is_draining || own.is_full && !next.is_full));
        // Only the present leader hands over for a hole, so two damaged replicas do not pass the queue back and forth.
        let intact = self.intact_node.and_then(|node| view.get(node));
        let intact = intact.filter(|next| own.is_some() && !next.is_draining && !next.is_full);
        self.intact_node = intact.map(|next| next.node);
        let better = better.or(intact).or_else(|| own.and(self.chosen_leader(view, has_leases)));
        self.resigned_ms = better.map(|_| self.resigned_ms.unwrap_or(now_ms));
        // The leader has left the view after `QUIET_MS` of silence, so the queue is vacant after `LOST_MS` in all.
        let is_vacant = leader.term == 0 || present.is_none() && now_ms >= absent_ms + LOST_MS - QUIET_MS;
        // A leader that is only short of room still works, and has no reason to cut the jobs of its consumers short.
        let can_wait = own.is_some_and(|own| own.is_full && !own.is_unwritable && !own.is_draining);
        let patience_ms = if can_wait { FULL_HAND_OVER_MS } else { HAND_OVER_MS };
        let next = match self.resigned_ms {
            Some(since_ms) => better.filter(|_| !has_leases || now_ms >= since_ms + patience_ms).map(|one| one.node),
            None if is_vacant && self.is_agreed(now_ms) => {
                // Nodes can disagree about a grace period, and would then wait for each other.
                let claimant = if now_ms < absent_ms + LOST_MS + HAND_OVER_MS { successor } else { best };
                Some(view.own).filter(|own| claimant.is_none_or(|one| one.node == *own))
            }
            None => None,
        };
        if let Some(node) = next {
            self.summary.leader = leader.next(node);
            self.tell_all();
        }
    }

    /// Brings the token of the at-most-once groups to the leader. `is_gone` returns true for a node that never returns.
    /// Returns true if the token has moved: the summary must then be durable before the next update leaves.
    ///
    /// Silence never moves the token, because a silent token holder may still be dispatching. That node itself passes
    /// the token on, in a summary that also has the finished messages. Were that summary not durable, the token holder
    /// could restart with the token that it has given away. The leader takes the token only from a node that is gone,
    /// and trusts that this node has dispatched nothing since it was last heard.
    pub fn pass_token(&mut self, now_ms: u64, view: &View, is_gone: impl FnOnce(NodeId) -> bool) -> bool {
        let Some(leader) = self.summary.leader.holder().filter(|node| view.get(*node).is_some()) else { return false };
        let token_holder = self.summary.token_holder;
        let may_take = leader == view.own && self.is_agreed(now_ms);
        self.summary.token_holder = match token_holder.holder() {
            // A queue that begins on two sides of a partition gets two tokens, and both sides dispatch until they meet.
            // The merge keeps the higher term. The IDs of writers rise with the wall clock, so the complement lets the
            // token of the older replica win: a node that starts alone with an empty disk does not displace the token
            // holder, unless its clock is far behind. The shift leaves room for later terms.
            None if may_take => Leadership { term: !self.last.writer >> 1, node: leader.0 },
            Some(node)
                if node != leader && (node == view.own || may_take && view.get(node).is_none() && is_gone(node)) =>
            {
                token_holder.next(leader)
            }
            _ => return false,
        };
        self.tell_all();
        token_holder.term > 0
    }

    /// Returns the groups to which the local node may dispatch now.
    #[must_use]
    pub fn role(&self, now_ms: u64, own: NodeId) -> Role {
        let is_leader = self.summary.leader.holder() == Some(own) && !self.is_resigning() && self.is_agreed(now_ms);
        match (is_leader, self.summary.token_holder.holder() == Some(own)) {
            (false, _) => Role::Follower,
            (true, false) => Role::Successor,
            (true, true) => Role::Leader,
        }
    }

    pub(super) const fn is_resigning(&self) -> bool {
        self.resigned_ms.is_some() || self.intact_node.is_some()
    }

    /// Returns true if all nodes in the view name the same leader and token holder. None of them but the leader
    /// dispatches then, and all have told their state.
    ///
    /// A stalled replica is left out, because it would block the queue. Like a node outside of the view, it may
    /// disagree.
    #[must_use]
    pub fn is_agreed(&self, now_ms: u64) -> bool {
        let own = Some((self.summary.leader, self.summary.token_holder));
        self.rounds.values().all(|round| round.agreed == own || round.is_stalled(now_ms))
    }
}
