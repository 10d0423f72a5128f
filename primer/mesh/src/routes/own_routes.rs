//! Subscriptions of the clients of this node, as routes for the other nodes.

use std::{collections::BTreeMap, sync::Arc};

use primer_core::scope::Scope;

use super::{
    Readers,
    covering::{CoveringRoutes, RouteChange},
};
use crate::limits::READERS_BYTES_MAX;

/// Subscriptions of the clients, and the routes that they need.
#[derive(Debug, Default)]
pub struct OwnRoutes {
    /// Subscriptions whose clients may read all that matches.
    whole: CoveringRoutes,
    /// Number of the other subscriptions, by filter and scope. Each of these filters is a route of its own.
    scoped: BTreeMap<Box<str>, BTreeMap<Arc<Scope>, usize>>,
}

impl OwnRoutes {
    /// Adds a subscription. Returns the routes whose [readers](Self::readers) may have changed, new routes first.
    pub fn subscribe(&mut self, filter: &str, scope: Option<&Arc<Scope>>) -> Vec<String> {
        let Some(scope) = scope else { return routes_of(self.whole.subscribe(filter)) };
        *self.scoped.entry(filter.into()).or_default().entry(Arc::clone(scope)).or_insert(0) += 1;
        vec![filter.to_owned()]
    }

    /// Removes a subscription, with the scope that it was added with. Returns routes as [`subscribe`](Self::subscribe).
    pub fn unsubscribe(&mut self, filter: &str, scope: Option<&Arc<Scope>>) -> Vec<String> {
        let Some(scope) = scope else { return routes_of(self.whole.unsubscribe(filter)) };
        let Some(scopes) = self.scoped.get_mut(filter) else { return Vec::new() };
        match scopes.get_mut(scope) {
            Some(subscriptions @ 2..) => *subscriptions -= 1,
            _ => drop(scopes.remove(scope)),
        }
        if scopes.is_empty() {
            self.scoped.remove(filter);
        }
        vec![filter.to_owned()]
    }

    /// Returns the readers of a route; `None` if there is no such route.
    #[must_use]
    pub fn readers(&self, route: &str) -> Option<Readers> {
        if self.whole.has(route) {
            return Some(Readers::default());
        }
        let mut readers = Vec::new();
        let mut bytes = 0;
        for scope in self.scoped.get(route)?.keys() {
            bytes += scope.bytes();
            if bytes > READERS_BYTES_MAX {
                return Some(Readers::default());
            }
            readers.push(Arc::clone(scope));
        }
        Some(Readers(readers))
    }

    /// Returns true if there is such a route, and one of its subscribers may read the topic.
    #[must_use]
    pub fn wants(&self, route: &str, topic: &str) -> bool {
        self.readers(route).is_some_and(|readers| readers.may_read(topic))
    }
}

fn routes_of(changes: Vec<RouteChange>) -> Vec<String> {
    changes.into_iter().map(|(RouteChange::Add(route) | RouteChange::Remove(route))| route).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope_of(device: usize) -> Arc<Scope> {
        let mut scope = Scope::default();
        scope.push(true, format!("dev/{device}/#"));
        Arc::new(scope)
    }

    #[test]
    fn a_route_is_for_the_topics_that_any_of_its_subscribers_may_read() {
        let mut routes = OwnRoutes::default();
        let wanted = |routes: &OwnRoutes| [1, 2, 3].map(|device| routes.wants("dev/#", &format!("dev/{device}/t")));
        for device in [1, 2, 2] {
            routes.subscribe("dev/#", Some(&scope_of(device)));
        }
        assert_eq!(wanted(&routes), [true, true, false]);
        routes.subscribe("dev/#", None);
        assert_eq!(wanted(&routes), [true, true, true]);
        routes.unsubscribe("dev/#", None);
        for device in [1, 2] {
            routes.unsubscribe("dev/#", Some(&scope_of(device)));
        }
        assert_eq!(wanted(&routes), [false, true, false]);
        routes.unsubscribe("dev/#", Some(&scope_of(2)));
        assert_eq!(routes.readers("dev/#"), None);
    }

    #[test]
    fn a_route_with_very_many_scopes_is_for_all_topics() {
        let mut routes = OwnRoutes::default();
        for device in 0..1_000 {
            routes.subscribe("dev/#", Some(&scope_of(device)));
        }
        assert_eq!(routes.readers("dev/#"), Some(Readers::default()));
    }
}
