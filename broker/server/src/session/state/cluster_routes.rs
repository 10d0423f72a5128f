//! What a subscription needs from the other nodes in a cluster.

use std::sync::Arc;

use primer::frontend::cluster::RouteInterest;

use crate::{
    access::Scope,
    limits::{ROUTE_BYTES, ROUTE_COPIES},
};

/// What has been announced to the cluster about one subscription.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Announcement {
    pub(super) need: RouteDemand,
    /// The topics that the client may read, or `None` if it may read everything the filter matches.
    pub(super) scope: Option<Arc<Scope>>,
}

impl Announcement {
    /// Returns the bytes charged for a filter's routes.
    pub(super) fn bytes(&self, whole: &str) -> usize {
        let scope_bytes = self.scope.as_ref().map_or(0, |scope| ROUTE_COPIES * scope.bytes());
        if self.need == RouteDemand::Nothing { 0 } else { route_cost(whole) + scope_bytes }
    }
}

/// Returns the bytes charged for a filter's route, excluding its scope.
pub(crate) const fn route_cost(whole: &str) -> usize {
    ROUTE_BYTES + ROUTE_COPIES * whole.len()
}

/// Which messages a subscription needs from other nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RouteDemand {
    #[default]
    Nothing,
    /// The session exists only on this node.
    Everything,
    /// A replicated session's client is connected here. QoS 1 and 2 messages are addressed to it directly.
    Live,
    /// A replicated session's client is a member of a share group, and is connected here.
    Member,
    /// The same, but the client is not connected here.
    AbsentMember,
}

impl RouteDemand {
    pub(super) const fn interests(self) -> &'static [RouteInterest] {
        match self {
            Self::Nothing => &[],
            Self::Everything => &[RouteInterest::All],
            Self::Live => &[RouteInterest::Live],
            Self::Member => &[RouteInterest::AbsentMember, RouteInterest::All],
            Self::AbsentMember => &[RouteInterest::AbsentMember],
        }
    }
}
