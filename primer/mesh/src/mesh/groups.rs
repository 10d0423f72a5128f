//! Share groups with members at several nodes.

use std::collections::BTreeMap;

use super::{Event, Mesh, Peer, Presence, Sent};
use crate::{
    feed::RowValue,
    forwards::{Answer, NO_MEMBERS, Parcel, QUOTA_EXCEEDED},
    id::NodeId,
    routes::{Audience, Choice, OwnRoutes},
};

/// Knowledge of a node for the choice of a share group's next member.
pub(super) struct View<'m, C> {
    own: &'m OwnRoutes,
    absent: &'m OwnRoutes,
    peers: &'m BTreeMap<NodeId, Peer<C>>,
}

impl<'m, C> View<'m, C> {
    pub(super) const fn of<V>(mesh: &'m Mesh<V, C>) -> Self {
        Self { own: &mesh.own_routes, absent: &mesh.absent_members, peers: &mesh.peers }
    }
}

impl<C> Choice for View<'_, C> {
    fn is_here(&self, group: &str) -> bool {
        self.own.has(group) || self.absent.has(group)
    }

    fn is_steady(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.presence == Presence::Steady)
    }
}

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Returns true if other reachable nodes have members of a share group.
    #[must_use]
    pub fn has_members(&self, group: &str) -> bool {
        self.routes.members(group).any(|node| self.is_steady(node))
    }

    /// Returns true if a message at QoS 1 to this topic would go to another node.
    #[must_use]
    pub fn has_subscribers(&self, topic: &str) -> bool {
        !self.routes.find(topic, &View::of(self)).is_empty()
    }

    /// Sends a message to a node with members of a share group. Returns `None` if there is no such node, and
    /// `Some(None)` for a message that needs no answer.
    pub fn publish_to_group(
        &mut self,
        group: &str,
        needs_answer: bool,
        bytes: usize,
        content: &C,
    ) -> Option<Option<Sent>> {
        let steady: Vec<NodeId> = self.routes.members(group).filter(|node| View::of(self).is_steady(*node)).collect();
        self.turn = self.turn.wrapping_add(1);
        let in_turn = self.turn.checked_rem(steady.len()).and_then(|at| steady.get(at).copied());
        let next = in_turn.or_else(|| self.routes.members(group).next())?;
        let audience = Audience { groups: vec![group.into()], is_final: true, ..Audience::default() };
        if needs_answer {
            return self.forward(next, Parcel::new(bytes, audience, content.clone())).map(Some);
        }
        self.send_live(next, audience, content.clone());
        Some(None)
    }

    /// Returns true if an unanswered message is for a share group. No other node has a copy of such a message.
    #[must_use]
    pub fn is_for_group(&self, to: NodeId, number: u64) -> bool {
        self.outgoing(to).and_then(|outgoing| outgoing.get(number)).is_some_and(|one| !one.audience.groups.is_empty())
    }

    /// Gives the messages for share groups at a quiet or lost node to other members. Messages stay with that node if
    /// there are none.
    pub(super) fn redirect_all(&mut self, lost: NodeId) {
        let numbers = self.peers.get(&lost).map(|peer| peer.outgoing.of_groups()).unwrap_or_default();
        for number in numbers {
            let Some(outgoing) = self.outgoing(lost) else { return };
            let next = outgoing.get(number).and_then(|parcel| self.other_member(lost, parcel));
            if let Some(next) = next.filter(|next| self.takes_more(*next))
                && let Some(parcel) = self.outgoing_mut(lost).and_then(|outgoing| outgoing.answered(number))
            {
                self.redirect(lost, number, next, parcel);
            }
        }
    }

    /// Returns true for a node that answers and has room for another message.
    fn takes_more(&self, node: NodeId) -> bool {
        self.is_steady(node) && self.outgoing(node).is_some_and(|outgoing| !outgoing.is_full())
    }

    /// Returns another node with members of the share group that gets a message: this one, or one that takes more
    /// messages, or any.
    fn other_member(&self, from: NodeId, parcel: &Parcel<C>) -> Option<NodeId> {
        let group = parcel.audience.groups.first()?;
        let own = Some(self.origin.node).filter(|_| self.own_routes.has(group));
        let is_new = |node: &NodeId| *node != from && !parcel.tried.contains(node);
        let all = || own.into_iter().chain(self.routes.members(group)).filter(is_new);
        let absent = Some(self.origin.node).filter(|own| self.absent_members.has(group) && is_new(own));
        all().chain(absent).find(|node| self.takes_more(*node)).or_else(|| all().next())
    }

    fn redirect(&mut self, from: NodeId, number: u64, to: NodeId, parcel: Parcel<C>) {
        if let Some(sent) = self.forward(to, parcel) {
            self.tell(Event::Redirected { from, number, sent });
        }
    }

    /// Handles the answer to a message. If `by` has no members of the share group any more, or refuses the message for
    /// them, another node gets the message.
    pub(super) fn on_answer(&mut self, by: NodeId, number: u64, mut answer: Answer) {
        let Some(mut parcel) = self.outgoing_mut(by).and_then(|outgoing| outgoing.answered(number)) else { return };
        if let Err(code) = answer {
            parcel.tried.push(by);
            parcel.refusal = Some(code).filter(|code| *code != NO_MEMBERS).or(parcel.refusal);
            // Nobody waits for a silent node, so a refusal would turn into an acknowledgement.
            let next = self.other_member(by, &parcel).filter(|next| parcel.refusal.is_none() || self.is_steady(*next));
            match next {
                Some(next) if self.outgoing(next).is_some_and(|outgoing| !outgoing.is_full()) => {
                    return self.redirect(by, number, next, parcel);
                }
                Some(_) => answer = Err(QUOTA_EXCEEDED),
                None => answer = Err(parcel.refusal.unwrap_or(code)),
            }
        }
        self.tell(Event::Answered { by, number, answer });
    }
}
