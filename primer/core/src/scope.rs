//! Topics that a subscriber may read, in a form that needs neither its name nor the access rules of its node.

use crate::topic;

/// Bytes charged for a rule beside its filter.
const RULE_BYTES: usize = 48;

/// Set of topics. The first rule that matches a topic decides, and a topic without a rule is not in the set.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    /// Rules in the order of precedence.
    pub rules: Vec<ScopeRule>,
}

/// Rule of a [`Scope`].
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

    /// Returns the approximate memory of the scope in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.rules.iter().map(|rule| RULE_BYTES + rule.filter.len()).sum::<usize>()
    }
}
