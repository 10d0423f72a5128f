//! Chooses the nodes that receive a message. The local node's interests become rows, and other nodes' rows become
//! routing tables.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    links::Links,
    output::{MeshEvent, SentForward},
    table_sync::TableSync,
    value::{LIVE_ROUTE, MeshValue, ROUTE, key_of, read_key},
};
use crate::{
    id::NodeId,
    link::{
        forwards::{Forward, ForwardParcel, NO_MEMBERS, OutgoingForwards, QUOTA_EXCEEDED, Reply},
        frame::Frame,
    },
    routes::{Audience, DeliveryScope, OwnRoutes, RouteInterest, RoutingTable},
    table::{Row, RowValue},
};

/// One message's share groups, keyed by their next node and the last rejection that they received.
type Detours = BTreeMap<(NodeId, Option<u8>), Vec<Arc<str>>>;

/// The routes of all nodes.
#[derive(Debug, Default)]
pub(super) struct MeshRouter {
    own_routes: OwnRoutes,
    routes: RoutingTable,
    /// Routes for [`RouteInterest::Live`].
    own_live_routes: OwnRoutes,
    live_routes: RoutingTable,
    /// Routes for [`RouteInterest::AbsentMember`].
    absent_members: OwnRoutes,
}

impl MeshRouter {
    /// Changes the local node's interests, and writes the rows for the routes that `change` returns.
    pub(super) fn change_interest<V: RowValue + PartialEq, C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        table: &mut TableSync<V>,
        now_ms: u64,
        interest: RouteInterest,
        change: impl FnOnce(&mut OwnRoutes) -> Vec<String>,
    ) {
        let kind = match interest {
            RouteInterest::All => ROUTE,
            RouteInterest::Live => LIVE_ROUTE,
            RouteInterest::AbsentMember => return drop(change(&mut self.absent_members)),
        };
        for route in change(self.routing_tables_for(kind).0) {
            self.update_route(links, table, now_ms, kind, &route);
        }
    }

    /// Applies a changed route row. Returns the other node if the row adds a route for it.
    pub(super) fn apply_route<V: RowValue + PartialEq, C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        table: &mut TableSync<V>,
        now_ms: u64,
        row: &Row<MeshValue<V>>,
    ) -> Option<NodeId> {
        let Some((kind @ (ROUTE | LIVE_ROUTE), node, route)) = read_key(row) else { return None };
        if node == links.origin.node {
            // The row is from an earlier term, or from a node that removed this one.
            self.update_route(links, table, now_ms, kind, route);
            return None;
        }
        let Some(MeshValue::Route(readers)) = &row.value else {
            self.remove_route(kind, node, route);
            return None;
        };
        // A full table accepts no more filters.
        let _ = self.routing_tables_for(kind).1.add(node, route, readers.clone());
        Some(node)
    }

    /// Removes another node's route. `kind` is the first byte of the route's key.
    pub(super) fn remove_route(&mut self, kind: u8, node: NodeId, route: &str) {
        self.routing_tables_for(kind).1.remove(node, route);
    }

    /// Returns the nodes that should receive a message, each with its audience.
    pub(super) fn receivers<V, C: Clone>(
        &self,
        links: &Links<V, C>,
        topic: &str,
        reach: &DeliveryScope,
        needs_answer: bool,
    ) -> BTreeMap<NodeId, Audience> {
        let mut nodes = self.routes.find(topic, reach, |node| links.is_steady(node));
        if needs_answer {
            if let DeliveryScope::All { full, .. } = reach {
                nodes.extend(fallback(links.origin.node, full, &nodes));
            }
        } else if !self.live_routes.is_empty() {
            for node in self.live_routes.find(topic, reach, |_| true).into_keys() {
                nodes.entry(node).or_default().has_subscribers = true;
            }
        }
        nodes
    }

    /// Returns true if any other node has subscribers.
    pub(super) fn has_routes(&self) -> bool {
        !self.routes.is_empty() || !self.live_routes.is_empty()
    }

    /// Returns true if a QoS 1 message on this topic would be sent to another node.
    pub(super) fn has_subscribers(&self, topic: &str) -> bool {
        !self.routes.find(topic, &DeliveryScope::default(), |_| true).is_empty()
    }

    /// Updates the row for a local route to match what its subscribers need.
    fn update_route<V: RowValue + PartialEq, C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        table: &mut TableSync<V>,
        now_ms: u64,
        kind: u8,
        route: &str,
    ) {
        let key = key_of(kind, links.origin.node, route);
        match self.routing_tables_for(kind).0.readers(route).map(MeshValue::Route) {
            wanted if wanted.as_ref() == table.feed.get(&key) => {}
            Some(value) => table.write_row(links, now_ms, &key, value),
            None => table.delete_row(links, now_ms, &key),
        }
    }

    const fn routing_tables_for(&mut self, kind: u8) -> (&mut OwnRoutes, &mut RoutingTable) {
        match kind {
            LIVE_ROUTE => (&mut self.own_live_routes, &mut self.live_routes),
            _ => (&mut self.own_routes, &mut self.routes),
        }
    }
}

/// Share groups with members on several nodes.
///
/// A message is sent to a node once, for all the groups that the node was chosen for. Groups that it cannot serve are
/// redirected to other nodes.
impl MeshRouter {
    /// Returns true if other reachable nodes have members of the share group that may read the topic.
    pub(super) fn has_members<V, C: Clone>(&self, links: &Links<V, C>, group: &str, topic: &str) -> bool {
        self.routes.members(group, topic).any(|node| links.is_steady(node))
    }

    /// Redirects the share group messages queued for a quiet or lost node to other members. If there are none, the
    /// messages stay queued for that node.
    pub(super) fn redirect_all<V: RowValue, C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        table: &TableSync<V>,
        lost: NodeId,
    ) {
        for number in links.outgoing(lost).map(OutgoingForwards::unanswered_for_groups).unwrap_or_default() {
            let Some(parcel) = links.outgoing(lost).and_then(|outgoing| outgoing.get(number)) else { return };
            let mut detours = Detours::new();
            let mut staying = Vec::new();
            for group in parcel.audience.groups.iter().cloned() {
                let next = self.other_member(links, lost, &group, parcel);
                match next.filter(|next| links.can_accept_more(*next, parcel.tenant)) {
                    Some(next) => detours.entry((next, parcel.refusal)).or_default().push(group),
                    None => staying.push(group),
                }
            }
            if detours.is_empty() {
                continue;
            }
            let parcel = parcel.clone();
            if let Some(outgoing) = links.outgoing_mut(lost) {
                outgoing.keep_groups(number, staying);
            }
            redirect(links, table, lost, number, &parcel, detours);
        }
    }

    /// Handles the response to a message. Share groups that no longer have members on `by`, or that rejected the
    /// message, receive it on another node.
    pub(super) fn on_answer<V: RowValue, C: Clone>(
        &mut self,
        links: &mut Links<V, C>,
        table: &TableSync<V>,
        by: NodeId,
        number: u64,
        reply: &Reply,
    ) {
        let Some(mut parcel) = links.outgoing_mut(by).and_then(|outgoing| outgoing.answered(number)) else { return };
        // A node-wide failure names no group, but a message for a single group can still be redirected.
        let (mut answer, returned) = match (reply.answer, &parcel.audience.groups[..]) {
            (Err(code), [group]) if parcel.audience.is_one_group() => (Ok(()), vec![(Arc::clone(group), code)]),
            _ => (reply.answer, reply.returned.clone()),
        };
        if !returned.is_empty() {
            // A group that was redirected while the node was silent is no longer in the audience.
            parcel.audience.groups.sort_unstable();
            parcel.tried.push(by);
        }
        let mut detours = Detours::new();
        for (group, code) in
            returned.into_iter().filter(|refused| parcel.audience.groups.binary_search(&refused.0).is_ok())
        {
            let refusal = Some(code).filter(|code| *code != NO_MEMBERS).or(parcel.refusal);
            let next = self.other_member(links, by, &group, &parcel);
            // Nobody waits for a silent node, so redirecting there would turn a rejection into an acknowledgment.
            match next.filter(|next| refusal.is_none() || links.is_steady(*next)) {
                Some(next) if links.has_capacity(next, parcel.tenant) => {
                    detours.entry((next, refusal)).or_default().push(group);
                }
                Some(_) => answer = answer.and(Err(QUOTA_EXCEEDED)),
                None => answer = answer.and(refusal.map_or(Ok(()), Err)),
            }
        }
        redirect(links, table, by, number, &parcel, detours);
        links.emit(MeshEvent::Answered { by, number, answer });
    }

    /// Returns another node with members of the share group to receive a message. Prefers this node, then one that has
    /// capacity, then any.
    fn other_member<V, C: Clone>(
        &self,
        links: &Links<V, C>,
        from: NodeId,
        group: &str,
        parcel: &ForwardParcel<C>,
    ) -> Option<NodeId> {
        let topic = &parcel.topic;
        let own = self.own_routes.wants(group, topic).then_some(links.origin.node);
        let is_new = |node: &NodeId| *node != from && !parcel.tried.contains(node);
        let all = || own.into_iter().chain(self.routes.members(group, topic)).filter(is_new);
        let absent = Some(links.origin.node).filter(|own| self.absent_members.wants(group, topic) && is_new(own));
        all().chain(absent).find(|node| links.can_accept_more(*node, parcel.tenant)).or_else(|| all().next())
    }
}

/// Sends a numbered message to a node, which may be this one.
pub(super) fn forward<V: RowValue, C: Clone>(
    links: &mut Links<V, C>,
    table: &TableSync<V>,
    to: NodeId,
    mut parcel: ForwardParcel<C>,
) -> Option<SentForward> {
    parcel.audience.after_row = table.row_before_message(links, to);
    let is_awaited = links.is_steady(to);
    let forward = links.outgoing_mut(to)?.push(parcel);
    let number = forward.as_ref().map(|forward| forward.number);
    match forward {
        Some(Forward { number, audience, content, .. }) if to == links.origin.node => {
            links.emit(MeshEvent::Arrived { from: links.origin, number: Some(number), audience, content });
        }
        Some(forward) => links.send(to, Frame::Forward(forward)),
        None => {}
    }
    Some(SentForward { to, number, is_awaited })
}

/// Returns the local node `own` with the `full` groups whose members on other nodes have just left, or `None` if every
/// group is served by one of `nodes`.
fn fallback(own: NodeId, full: &BTreeSet<String>, nodes: &BTreeMap<NodeId, Audience>) -> Option<(NodeId, Audience)> {
    let mut left: BTreeSet<&str> = full.iter().map(String::as_str).collect();
    for group in nodes.values().flat_map(|audience| &audience.groups) {
        left.remove(&**group);
    }
    let groups: Vec<Arc<str>> = left.into_iter().map(Arc::from).collect();
    (!groups.is_empty()).then(|| (own, Audience { groups, is_final: true, ..Audience::default() }))
}

fn redirect<V: RowValue, C: Clone>(
    links: &mut Links<V, C>,
    table: &TableSync<V>,
    from: NodeId,
    number: u64,
    parcel: &ForwardParcel<C>,
    detours: Detours,
) {
    let mut all = Vec::new();
    for ((to, refusal), groups) in detours {
        let audience = Audience { groups, is_final: parcel.audience.is_final, ..Audience::default() };
        all.extend(forward(links, table, to, ForwardParcel { refusal, ..copy_for_audience(audience, parcel) }));
    }
    all.into_iter().for_each(|sent| links.emit(MeshEvent::Redirected { from, number, sent }));
}

/// Copies a message and its routing history for a different audience.
fn copy_for_audience<C: Clone>(audience: Audience, parcel: &ForwardParcel<C>) -> ForwardParcel<C> {
    let fresh = ForwardParcel::new(parcel.bytes, audience, parcel.content.clone());
    ForwardParcel {
        topic: parcel.topic.clone(),
        tried: parcel.tried.clone(),
        refusal: parcel.refusal,
        tenant: parcel.tenant,
        ..fresh
    }
}
