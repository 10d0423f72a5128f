//! Turns this node's client subscriptions into routes for the other nodes.

use std::{collections::BTreeMap, sync::Arc};

use primer_core::scope::Scope;

use super::{
    Readers,
    covering::{CoveringRoutes, RouteChange},
};
use crate::limits::READERS_BYTES_MAX;

/// The local clients' subscriptions and the routes that they need.
#[derive(Debug, Default)]
pub struct OwnRoutes {
    /// Subscriptions whose clients may read every matching topic.
    whole: CoveringRoutes,
    /// Counts of the remaining subscriptions, by filter and scope. Each of these filters is its own route.
    scoped: BTreeMap<Box<str>, BTreeMap<Arc<Scope>, usize>>,
}

impl OwnRoutes {
    /// Adds a subscription. Returns the routes whose [readers](Self::readers) may have changed, new routes first.
    pub fn subscribe(&mut self, filter: &str, scope: Option<&Arc<Scope>>) -> Vec<String> {
        let Some(scope) = scope else { return changed_routes(self.whole.subscribe(filter)) };
        *self.scoped.entry(filter.into()).or_default().entry(Arc::clone(scope)).or_insert(0) += 1;
        vec![filter.to_owned()]
    }

    /// Removes a subscription, given the scope that it was added with. Returns routes like
    /// [`subscribe`](Self::subscribe) does.
    pub fn unsubscribe(&mut self, filter: &str, scope: Option<&Arc<Scope>>) -> Vec<String> {
        let Some(scope) = scope else { return changed_routes(self.whole.unsubscribe(filter)) };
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

    /// Returns a route's readers, or `None` if the route does not exist.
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

    /// Returns true if the route exists and one of its subscribers may read the topic.
    #[must_use]
    pub fn wants(&self, route: &str, topic: &str) -> bool {
        self.readers(route).is_some_and(|readers| readers.may_read(topic))
    }
}

fn changed_routes(changes: Vec<RouteChange>) -> Vec<String> {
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
    fn route_covers_union_of_subscriber_scopes() {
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
    fn route_with_too_many_scopes_covers_all_topics() {
        let mut routes = OwnRoutes::default();
        for device in 0..1_000 {
            routes.subscribe("dev/#", Some(&scope_of(device)));
        }
        assert_eq!(routes.readers("dev/#"), Some(Readers::default()));
    }
}
