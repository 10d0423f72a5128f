//! Share groups with members at several nodes.
//!
//! A message goes to a node once, for all groups that the node was chosen for. The groups that it cannot serve go on
//! to other nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use primer_core::shares::PartyId;

use super::{Event, Mesh};
use crate::{
    feed::RowValue,
    forwards::{NO_MEMBERS, Outgoing, Parcel, QUOTA_EXCEEDED, Reply},
    id::NodeId,
    routes::Audience,
};

/// Share groups of one message by their next node, and by the last refusal that they have met.
type Detours = BTreeMap<(NodeId, Option<u8>), Vec<Arc<str>>>;

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Returns true if other reachable nodes have members of a share group who may read the topic.
    #[must_use]
    pub fn has_members(&self, group: &str, topic: &str) -> bool {
        self.routes.members(group, topic).any(|node| self.is_steady(node))
    }

    /// Returns true if an unanswered message is for a share group. No other node has a copy of such a message.
    #[must_use]
    pub fn is_for_group(&self, to: NodeId, number: u64) -> bool {
        self.outgoing(to).and_then(|outgoing| outgoing.get(number)).is_some_and(|one| !one.audience.groups.is_empty())
    }

    /// Returns this node with those of the `full` groups whose members at other nodes have just left; `None` if all
    /// have one of `nodes`.
    pub(super) fn fallback(
        &self,
        full: &BTreeSet<String>,
        nodes: &BTreeMap<NodeId, Audience>,
    ) -> Option<(NodeId, Audience)> {
        let mut left: BTreeSet<&str> = full.iter().map(String::as_str).collect();
        for group in nodes.values().flat_map(|audience| &audience.groups) {
            left.remove(&**group);
        }
        let groups: Vec<Arc<str>> = left.into_iter().map(Arc::from).collect();
        (!groups.is_empty()).then(|| (self.origin.node, Audience { groups, is_final: true, ..Audience::default() }))
    }

    /// Gives the messages for share groups at a quiet or lost node to other members. Messages stay with that node if
    /// there are none.
    pub(super) fn redirect_all(&mut self, lost: NodeId) {
        for number in self.outgoing(lost).map(Outgoing::of_groups).unwrap_or_default() {
            let Some(parcel) = self.outgoing(lost).and_then(|outgoing| outgoing.get(number)) else { return };
            let mut detours = Detours::new();
            let mut staying = Vec::new();
            for group in parcel.audience.groups.iter().cloned() {
                match self.other_member(lost, &group, parcel).filter(|next| self.takes_more(*next, parcel.party)) {
                    Some(next) => detours.entry((next, parcel.refusal)).or_default().push(group),
                    None => staying.push(group),
                }
            }
            if detours.is_empty() {
                continue;
            }
            let parcel = parcel.clone();
            if let Some(outgoing) = self.outgoing_mut(lost) {
                outgoing.keep_groups(number, staying);
            }
            self.redirect(lost, number, &parcel, detours);
        }
    }

    /// Handles the answer to a message. Share groups that have no members at `by` any more, or that have refused the
    /// message, get it at another node.
    pub(super) fn on_answer(&mut self, by: NodeId, number: u64, reply: &Reply) {
        let Some(mut parcel) = self.outgoing_mut(by).and_then(|outgoing| outgoing.answered(number)) else { return };
        // A node that has failed as a whole names no group. A message for one group only can still move on.
        let (mut answer, returned) = match (reply.answer, &parcel.audience.groups[..]) {
            (Err(code), [group]) if parcel.audience.is_one_group() => (Ok(()), vec![(Arc::clone(group), code)]),
            _ => (reply.answer, reply.returned.clone()),
        };
        if !returned.is_empty() {
            // A group that has moved on during a silence of the node is not in the audience any more.
            parcel.audience.groups.sort_unstable();
            parcel.tried.push(by);
        }
        let mut detours = Detours::new();
        for (group, code) in returned.into_iter().filter(|one| parcel.audience.groups.binary_search(&one.0).is_ok()) {
            let refusal = Some(code).filter(|code| *code != NO_MEMBERS).or(parcel.refusal);
            // Nobody waits for a silent node, so a refusal would turn into an acknowledgement.
            match self.other_member(by, &group, &parcel).filter(|next| refusal.is_none() || self.is_steady(*next)) {
                Some(next) if self.has_room(next, parcel.party) => {
                    detours.entry((next, refusal)).or_default().push(group);
                }
                Some(_) => answer = answer.and(Err(QUOTA_EXCEEDED)),
                None => answer = answer.and(refusal.map_or(Ok(()), Err)),
            }
        }
        self.redirect(by, number, &parcel, detours);
        self.tell(Event::Answered { by, number, answer });
    }

    fn redirect(&mut self, from: NodeId, number: u64, parcel: &Parcel<C>, detours: Detours) {
        let mut all = Vec::new();
        for ((to, refusal), groups) in detours {
            let audience = Audience { groups, is_final: parcel.audience.is_final, ..Audience::default() };
            all.extend(self.forward(to, Parcel { refusal, ..copy_for(audience, parcel) }));
        }
        all.into_iter().for_each(|sent| self.tell(Event::Redirected { from, number, sent }));
    }

    fn has_room(&self, node: NodeId, party: PartyId) -> bool {
        self.outgoing(node).is_some_and(|outgoing| outgoing.has_room_for(party))
    }

    /// Returns true for a node that answers and has room for another message of a party.
    fn takes_more(&self, node: NodeId, party: PartyId) -> bool {
        self.is_steady(node) && self.has_room(node, party)
    }

    /// Returns another node with members of a share group that gets a message: this one, or one that takes more
    /// messages, or any.
    fn other_member(&self, from: NodeId, group: &str, parcel: &Parcel<C>) -> Option<NodeId> {
        let topic = &parcel.topic;
        let own = Some(self.origin.node).filter(|_| self.own_routes.wants(group, topic));
        let is_new = |node: &NodeId| *node != from && !parcel.tried.contains(node);
        let all = || own.into_iter().chain(self.routes.members(group, topic)).filter(is_new);
        let absent = Some(self.origin.node).filter(|own| self.absent_members.wants(group, topic) && is_new(own));
        all().chain(absent).find(|node| self.takes_more(*node, parcel.party)).or_else(|| all().next())
    }
}

/// Returns a message with its history for another audience.
fn copy_for<C: Clone>(audience: Audience, parcel: &Parcel<C>) -> Parcel<C> {
    let fresh = Parcel::new(parcel.bytes, audience, parcel.content.clone());
    Parcel {
        topic: parcel.topic.clone(),
        tried: parcel.tried.clone(),
        refusal: parcel.refusal,
        party: parcel.party,
        ..fresh
    }
}
