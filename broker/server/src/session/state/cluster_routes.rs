//! Demands of a subscription on the other nodes of a cluster.

use std::sync::Arc;

use primer::internal::cluster::Interest;

use crate::{
    access::Scope,
    limits::{ROUTE_BYTES, ROUTE_COPIES},
};

/// Knowledge of the cluster about one subscription.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Announcement {
    pub(super) need: Need,
    /// Topics that the client may read, unless these are all topics of the filter.
    pub(super) scope: Option<Arc<Scope>>,
}

impl Announcement {
    /// Returns the bytes charged for the routes of a filter.
    pub(super) fn bytes(&self, whole: &str) -> usize {
        let of_scope = self.scope.as_ref().map_or(0, |scope| ROUTE_COPIES * scope.bytes());
        if self.need == Need::Nothing { 0 } else { route_cost(whole) + of_scope }
    }
}

/// Returns the bytes charged for the route of a filter, without its scope.
pub(crate) const fn route_cost(whole: &str) -> usize {
    ROUTE_BYTES + ROUTE_COPIES * whole.len()
}

/// Messages that a subscription needs from other nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Need {
    #[default]
    Nothing,
    /// The session exists at this node alone.
    Everything,
    /// The client of a replicated session is connected here. Messages above QoS 0 are addressed to it by name.
    Live,
    /// The client of a replicated session is a member of a share group, and is connected here.
    Member,
    /// The same, but the client is not connected here.
    AbsentMember,
}

impl Need {
    pub(super) const fn interests(self) -> &'static [Interest] {
        match self {
            Self::Nothing => &[],
            Self::Everything => &[Interest::All],
            Self::Live => &[Interest::Live],
            Self::Member => &[Interest::AbsentMember, Interest::All],
            Self::AbsentMember => &[Interest::AbsentMember],
        }
    }
}
