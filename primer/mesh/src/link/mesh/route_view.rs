//! The host's access to the routing table.

use std::sync::Arc;

use primer_core::scope::Scope;

use super::Mesh;
use crate::{id::NodeId, routes::RouteInterest, table::RowValue};

/// Reads which other nodes have subscribers. Returned by [`Mesh::routes`].
#[derive(Debug)]
pub struct RoutesView<'m, V, C> {
    pub(super) mesh: &'m Mesh<V, C>,
}

impl<V, C> Clone for RoutesView<'_, V, C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V, C> Copy for RoutesView<'_, V, C> {}

impl<V: RowValue + PartialEq, C: Clone> RoutesView<'_, V, C> {
    /// Returns true if any other node has subscribers.
    #[must_use]
    pub fn has_routes(self) -> bool {
        self.mesh.router.has_routes()
    }

    /// Returns true if a QoS 1 message on this topic would be sent to another node.
    #[must_use]
    pub fn has_subscribers(self, topic: &str) -> bool {
        self.mesh.router.has_subscribers(topic)
    }

    /// Returns true if other reachable nodes have members of the share group that may read the topic.
    #[must_use]
    pub fn has_members(self, group: &str, topic: &str) -> bool {
        self.mesh.router.has_members(&self.mesh.links, group, topic)
    }

    /// Returns true if an unanswered message is for a share group. No other node has a copy of such a message.
    #[must_use]
    pub fn is_for_group(self, to: NodeId, number: u64) -> bool {
        let parcel = self.mesh.links.outgoing(to).and_then(|outgoing| outgoing.get(number));
        parcel.is_some_and(|queued| !queued.audience.groups.is_empty())
    }
}

/// Changes this node's subscriptions. Returned by [`Mesh::routes_mut`].
#[derive(Debug)]
pub struct RoutesViewMut<'m, V, C> {
    pub(super) mesh: &'m mut Mesh<V, C>,
}

impl<V: RowValue + PartialEq, C: Clone> RoutesViewMut<'_, V, C> {
    /// Adds a client subscription. Returns the number of the row that the other nodes must know before the client gets
    /// its SUBACK.
    pub fn subscribe(&mut self, now_ms: u64, filter: &str) -> u64 {
        self.add_interest(now_ms, RouteInterest::All, filter, None);
        self.mesh.rows().written()
    }

    /// Removes a client subscription.
    pub fn unsubscribe(&mut self, now_ms: u64, filter: &str) {
        self.remove_interest(now_ms, RouteInterest::All, filter, None);
    }

    /// Adds an interest in the topics that match a filter, optionally restricted to a scope. Interests are
    /// reference-counted.
    pub fn add_interest(&mut self, now_ms: u64, interest: RouteInterest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.mesh.router.change_interest(&mut self.mesh.links, &mut self.mesh.table, now_ms, interest, |routes| {
            routes.subscribe(filter, scope)
        });
    }

    /// Removes an interest that was added with the same arguments.
    pub fn remove_interest(&mut self, now_ms: u64, interest: RouteInterest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.mesh.router.change_interest(&mut self.mesh.links, &mut self.mesh.table, now_ms, interest, |routes| {
            routes.unsubscribe(filter, scope)
        });
    }
}
