//! A set of topic filters stored as a tree of levels, so that a lookup is as fast with ten thousand rules as with a
//! few.

use std::collections::BTreeMap;
use std::str::Split;

/// A set of valid filters from an ACL file. Validation limits their depth, which bounds the recursion.
#[derive(Debug, Clone, Default)]
pub(super) struct AclFilters(FilterNode);

/// All filters with a common prefix. `+` and `#` are stored like other levels. Only the root can be empty.
#[derive(Debug, Clone, Default)]
struct FilterNode {
    ends: bool,
    next: BTreeMap<Box<str>, FilterNode>,
}

/// How a filter in the set relates to another filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FilterRelation {
    /// Some topic matches both filters.
    Overlaps,
    /// The filter in the set matches every topic that the other filter matches.
    Covers,
}

impl AclFilters {
    pub(super) fn insert(&mut self, filter: &str) {
        let mut node = &mut self.0;
        for level in filter.split('/') {
            node = node.next.entry(level.into()).or_default();
        }
        node.ends = true;
    }

    /// Returns true if a filter in the set matches the topic.
    pub(super) fn match_topic(&self, topic: &str) -> bool {
        // A topic is a filter without wildcards, so a filter that matches the topic also covers it.
        self.cover(topic)
    }

    /// Returns true if a single filter in the set matches every topic that `filter` matches.
    pub(super) fn cover(&self, filter: &str) -> bool {
        self.0.has_relation(filter.split('/'), true, FilterRelation::Covers)
    }

    /// Returns true if some topic matches both `filter` and a filter in the set.
    pub(super) fn overlap(&self, filter: &str) -> bool {
        self.0.has_relation(filter.split('/'), true, FilterRelation::Overlaps)
    }

    /// Returns all filters in the set.
    pub(super) fn all(&self) -> Vec<String> {
        let mut all = Vec::new();
        self.0.collect(&mut Vec::new(), &mut all);
        all
    }
}

impl FilterNode {
    /// Appends the filters under this node, whose prefix is `path`.
    fn collect<'n>(&'n self, path: &mut Vec<&'n str>, all: &mut Vec<String>) {
        if self.ends {
            all.push(path.join("/"));
        }
        for (level, node) in &self.next {
            path.push(level);
            node.collect(path, all);
            path.pop();
        }
    }

    /// Returns true if a filter under this node has the relation `how` to the other filter's remaining levels.
    fn has_relation(&self, mut levels: Split<'_, char>, is_first: bool, how: FilterRelation) -> bool {
        let has_rest = self.next.contains_key("#");
        let Some(level) = levels.next() else { return self.ends || has_rest };
        let rest_matches = |node: &Self| node.has_relation(levels.clone(), false, how);
        // Filters that begin with a wildcard do not match topics that begin with `$` [MQTT-4.7.2-1].
        let is_hidden = |name: &str| is_first && name.starts_with('$');
        match (level, how) {
            ("#", FilterRelation::Covers) => has_rest,
            // `#` also matches the parent level (`a/#` matches `a`), and every level below.
            ("#", FilterRelation::Overlaps) => self.ends || self.next.keys().any(|name| !is_hidden(name)),
            ("+", FilterRelation::Overlaps) => {
                has_rest || self.next.iter().any(|(name, node)| !is_hidden(name) && rest_matches(node))
            }
            _ => {
                let by_wildcard = || has_rest || self.next.get("+").is_some_and(rest_matches);
                (level != "+" && self.next.get(level).is_some_and(rest_matches)) || (!is_hidden(level) && by_wildcard())
            }
        }
    }
}
