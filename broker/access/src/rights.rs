//! Permissions of a client with a [`Grant`], combining the grant's rules with the ACL file.
//!
//! 1. A superuser may do anything.
//! 2. A matching `deny` in the ACL file denies access.
//! 3. Otherwise, the first matching rule in the grant wins.
//! 4. Otherwise, the ACL file decides, unless the grant's rules are complete. If there is no file, a grant with rules
//!    denies access, and a grant without rules leaves the decision to the caller.

use primer_core::{scope::Scope, topic};

use crate::{
    acl::{Acl, AclClient, ReadCoverage, filter},
    grant::{Grant, GrantOperation, GrantRule},
};

/// Permissions of a client with a grant. The methods return `None` if there are no rules at all.
#[derive(Debug, Clone, Copy)]
pub struct ClientPermissions<'a> {
    /// The ACL file, if there is one.
    pub acl: Option<&'a Acl>,
    /// The client's names and groups.
    pub client: AclClient<'a>,
    /// The client's bound grant.
    pub grant: &'a Grant,
}

impl ClientPermissions<'_> {
    /// Returns true if the client may publish to the topic with this QoS (0 to 2) and retain flag.
    #[must_use]
    pub fn may_write(&self, topic: &str, qos: u8, retain: bool) -> Option<bool> {
        self.decide(topic, |rule| matches_publish(rule, topic, qos, retain), |acl| acl.may_write(self.client, topic))
    }

    /// Returns true if the client may receive messages with this topic.
    #[must_use]
    pub fn may_read(&self, topic: &str) -> Option<bool> {
        self.decide(topic, |rule| matches_delivery(rule, topic), |acl| acl.may_read(self.client, topic))
    }

    /// Returns the extent to which the client may read the topics that match `filter`, like [`Acl::reading`].
    #[must_use]
    pub fn reading(&self, filter: &str) -> Option<ReadCoverage> {
        if self.grant.is_superuser {
            return Some(ReadCoverage::All);
        }
        let by_file = |acl: &Acl| acl.reading(self.client, filter);
        let Some(rules) = &self.grant.rules else { return self.acl.map(by_file) };
        let mut is_any_allowed = false;
        let mut is_any_denied = false;
        let mut rest = None;
        for rule in rules.iter().filter(|rule| rule.action != GrantOperation::Publish) {
            if covers_subscription(rule, filter) {
                rest = Some(if rule.allows { ReadCoverage::All } else { ReadCoverage::None });
                break;
            }
            if !is_exact_filter_rule(rule) && filter::overlap(&rule.topic, filter) {
                *(if rule.allows { &mut is_any_allowed } else { &mut is_any_denied }) = true;
            }
        }
        let reading = match rest.or_else(|| self.fallback().map(by_file)).unwrap_or(ReadCoverage::None) {
            ReadCoverage::All if is_any_denied => ReadCoverage::Some,
            ReadCoverage::None if is_any_allowed => ReadCoverage::Some,
            reading => reading,
        };
        Some(self.acl.map_or(reading, |acl| reading.min(acl.readable_after_denials(self.client, filter))))
    }

    /// Returns the topics under `filter` that the client may read, like [`Acl::scope`]. Also returns `None` for a
    /// superuser.
    #[must_use]
    pub fn scope(&self, filter: &str) -> Option<Scope> {
        if self.grant.is_superuser {
            return None;
        }
        let Some(rules) = &self.grant.rules else { return self.acl.map(|acl| acl.scope(self.client, filter)) };
        let mut scope = Scope::default();
        if let Some(acl) = self.acl {
            acl.push_denials(self.client, filter, &mut scope);
        }
        for rule in rules.iter().filter(|rule| applies_to_deliveries(rule) && filter::overlap(&rule.topic, filter)) {
            scope.push(rule.allows, &rule.topic);
        }
        if let Some(acl) = self.fallback() {
            acl.push_grants(self.client, filter, &mut scope);
        }
        Some(scope)
    }

    /// Describes the part of the grant that denies a subscription, or a non-retained QoS 0 publish. Returns `None` if
    /// the denial comes from the ACL file.
    #[must_use]
    pub fn explain(&self, topic: &str, is_write: bool) -> Option<String> {
        if self.acl.is_some_and(|acl| acl.readable_after_denials(self.client, topic) == ReadCoverage::None) {
            return None;
        }
        let issuer = self.grant.issuer;
        let verb = if is_write { "write" } else { "read" };
        let decides = |rule: &&GrantRule| match is_write {
            true => matches_publish(rule, topic, 0, false),
            false => rule.action != GrantOperation::Publish && covers_subscription(rule, topic),
        };
        match self.grant.rules.as_ref()?.iter().find(decides).filter(|rule| !rule.allows) {
            Some(rule) => Some(format!("rule from {issuer}: {rule}")),
            None => self.fallback().is_none().then(|| format!("no rule from {issuer} grants {verb} access")),
        }
    }

    fn decide(&self, topic: &str, matches: impl Fn(&GrantRule) -> bool, ask: impl Fn(&Acl) -> bool) -> Option<bool> {
        if self.grant.is_superuser {
            return Some(true);
        }
        let Some(rules) = &self.grant.rules else { return self.acl.map(ask) };
        Some(match rules.iter().find(|rule| matches(rule)) {
            Some(rule) => rule.allows && !self.acl.is_some_and(|acl| acl.denies(self.client, topic)),
            None => self.fallback().is_some_and(ask),
        })
    }

    /// Returns the ACL file if it applies to topics that no rule in the grant matches.
    fn fallback(&self) -> Option<&Acl> {
        self.acl.filter(|_| !self.grant.is_complete)
    }
}

/// Returns true for a rule such as `eq a/#`, which applies to that exact subscription rather than to the topics it
/// matches.
fn is_exact_filter_rule(rule: &GrantRule) -> bool {
    rule.is_literal && rule.topic.contains(['+', '#'])
}

fn covers_subscription(rule: &GrantRule, filter: &str) -> bool {
    if rule.is_literal { rule.topic == filter } else { filter::covers(&rule.topic, filter) }
}

fn matches_publish(rule: &GrantRule, topic: &str, qos: u8, retain: bool) -> bool {
    rule.action != GrantOperation::Subscribe
        && rule.qos_bits.is_none_or(|bits| bits.checked_shr(qos.into()).is_some_and(|bits| bits & 1 == 1))
        && rule.retain.is_none_or(|wanted| wanted == retain)
        && !is_exact_filter_rule(rule)
        && topic::matches(&rule.topic, topic)
}

fn matches_delivery(rule: &GrantRule, topic: &str) -> bool {
    applies_to_deliveries(rule) && topic::matches(&rule.topic, topic)
}

/// `allow eq a/#` also allows delivery of the subscription's messages. `deny eq #` only forbids the subscription.
fn applies_to_deliveries(rule: &GrantRule) -> bool {
    rule.action != GrantOperation::Publish && (rule.allows || !is_exact_filter_rule(rule))
}

#[cfg(test)]
mod tests;
