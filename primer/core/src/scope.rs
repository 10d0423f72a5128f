//! The topics that a subscriber may read, in a form that requires neither its name nor its node's ACL rules.

use crate::topic;

/// Bytes charged per rule, in addition to its filter.
const RULE_BYTES: usize = 48;

/// A set of topics. The first matching rule decides; a topic that matches no rule is not in the set.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    /// Rules in order of precedence.
    pub rules: Vec<ScopeRule>,
}

/// A rule in a [`Scope`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScopeRule {
    /// True if the matching topics are in the scope.
    pub allows: bool,
    /// Topic filter.
    pub filter: String,
}

impl Scope {
    /// Appends a rule.
    pub fn push(&mut self, allows: bool, filter: impl Into<String>) {
        self.rules.push(ScopeRule { allows, filter: filter.into() });
    }

    /// Returns true if the topic is in the scope.
    #[must_use]
    pub fn contains(&self, topic: &str) -> bool {
        self.rules.iter().find(|rule| topic::matches(&rule.filter, topic)).is_some_and(|rule| rule.allows)
    }

    /// Returns the scope's approximate memory usage in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.rules.iter().map(|rule| RULE_BYTES + rule.filter.len()).sum::<usize>()
    }
}
