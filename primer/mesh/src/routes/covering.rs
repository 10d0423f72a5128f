//! A bounded set of routes that covers any number of filters.
//!
//! Above [`ROUTES_MAX`] filters, one level in a group of similar filters is replaced with `+`: `home/1/temp`,
//! `home/2/temp` and so on become `home/+/temp`. A message that only matches the broader route costs one unnecessary
//! frame between nodes. No message is missed, because every topic that matches a filter also matches its route. Share
//! group routes are never broadened, because the routes on different nodes must name the same group.

use std::collections::{BTreeMap, BTreeSet};

use super::shared;
use crate::limits::ROUTES_MAX;

/// A change to a node's routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RouteChange {
    /// The other nodes must start sending matching messages.
    Add(String),
    /// No client needs the route anymore.
    Remove(String),
}

/// A class of filters with the same number of levels, which can share a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FilterShape {
    levels: usize,
    /// True for filters that start with `$`. A wildcard in the first level would not match their topics (MQTT 5.0,
    /// 4.7.2).
    is_reserved: bool,
    /// True for filters that end with `#`.
    is_open: bool,
}

/// The clients' filters and the routes that cover them.
#[derive(Debug)]
pub(super) struct CoveringRoutes {
    /// Number of subscriptions per filter.
    filters: BTreeMap<Box<str>, usize>,
    /// Number of filters per route.
    routes: BTreeMap<String, usize>,
    /// The levels that are replaced with `+`, by shape.
    wide: BTreeSet<(FilterShape, usize)>,
    routes_max: usize,
    /// The route count above which routes are merged. This exceeds `routes_max` if many routes cannot be merged, so
    /// that not every new route triggers a scan of all the others.
    next_shortening: usize,
}

impl Default for CoveringRoutes {
    fn default() -> Self {
        Self::with_max(ROUTES_MAX)
    }
}

impl CoveringRoutes {
    /// Creates an empty set that keeps at most about `routes_max` routes.
    pub(super) const fn with_max(routes_max: usize) -> Self {
        Self {
            filters: BTreeMap::new(),
            routes: BTreeMap::new(),
            wide: BTreeSet::new(),
            routes_max,
            next_shortening: routes_max,
        }
    }

    /// Adds a subscription. Returns the route changes, additions first.
    pub(super) fn subscribe(&mut self, filter: &str) -> Vec<RouteChange> {
        if let Some(subscriptions) = self.filters.get_mut(filter) {
            *subscriptions += 1;
            return Vec::new();
        }
        self.filters.insert(filter.into(), 1);
        let route = self.covering_route(filter);
        let filters = self.routes.entry(route.clone()).or_insert(0);
        *filters += 1;
        let is_new = *filters == 1;
        if is_new && self.routes.len() > self.next_shortening {
            let changes = self.merge_routes(&route);
            let left = self.routes.len();
            self.next_shortening = if left > self.routes_max { left + left / 8 } else { self.routes_max };
            return changes;
        }
        if is_new { vec![RouteChange::Add(route)] } else { Vec::new() }
    }

    /// Removes a subscription. Returns the route changes, additions first.
    pub(super) fn unsubscribe(&mut self, filter: &str) -> Vec<RouteChange> {
        let Some(subscriptions) = self.filters.get_mut(filter) else {
            return Vec::new();
        };
        *subscriptions -= 1;
        if *subscriptions > 0 {
            return Vec::new();
        }
        self.filters.remove(filter);
        let route = self.covering_route(filter);
        let Some(filters) = self.routes.get_mut(&route) else {
            return Vec::new();
        };
        *filters -= 1;
        let mut changes = Vec::new();
        if *filters == 0 {
            self.routes.remove(&route);
            changes.push(RouteChange::Remove(route));
        }
        // Use half the limit, so that a node near the limit does not keep changing all of its routes.
        if !self.wide.is_empty() && self.filters.len() <= self.routes_max / 2 {
            self.wide.clear();
            self.next_shortening = self.routes_max;
            changes.splice(0..0, self.rebuild(None));
        }
        changes
    }

    /// Returns true if the route exists.
    pub(super) fn has(&self, route: &str) -> bool {
        self.routes.contains_key(route)
    }

    /// Returns the routes, sorted.
    #[cfg(test)]
    fn iter(&self) -> impl Iterator<Item = &str> {
        self.routes.keys().map(String::as_str)
    }

    /// Returns the route that covers a filter.
    fn covering_route(&self, filter: &str) -> String {
        if shared(filter).is_some() {
            return filter.to_owned();
        }
        let shape = shape_of(filter);
        let is_wide = |level: usize| self.wide.contains(&(shape, level));
        let levels = filter.split('/').enumerate().map(|(at, level)| if is_wide(at) { "+" } else { level });
        levels.collect::<Vec<_>>().join("/")
    }

    /// Replaces levels with `+` until there are few enough routes. `unsent` is a route that no other node knows about
    /// yet.
    fn merge_routes(&mut self, unsent: &str) -> Vec<RouteChange> {
        let before = self.routes.clone();
        while self.routes.len() > self.routes_max
            && let Some(widest) = self.widest()
        {
            self.wide.insert(widest);
            // The changes are computed below.
            let _ = self.rebuild(None);
        }
        let after = std::mem::replace(&mut self.routes, before);
        let changes = self.rebuild(Some(unsent));
        assert_eq!(self.routes.len(), after.len(), "routes must depend only on the filters and the wide levels");
        changes
    }

    /// Recomputes the routes for all filters. Returns the changes, additions first.
    fn rebuild(&mut self, unsent: Option<&str>) -> Vec<RouteChange> {
        let mut routes: BTreeMap<String, usize> = BTreeMap::new();
        for filter in self.filters.keys() {
            *routes.entry(self.covering_route(filter)).or_insert(0) += 1;
        }
        let before = std::mem::replace(&mut self.routes, routes);
        let is_sent = |route: &&String| before.contains_key(*route) && Some(route.as_str()) != unsent;
        let added = self.routes.keys().filter(|route| !is_sent(route)).cloned().map(RouteChange::Add);
        let removed = before.keys().filter(|route| !self.routes.contains_key(*route) && is_sent(route));
        added.chain(removed.cloned().map(RouteChange::Remove)).collect()
    }

    /// Returns the level with the most distinct names within the shape that has the most routes.
    fn widest(&self) -> Option<(FilterShape, usize)> {
        let mut names: BTreeMap<(FilterShape, usize), BTreeSet<&str>> = BTreeMap::new();
        let mut sizes: BTreeMap<FilterShape, usize> = BTreeMap::new();
        for route in self.routes.keys().filter(|route| shared(route).is_none()) {
            let shape = shape_of(route);
            *sizes.entry(shape).or_insert(0) += 1;
            let replaceable = route.split('/').enumerate().filter(|(at, level)| match *level {
                "+" | "#" => false,
                _ => *at > 0 || !shape.is_reserved,
            });
            for (at, level) in replaceable {
                names.entry((shape, at)).or_default().insert(level);
            }
        }
        let size = |(shape, _): &(FilterShape, usize)| sizes.get(shape).copied().unwrap_or(0);
        let candidates = names.iter().filter(|(_, names)| names.len() > 1);
        candidates.max_by_key(|(place, names)| (size(place), names.len())).map(|(place, _)| *place)
    }
}

fn shape_of(filter: &str) -> FilterShape {
    let is_open = filter == "#" || filter.ends_with("/#");
    FilterShape { levels: filter.split('/').count(), is_reserved: filter.starts_with('$'), is_open }
}

#[cfg(test)]
mod tests {
    use primer_core::topic::matches;
    use proptest::prelude::*;

    use super::{RouteChange::*, *};

    #[test]
    fn duplicate_subscriptions_share_one_route() {
        let mut routes = CoveringRoutes::default();
        assert_eq!(routes.subscribe("a/+"), [Add("a/+".to_owned())]);
        assert_eq!(routes.subscribe("a/+"), []);
        assert_eq!(routes.unsubscribe("a/+"), []);
        assert_eq!(routes.unsubscribe("a/+"), [Remove("a/+".to_owned())]);
        assert_eq!(routes.unsubscribe("a/+"), [], "no subscription is left");
    }

    #[test]
    fn similar_filters_merge_above_limit_and_split_at_half() {
        let mut routes = CoveringRoutes::with_max(10);
        let filter = |n: usize| format!("home/{n}/temp");
        (0..10).for_each(|n| assert_eq!(routes.subscribe(&filter(n)).len(), 1));
        let changes = routes.subscribe(&filter(10));
        assert_eq!(
            changes[0],
            Add("home/+/temp".to_owned()),
            "the merged route must be added before the others are removed"
        );
        assert_eq!(changes.len(), 11, "the new filter had no route of its own: {changes:?}");
        assert_eq!(routes.subscribe(&filter(11)), []);
        (6..12).for_each(|n| assert_eq!(routes.unsubscribe(&filter(n)), [], "{n}"));
        let changes = routes.unsubscribe(&filter(5));
        assert_eq!((changes.len(), routes.iter().count()), (6, 5), "{changes:?}");
        assert_eq!(changes.last(), Some(&Remove("home/+/temp".to_owned())));
    }

    proptest! {
        /// Every topic that matches a filter also matches a route, even while other nodes apply the changes one at a
        /// time.
        #[test]
        #[ignore = "slow"]
        fn routes_always_cover_subscribed_filters(
            steps in prop::collection::vec((any::<bool>(), r"(\$s|[ab]|\+)(/([a-f]|\+)){0,3}(/#)?"), 1..60),
            topics in prop::collection::vec(r"(\$s|[ab])(/[a-f]){0,4}", 20),
        ) {
            let mut routes = CoveringRoutes::with_max(5);
            let (mut filters, mut theirs): (Vec<String>, BTreeSet<String>) = Default::default();
            let check = |filters: &[String], theirs: &BTreeSet<String>| {
                for topic in &topics {
                    let is_wanted = filters.iter().any(|filter| matches(filter, topic));
                    assert!(!is_wanted || theirs.iter().any(|route| matches(route, topic)), "{topic}: {theirs:?}");
                }
            };
            for (subscribes, filter) in steps {
                let known = filters.iter().position(|known| *known == filter);
                let changes = match known {
                    Some(at) if !subscribes => {
                        filters.swap_remove(at);
                        routes.unsubscribe(&filter)
                    }
                    _ => routes.subscribe(&filter),
                };
                for change in changes {
                    match &change {
                        Add(route) => prop_assert!(theirs.insert(route.clone()), "{route} was added twice"),
                        Remove(route) => prop_assert!(theirs.remove(route), "removed unknown route {route}"),
                    }
                    check(&filters, &theirs);
                }
                if subscribes || known.is_none() {
                    filters.push(filter);
                }
                check(&filters, &theirs);
                prop_assert!(theirs.iter().map(String::as_str).eq(routes.iter()));
            }
        }
    }
}
