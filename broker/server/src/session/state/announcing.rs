//! Routes that the other nodes of a cluster have for the subscriptions of a session.

use std::sync::Arc;

use primer_core::address::SHARE;

use super::SessionState;
use crate::{
    access::{Reading, Scope},
    hub::Hub,
    limits::{ROUTE_BYTES, ROUTE_COPIES},
    session::{
        announcement::{Announcement, Need},
        subscription_rights::{is_routed, split},
    },
};

impl Announcement {
    fn bytes(&self, whole: &str) -> usize {
        let of_scope = self.scope.as_ref().map_or(0, |scope| ROUTE_COPIES * scope.bytes());
        if self.need == Need::Nothing { 0 } else { route_cost(whole) + of_scope }
    }
}

/// Returns the bytes charged for the route of a filter, without its scope.
pub(crate) const fn route_cost(whole: &str) -> usize {
    ROUTE_BYTES + ROUTE_COPIES * whole.len()
}

impl SessionState {
    /// Updates the routes for all filters, after a change of the connection or of the client's rights.
    pub(crate) fn announce_all(&mut self, hub: &Hub) {
        if hub.plane.node.cluster().is_some() {
            self.subscriptions.all().iter().for_each(|whole| self.announce(hub, whole));
        }
    }

    /// Updates the routes for one filter.
    pub(crate) fn announce(&mut self, hub: &Hub, whole: &str) {
        if hub.plane.node.cluster().is_some() {
            let need = self.need(hub, whole);
            let scope = if need == Need::Nothing { None } else { self.scope(hub, split(whole).0) };
            self.replace_announcement(hub, whole, &Announcement { need, scope });
        }
    }

    /// Removes the routes for a filter that the session is about to lose.
    pub(crate) fn withdraw(&mut self, hub: &Hub, whole: &str) {
        self.replace_announcement(hub, whole, &Announcement::default());
    }

    fn need(&mut self, hub: &Hub, whole: &str) -> Need {
        // A filter stays in the routing table if a queue of its name comes into being.
        let was_routed = self.subscriptions.announcement_mut(whole).is_some_and(|known| known.need != Need::Nothing);
        if self.has_ended() || !(was_routed || is_routed(&hub.plane.node, hub.address_of(whole))) {
            return Need::Nothing;
        }
        let is_member = split(whole).1.is_some();
        match (self.replica.is_some(), self.is_connected()) {
            (false, _) => Need::Everything,
            (true, true) if is_member => Need::Member,
            (true, false) if is_member => Need::AbsentMember,
            (true, true) => Need::Live,
            (true, false) => Need::Nothing,
        }
    }

    fn scope(&self, hub: &Hub, filter: &str) -> Option<Arc<Scope>> {
        let reader = self.restricted_reader()?;
        let may_read_all = hub.decider.may_subscribe(&reader, filter) == Reading::All;
        if may_read_all { None } else { hub.decider.scope(&reader, filter).map(Arc::new) }
    }

    fn replace_announcement(&mut self, hub: &Hub, whole: &str, new: &Announcement) {
        let known = self.subscriptions.announcement_mut(whole).filter(|known| *known != new);
        let Some((cluster, known)) = hub.plane.node.cluster().zip(known) else { return };
        let old = std::mem::replace(known, new.clone());
        self.subscription_bytes = self.subscription_bytes + new.bytes(whole) - old.bytes(whole);
        let route = match split(whole) {
            (filter, Some(group)) => format!("{SHARE}{group}/{filter}"),
            (filter, None) => filter.to_owned(),
        };
        // The new routes come first, so that no message is missed in between.
        for interest in new.need.interests() {
            cluster.add_interest(*interest, &route, new.scope.as_ref());
        }
        for interest in old.need.interests() {
            cluster.remove_interest(*interest, &route, old.scope.as_ref());
        }
    }
}
