//! A session's subscriptions: their filters, their memory use, and the routes that other nodes in a cluster keep for
//! them.

use std::sync::Arc;

use primer::Node;
use primer_core::address::{FilterAddress, FilterDialect, SHARE};

use super::{
    cluster_routes::{Announcement, RouteDemand},
    filters::FilterSet,
};
use crate::{
    access::{Identity, ReadCoverage, Scope},
    access_control::AccessControl,
    limits::{LEVEL_BYTES, LOG_SUBSCRIPTION_BYTES, SUBSCRIPTION_BYTES},
    session::{
        subscription_rights::{is_routed, split},
        user_budget::TenantAccount,
    },
    settings::BrokerSettings,
};

/// A session's subscriptions, keyed by filter as the client wrote it, including any share prefix.
#[derive(Debug, Default)]
pub(crate) struct SessionSubscriptions {
    filters: FilterSet,
    /// Bytes charged for the subscriptions and their routes.
    bytes: usize,
}

/// The session properties that determine its routes on other nodes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SubscriberStatus<'s> {
    pub(crate) has_ended: bool,
    pub(crate) is_replicated: bool,
    pub(crate) is_connected: bool,
    /// The client, if it may not read everything it subscribes to.
    pub(crate) restricted: Option<&'s Arc<Identity>>,
}

impl SessionSubscriptions {
    pub(super) fn insert(&mut self, account: &TenantAccount, whole: &str) {
        if self.filters.insert(whole) {
            self.bytes += cost(whole);
            account.add_filter(whole);
        }
    }

    /// Removes a filter and its routes.
    pub(crate) fn remove(&mut self, node: &Node, account: &TenantAccount, whole: &str) {
        self.replace_announcement(node, whole, &Announcement::default());
        if self.filters.remove(whole) {
            self.bytes -= cost(whole);
            account.remove_filter(whole);
        }
    }

    pub(super) fn take(&mut self, account: &TenantAccount) -> impl Iterator<Item = Box<str>> + use<> {
        self.filters.iter().for_each(|whole| account.remove_filter(whole));
        self.filters.take()
    }

    /// Updates the routes for one filter.
    pub(crate) fn announce(
        &mut self,
        node: &Node,
        settings: &BrokerSettings,
        access: &AccessControl,
        whole: &str,
        subscriber: SubscriberStatus<'_>,
    ) {
        let need = self.need(settings, node, whole, subscriber);
        let restricted = subscriber.restricted.filter(|_| need != RouteDemand::Nothing);
        let scope = restricted.and_then(|reader| scope(access, reader, split(whole).0));
        self.replace_announcement(node, whole, &Announcement { need, scope });
    }

    pub(crate) const fn filters(&self) -> &FilterSet {
        &self.filters
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    fn need(
        &mut self,
        settings: &BrokerSettings,
        node: &Node,
        whole: &str,
        subscriber: SubscriberStatus<'_>,
    ) -> RouteDemand {
        // A filter stays in the routing table even if a queue with its name is created later.
        let was_routed = self.filters.announcement_mut(whole).is_some_and(|known| known.need != RouteDemand::Nothing);
        if subscriber.has_ended || !(was_routed || is_routed(node, settings.address_of(whole))) {
            return RouteDemand::Nothing;
        }
        let is_member = split(whole).1.is_some();
        match (subscriber.is_replicated, subscriber.is_connected) {
            (false, _) => RouteDemand::Everything,
            (true, true) if is_member => RouteDemand::Member,
            (true, false) if is_member => RouteDemand::AbsentMember,
            (true, true) => RouteDemand::Live,
            (true, false) => RouteDemand::Nothing,
        }
    }

    fn replace_announcement(&mut self, node: &Node, whole: &str, new: &Announcement) {
        let known = self.filters.announcement_mut(whole).filter(|known| *known != new);
        let Some((cluster, known)) = node.cluster().zip(known) else { return };
        let old = std::mem::replace(known, new.clone());
        self.bytes = self.bytes + new.bytes(whole) - old.bytes(whole);
        let route = match split(whole) {
            (filter, Some(group)) => format!("{SHARE}{group}/{filter}"),
            (filter, None) => filter.to_owned(),
        };
        // Add the new routes first, so no message is missed in between.
        for interest in new.need.interests() {
            cluster.routes().add_interest(*interest, &route, new.scope.as_ref());
        }
        for interest in old.need.interests() {
            cluster.routes().remove_interest(*interest, &route, old.scope.as_ref());
        }
    }
}

/// Returns the bytes charged for a subscription, covering its routing table nodes and the copies of its filter there
/// and in the session.
pub(crate) fn cost(whole: &str) -> usize {
    let levels = 1 + whole.bytes().filter(|byte| *byte == b'/').count();
    let is_log = whole.starts_with('$')
        && matches!(FilterAddress::of(whole, FilterDialect::Standard), Some(FilterAddress::Log { .. }));
    SUBSCRIPTION_BYTES + 3 * whole.len() + levels * LEVEL_BYTES + usize::from(is_log) * LOG_SUBSCRIPTION_BYTES
}

/// Returns the topics within a filter that a client may read, or `None` if it may read them all.
fn scope(access: &AccessControl, reader: &Identity, filter: &str) -> Option<Arc<Scope>> {
    let may_read_all = access.decider.may_subscribe(reader, filter) == ReadCoverage::All;
    if may_read_all { None } else { access.decider.scope(reader, filter).map(Arc::new) }
}
