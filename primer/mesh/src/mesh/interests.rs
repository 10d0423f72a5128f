//! Rows of routes: the interests of the local node as rows, and the rows of other nodes as routing tables.

use std::sync::Arc;

use primer_core::scope::Scope;

use super::{LIVE_ROUTE, Mesh, ROUTE, Value, key_of, read_key};
use crate::{
    feed::{Row, RowValue},
    routes::{Interest, OwnRoutes, RoutingTable},
};

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Adds an interest in the topics of a filter, or in those within a scope. Interests are counted.
    pub fn add_interest(&mut self, now_ms: u64, interest: Interest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.change_interest(now_ms, interest, |routes| routes.subscribe(filter, scope));
    }

    /// Removes an interest that was added with the same arguments.
    pub fn remove_interest(&mut self, now_ms: u64, interest: Interest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.change_interest(now_ms, interest, |routes| routes.unsubscribe(filter, scope));
    }

    fn change_interest(&mut self, now_ms: u64, interest: Interest, change: impl FnOnce(&mut OwnRoutes) -> Vec<String>) {
        let table = match interest {
            Interest::All => ROUTE,
            Interest::Live => LIVE_ROUTE,
            Interest::AbsentMember => return drop(change(&mut self.absent_members)),
        };
        for route in change(self.routes_of(table).0) {
            self.update_route(now_ms, table, &route);
        }
    }

    /// Makes the row of an own route say what the subscribers need.
    fn update_route(&mut self, now_ms: u64, table: u8, route: &str) {
        let key = key_of(table, self.origin.node, route);
        match self.routes_of(table).0.readers(route).map(Value::Route) {
            wanted if wanted.as_ref() == self.feed.get(&key) => {}
            Some(value) => self.write_row(now_ms, &key, value),
            None => self.delete_row(now_ms, &key),
        }
    }

    pub(super) fn on_route(&mut self, now_ms: u64, row: &Row<Value<V>>) {
        let Some((table @ (ROUTE | LIVE_ROUTE), node, route)) = read_key(row) else { return };
        if node == self.origin.node {
            // The row is of an earlier term, or of a node that has removed this one.
            return self.update_route(now_ms, table, route);
        }
        let Some(Value::Route(readers)) = &row.value else { return self.routes_of(table).1.remove(node, route) };
        // A full table takes no more filters.
        let _ = self.routes_of(table).1.add(node, route, readers.clone());
        // A node that was removed from the cluster may have subscribers before it has its member row again.
        self.add_peer(now_ms, node);
    }

    pub(super) const fn routes_of(&mut self, table: u8) -> (&mut OwnRoutes, &mut RoutingTable) {
        match table {
            LIVE_ROUTE => (&mut self.own_live_routes, &mut self.live_routes),
            _ => (&mut self.own_routes, &mut self.routes),
        }
    }
}
