//! Rights of a client with a [`Grant`], from the rules of the grant and of the ACL file.
//!
//! 1. A superuser may do everything.
//! 2. A `deny` of the ACL file denies.
//! 3. The first matching rule of the grant decides.
//! 4. The ACL file decides, unless the rules of the grant are complete. Without a file, a grant with rules denies, and
//!    a grant without rules leaves the decision to the caller.

use primer_core::{scope::Scope, topic};

use crate::{
    acl::{Acl, Client, Reading, filter},
    grant::{Grant, GrantRule, Operation},
};

/// Rights of a client with a grant. The methods return `None` if there are no rules at all.
#[derive(Debug, Clone, Copy)]
pub struct Rights<'a> {
    /// ACL file, if any.
    pub acl: Option<&'a Acl>,
    /// Names and groups of the client.
    pub client: Client<'a>,
    /// Bound grant of the client.
    pub grant: &'a Grant,
}

impl Rights<'_> {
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
    pub fn reading(&self, filter: &str) -> Option<Reading> {
        if self.grant.is_superuser {
            return Some(Reading::All);
        }
        let by_file = |acl: &Acl| acl.reading(self.client, filter);
        let Some(rules) = &self.grant.rules else { return self.acl.map(by_file) };
        let mut is_any_allowed = false;
        let mut is_any_denied = false;
        let mut rest = None;
        for rule in rules.iter().filter(|rule| rule.action != Operation::Publish) {
            if covers_subscription(rule, filter) {
                rest = Some(if rule.allows { Reading::All } else { Reading::None });
                break;
            }
            if !is_for_one_filter(rule) && filter::overlap(&rule.topic, filter) {
                *(if rule.allows { &mut is_any_allowed } else { &mut is_any_denied }) = true;
            }
        }
        let reading = match rest.or_else(|| self.fallback().map(by_file)).unwrap_or(Reading::None) {
            Reading::All if is_any_denied => Reading::Some,
            Reading::None if is_any_allowed => Reading::Some,
            reading => reading,
        };
        Some(self.acl.map_or(reading, |acl| reading.min(acl.undenied(self.client, filter))))
    }

    /// Returns the topics of `filter` that the client may read, like [`Acl::scope`]. `None` also for a superuser.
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
        for rule in rules.iter().filter(|rule| is_about_deliveries(rule) && filter::overlap(&rule.topic, filter)) {
            scope.push(rule.allows, &rule.topic);
        }
        if let Some(acl) = self.fallback() {
            acl.push_grants(self.client, filter, &mut scope);
        }
        Some(scope)
    }

    /// Returns the part of the grant that denies a subscription, or a publish at QoS 0 without the retain flag. `None`
    /// if the ACL file is responsible for the denial.
    #[must_use]
    pub fn explain(&self, topic: &str, is_write: bool) -> Option<String> {
        if self.acl.is_some_and(|acl| acl.undenied(self.client, topic) == Reading::None) {
            return None;
        }
        let issuer = self.grant.issuer;
        let verb = if is_write { "write" } else { "read" };
        let decides = |rule: &&GrantRule| match is_write {
            true => matches_publish(rule, topic, 0, false),
            false => rule.action != Operation::Publish && covers_subscription(rule, topic),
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

    /// Returns the ACL file if the file decides about topics that no rule of the grant matches.
    fn fallback(&self) -> Option<&Acl> {
        self.acl.filter(|_| !self.grant.is_complete)
    }
}

/// Returns true for a rule such as `eq a/#`, which is about a subscription and not about the matching topics.
fn is_for_one_filter(rule: &GrantRule) -> bool {
    rule.is_literal && rule.topic.contains(['+', '#'])
}

fn covers_subscription(rule: &GrantRule, filter: &str) -> bool {
    if rule.is_literal { rule.topic == filter } else { filter::covers(&rule.topic, filter) }
}

fn matches_publish(rule: &GrantRule, topic: &str, qos: u8, retain: bool) -> bool {
    rule.action != Operation::Subscribe
        && rule.qos_bits.is_none_or(|bits| bits.checked_shr(qos.into()).is_some_and(|bits| bits & 1 == 1))
        && rule.retain.is_none_or(|wanted| wanted == retain)
        && !is_for_one_filter(rule)
        && topic::matches(&rule.topic, topic)
}

fn matches_delivery(rule: &GrantRule, topic: &str) -> bool {
    is_about_deliveries(rule) && topic::matches(&rule.topic, topic)
}

/// `allow eq a/#` lets the messages of the subscription through. `deny eq #` forbids only the subscription.
fn is_about_deliveries(rule: &GrantRule) -> bool {
    rule.action != Operation::Publish && (rule.allows || !is_for_one_filter(rule))
}

#[cfg(test)]
mod tests;
