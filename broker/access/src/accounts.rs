//! Accounts: a cluster's users and ACL rules, managed at runtime through commands.
//!
//! Each fact is a separate table entry, so that changes made on both sides of a partition merge individually.
//!
//! ```text
//! user/NAME        hash of the password, as in a password file
//! rule/JSON        1; the key has the rule
//! discard/ID/NAME  1, until node ID has discarded the sessions of a deleted user
//! require/login    1, while clients need a user name and a password
//! require/rule     1, while clients may do only what a rule allows
//! ```

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    acl::{self, Access, Acl, RuleError},
    passwords::{Hash, Passwords},
};

/// Prefix of the keys of users.
pub const USER: &str = "user/";

/// Prefix of the keys of rules.
pub const RULE: &str = "rule/";

/// Key of the entry that is present while clients need a user name and a password.
pub const REQUIRE_LOGIN: &str = "require/login";

/// Key of the entry that is present while clients may do only what a rule allows.
pub const REQUIRE_RULE: &str = "require/rule";

/// Value of the entries whose key says everything.
pub const PRESENT: &str = "1";

/// Users, rules and switches of the accounts.
#[derive(Debug, Default)]
pub struct AccountSet {
    /// Users with their hashes.
    pub users: Arc<Passwords>,
    /// Rules, in the order of their keys.
    pub acl: Arc<Acl>,
    /// True if clients need a user name and a password, unless their listener says otherwise.
    pub requires_login: bool,
    /// True if clients may do only what a rule allows.
    pub requires_rule: bool,
}

impl AccountSet {
    /// Reads the entries of the table. Leaves out entries that this version does not know.
    #[must_use]
    pub fn read(entries: &[(String, Vec<u8>)]) -> Self {
        let mut users = BTreeMap::new();
        let mut hashes = Vec::new();
        let mut acl = Acl::default();
        let mut accounts = Self::default();
        for (key, value) in entries {
            if let Some(name) = key.strip_prefix(USER) {
                users.extend(Hash::parse(&String::from_utf8_lossy(value)).map(|hash| (name.into(), hash)));
                hashes.extend_from_slice(value);
            } else if let Some(rule) = key.strip_prefix(RULE)
                && let Ok(rule) = serde_json::from_str::<AclRule>(rule)
                && rule.check().is_ok()
            {
                acl.add(rule);
            }
            accounts.requires_login |= key == REQUIRE_LOGIN;
            accounts.requires_rule |= key == REQUIRE_RULE;
        }
        Self { users: Arc::new(Passwords::of(users, &hashes)), acl: Arc::new(acl), ..accounts }
    }

    /// Returns the rules.
    pub fn rules(&self) -> impl Iterator<Item = &AclRule> {
        self.acl.lines().iter().map(|line| &line.rule)
    }

    /// Returns a rule that leaves `rule` nothing to decide, because it says the same or denies all its topics.
    #[must_use]
    pub fn overriding(&self, rule: &AclRule) -> Option<&AclRule> {
        let name = rule.name.as_deref().unwrap_or_default();
        // A client whose names are the placeholders themselves represents every client that a pattern applies to.
        let username = match rule.who {
            AclSubject::User => Some(name),
            AclSubject::Anonymous => None,
            AclSubject::Group | AclSubject::Everybody => Some("%u"),
        };
        let groups = Vec::from_iter((rule.who == AclSubject::Group).then(|| name.to_owned()));
        let client = acl::AclClient { client_id: "%c", username, groups: &groups };
        let covering = |access| self.acl.covering_line(client, access, &rule.topic);
        covering(Access::Deny).or_else(|| covering(rule.access)).map(|line| &line.rule)
    }
}

/// Returns the key of a user's entry.
#[must_use]
pub fn user_key(name: &str) -> String {
    format!("{USER}{name}")
}

/// Access control rule that grants or denies access to topics. Equivalent to a line in an ACL file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AclRule {
    /// Which clients the rule applies to.
    pub who: AclSubject,
    /// User or group name. Required for user and group rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Access that the rule grants or denies.
    pub access: Access,
    /// Topic filter. In `group` and `everybody` rules, `%u` expands to the user name and `%c` to the client ID.
    pub topic: String,
}

/// Clients to which a rule applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum AclSubject {
    /// Clients authenticated as a specific user.
    User,
    /// Members of a group.
    Group,
    /// Unauthenticated clients.
    Anonymous,
    /// All clients.
    Everybody,
}

impl AclSubject {
    /// Returns the name in commands.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Group => "group",
            Self::Anonymous => "anonymous",
            Self::Everybody => "everybody",
        }
    }
}

/// Reason for refusing a rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AclRuleError {
    /// A user or a group has no name.
    #[error("`name` is required for user and group rules")]
    NoName,
    /// The rule has a name, and is for no user and no group.
    #[error("`name` is only allowed in user and group rules")]
    NeedlessName,
    /// The name has a control character.
    #[error("`name` must not contain control characters")]
    ControlCharacter,
    /// The topic has a placeholder that would not be replaced.
    #[error("%u and %c are only allowed in rules that apply to a group or to everybody")]
    Placeholder,
    /// The topic is invalid.
    #[error(transparent)]
    Topic(#[from] RuleError),
}

impl AclRule {
    /// Returns the key of the rule's entry.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{RULE}{}", serde_json::to_string(self).unwrap_or_default())
    }

    /// Checks the rule.
    ///
    /// # Errors
    /// Returns the first fault.
    pub fn check(&self) -> Result<(), AclRuleError> {
        let needs_name = matches!(self.who, AclSubject::User | AclSubject::Group);
        match self.name.as_deref() {
            None | Some("") if needs_name => return Err(AclRuleError::NoName),
            Some(_) if !needs_name => return Err(AclRuleError::NeedlessName),
            Some(name) if name.contains(char::is_control) => return Err(AclRuleError::ControlCharacter),
            _ => {}
        }
        if !self.is_pattern() && acl::has_placeholders(&self.topic) {
            return Err(AclRuleError::Placeholder);
        }
        Ok(acl::check_topic(&self.topic)?)
    }

    /// Returns true if the rule is a `pattern` line in an ACL file, and false for a `topic` line.
    pub(crate) const fn is_pattern(&self) -> bool {
        matches!(self.who, AclSubject::Group | AclSubject::Everybody)
    }
}

/// Writes the rule as the arguments of `primer acl create`.
impl fmt::Display for AclRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The flag has the same name as the subject in JSON.
        let flag = self.who.name();
        write!(f, "--{flag}")?;
        if let Some(name) = &self.name {
            write!(f, " {name}")?;
        }
        write!(f, " {} '{}'", self.access.name(), self.topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(user: Option<&str>, access: Access, topic: &str) -> AclRule {
        let who = if user.is_some() { AclSubject::User } else { AclSubject::Everybody };
        AclRule { who, name: user.map(str::to_owned), access, topic: topic.to_owned() }
    }

    #[test]
    fn rule_is_overridden_by_broader_rule_or_deny() {
        let home = rule(Some("ann"), Access::Both, "home/#");
        let till = rule(None, Access::Deny, "shop/%u/till");
        let accounts = AccountSet::read(&[&home, &till].map(|rule| (rule.key(), PRESENT.into())));
        for (new, expected) in [
            (rule(Some("ann"), Access::Read, "home/+/lamp"), Some(&home)),
            (rule(Some("ann"), Access::Deny, "home/safe"), None),
            (rule(Some("bob"), Access::Read, "home/lamp"), None),
            (rule(None, Access::Read, "home/lamp"), None),
            (rule(Some("bob"), Access::Write, "shop/bob/till"), Some(&till)),
            (rule(None, Access::Write, "shop/%u/till"), Some(&till)),
            (rule(None, Access::Write, "shop/+/till"), None),
        ] {
            assert_eq!(accounts.overriding(&new), expected, "{new}");
        }
    }
}
