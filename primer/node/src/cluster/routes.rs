//! The routes that determine which nodes receive a message.

use std::sync::{Arc, atomic::Ordering};

use primer_core::scope::Scope;
use primer_mesh::routes::RouteInterest;

use super::{ClusterState, Confirmation};

/// Advertises this node's subscribers, and looks up those of other nodes. Returned by
/// [`Cluster::routes`](super::Cluster::routes).
#[derive(Debug, Clone, Copy)]
pub struct ClusterRoutes<'c> {
    pub(super) shared: &'c Arc<ClusterState>,
}

impl ClusterRoutes<'_> {
    /// Returns true if other nodes have members of a share group who may read the topic. The group is given as
    /// `$share/GROUP/FILTER`.
    #[must_use]
    pub fn has_members(self, group: &str, topic: &str) -> bool {
        self.shared.endpoint.lock().mesh.routes().has_members(group, topic)
    }

    /// Returns true if other nodes have subscribers for a topic, not counting replicated sessions.
    #[must_use]
    pub fn has_subscribers(self, topic: &str) -> bool {
        self.shared.has_routes.load(Ordering::Acquire)
            && self.shared.endpoint.lock().mesh.routes().has_subscribers(topic)
    }

    /// Adds a local subscriber for each filter to the cluster's routes. Shared subscriptions are given as
    /// `$share/GROUP/FILTER`. Returns the confirmation that the SUBACK must wait for, or `None` if there is no need to
    /// wait.
    pub(crate) fn subscribe<'f>(self, filters: impl Iterator<Item = &'f str>) -> Option<Arc<Confirmation>> {
        self.shared.act_now(|endpoint, now_ms| endpoint.subscribe(now_ms, filters))
    }

    /// Notifies the other nodes that a subscriber is gone.
    pub(crate) fn unsubscribe<'f>(self, filters: impl Iterator<Item = &'f str>) {
        self.shared.act_now(|endpoint, now_ms| {
            filters.for_each(|filter| endpoint.mesh.routes_mut().unsubscribe(now_ms, filter));
        });
    }

    /// Adds an interest in a filter's topics, optionally limited to a scope. Interests are reference-counted.
    pub fn add_interest(self, interest: RouteInterest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.shared
            .act_now(|endpoint, now_ms| endpoint.mesh.routes_mut().add_interest(now_ms, interest, filter, scope));
    }

    /// Removes an interest that was added with the same arguments.
    pub fn remove_interest(self, interest: RouteInterest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.shared
            .act_now(|endpoint, now_ms| endpoint.mesh.routes_mut().remove_interest(now_ms, interest, filter, scope));
    }
}
