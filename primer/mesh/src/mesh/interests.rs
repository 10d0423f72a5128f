//! Rows of routes: the interests of the local node as rows, and the rows of other nodes as routing tables.

use super::{LIVE_ROUTE, Mesh, ROUTE, Value, key_of, read_key};
use crate::{
    feed::{Row, RowValue},
    routes::{Interest, OwnRoutes, RouteChange, RoutingTable},
};

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Adds an interest in a filter. Interests are counted.
    pub fn add_interest(&mut self, now_ms: u64, interest: Interest, filter: &str) {
        self.change_interest(now_ms, interest, |routes| routes.subscribe(filter));
    }

    /// Removes an interest in a filter.
    pub fn remove_interest(&mut self, now_ms: u64, interest: Interest, filter: &str) {
        self.change_interest(now_ms, interest, |routes| routes.unsubscribe(filter));
    }

    fn change_interest(
        &mut self,
        now_ms: u64,
        interest: Interest,
        change: impl FnOnce(&mut OwnRoutes) -> Vec<RouteChange>,
    ) {
        let table = match interest {
            Interest::All => ROUTE,
            Interest::Live => LIVE_ROUTE,
            Interest::AbsentMember => return drop(change(&mut self.absent_members)),
        };
        let own = self.origin.node;
        for change in change(self.routes_of(table).0) {
            match change {
                RouteChange::Add(route) => self.write_row(now_ms, &key_of(table, own, &route), Value::Route),
                RouteChange::Remove(route) => self.delete_row(now_ms, &key_of(table, own, &route)),
            }
        }
    }

    pub(super) fn on_route(&mut self, now_ms: u64, row: &Row<Value<V>>) {
        let Some((table @ (ROUTE | LIVE_ROUTE), node, filter)) = read_key(row) else { return };
        let is_own = node == self.origin.node;
        let is_there = row.value.is_some();
        let (own, others) = self.routes_of(table);
        match (is_own, is_there) {
            (false, true) => {
                // A full table takes no more filters.
                let _ = others.add(node, filter);
                // A node that was removed from the cluster may have subscribers before it has its member row again.
                self.add_peer(now_ms, node);
            }
            (false, false) => others.remove(node, filter),
            (true, true) if !own.has(filter) => self.delete_row(now_ms, &row.key), // a route of an earlier term
            (true, false) if own.has(filter) => self.write_row(now_ms, &row.key, Value::Route),
            (true, _) => {}
        }
    }

    pub(super) const fn routes_of(&mut self, table: u8) -> (&mut OwnRoutes, &mut RoutingTable) {
        match table {
            LIVE_ROUTE => (&mut self.own_live_routes, &mut self.live_routes),
            _ => (&mut self.own_routes, &mut self.routes),
        }
    }
}
