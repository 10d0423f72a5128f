//! ACL files in mosquitto's format, which define the topics that clients may read and write.
//!
//! ```text
//! # for clients without a user name
//! topic read public/#
//!
//! user alice
//! topic readwrite alice/#
//! topic deny alice/secret/+
//!
//! # for everybody
//! pattern write sensor/%u/data
//! pattern readwrite device/%c/#
//!
//! group pumps
//! topic read plant/mode
//! pattern write pumps/%u/#
//! ```
//! - `topic [read|write|readwrite|deny] TOPIC` is a rule for the preceding `user`, or for anonymous clients if there is
//!   no `user` line yet. The default access is `readwrite`. TOPIC may contain wildcards, and also spaces if the access
//!   type is specified.
//! - `pattern` is a rule for all clients, even after a `user` line. `%c` expands to the client ID and `%u` to the user
//!   name.
//! - `group NAME`, which mosquitto doesn't have, restricts both kinds of rule to the group's members, until the next
//!   `user` or `group` line.
//! - Access is denied unless a rule matches. `deny` takes precedence over all other rules, regardless of order.
//! - A topic that starts with `$` requires a rule that starts with a literal `$`.
//! - A rule grants nothing to a client if the name that replaces `%c` or `%u` contains `+`, `#` or `/`, because the
//!   rule would match more topics than intended. A `deny` with such a name still applies.
//! - Blank lines and lines that begin with `#` are skipped.
//!
//! This is stricter than mosquitto in three ways: there, a `pattern deny` does not override the user's `topic` rules, a
//! name containing `/` can match two levels, and `%c` can supply a topic's leading `$`. It is less strict in one way:
//! in mosquitto, a `+` or `#` in either name disables all patterns, even those that do not use that name.

pub(crate) mod filter;
mod filters;

use std::{borrow::Cow, collections::BTreeMap};

use primer_core::{
    scope::Scope,
    topic::{self, TopicError},
};
use primer_diagnostic::Hint;
use serde::{Deserialize, Serialize};

use self::filters::AclFilters;
use crate::{
    accounts::{AclRule, AclSubject},
    limits::{FILE_BYTES_MAX, RULE_LEVELS_MAX},
};

/// Maximum number of characters of a line in an error message.
const SHOWN_CHARS_MAX: usize = 200;

/// Characters that make a pattern match more topics. Names with these characters are not inserted
/// into rules that grant access.
pub(crate) const WIDE: [char; 3] = ['+', '#', '/'];

/// Reason for refusing an ACL file. No rule of the file is loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AclError {
    /// The file is too long.
    #[error("ACL file exceeds {FILE_BYTES_MAX} bytes")]
    TooLong,
    /// A line is invalid.
    #[error("line {line}: \"{text}\": {why}")]
    Line {
        /// Line number, starting at 1.
        line: usize,
        /// The line, or its beginning.
        text: String,
        /// Error in the line.
        why: RuleError,
    },
}

/// Error in a line of an ACL file, with the allowed syntax.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RuleError {
    /// The line is not UTF-8.
    #[error("invalid UTF-8")]
    NotUtf8,
    /// The first word is unknown.
    #[error("line must start with `user`, `group`, `topic`, `pattern` or `#`")]
    Word,
    /// `user` without a name.
    #[error("missing user name, expected `user NAME`")]
    NoUser,
    /// `group` without a name.
    #[error("missing group name, expected `group NAME`")]
    NoGroup,
    /// A rule without a topic.
    #[error("missing topic, expected `topic [read|write|readwrite|deny] TOPIC`")]
    NoTopic,
    /// The access is unknown.
    #[error("access type must be read, write, readwrite or deny, got {0:?}")]
    Access(String),
    /// The topic is not a valid filter.
    #[error("invalid topic filter: {0}")]
    Topic(TopicError),
    /// The topic has too many levels.
    #[error("topic filter must have at most {RULE_LEVELS_MAX} levels")]
    TooDeep,
}

impl Hint for AclError {
    fn hint(&self) -> Option<String> {
        matches!(self, Self::Line { why: RuleError::Access(_), .. })
            .then(|| "if the topic contains spaces, put an access type before it".to_owned())
    }
}

/// The client whose rights are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AclClient<'a> {
    /// Client identifier.
    pub client_id: &'a str,
    /// User name, if any.
    pub username: Option<&'a str>,
    /// Groups in which the client is a member.
    pub groups: &'a [String],
}

/// Extent to which a client may read the topics that match a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadCoverage {
    /// No topic.
    None,
    /// Possibly some topics: the caller must check each topic.
    Some,
    /// All topics.
    All,
}

/// Access that a rule grants or denies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Access {
    /// Allows subscribing and receiving messages.
    Read,
    /// Allows publishing.
    Write,
    /// Allows both subscribing and publishing.
    #[serde(rename = "readwrite")]
    Both,
    /// Denies all access, overriding any other rule.
    Deny,
}

impl Access {
    /// All kinds of access.
    pub const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Both, Self::Deny];

    /// Returns the access that a word of an ACL file names.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|access| access.name() == word)
    }

    /// Returns the word in an ACL file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Both => "readwrite",
            Self::Deny => "deny",
        }
    }

    fn includes(self, other: Self) -> bool {
        self == other || self == Self::Both && other != Self::Deny
    }

    const fn allows(self, right: Right) -> bool {
        match self {
            Self::Both => true,
            Self::Read => matches!(right, Right::Read),
            Self::Write => matches!(right, Right::Write),
            Self::Deny => false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Right {
    Read,
    Write,
}

/// Rules of one user, or rules for all clients that do not contain a name.
#[derive(Debug, Clone, Default)]
struct AclRules {
    read: AclFilters,
    write: AclFilters,
    deny: AclFilters,
}

impl AclRules {
    fn insert(&mut self, access: Access, filter: &str) {
        if access == Access::Deny {
            return self.deny.insert(filter);
        }
        if access.allows(Right::Read) {
            self.read.insert(filter);
        }
        if access.allows(Right::Write) {
            self.write.insert(filter);
        }
    }

    const fn of(&self, right: Right) -> &AclFilters {
        match right {
            Right::Read => &self.read,
            Right::Write => &self.write,
        }
    }
}

/// A rule that contains `%c` or `%u`.
#[derive(Debug, Clone)]
struct Pattern {
    access: Access,
    text: Box<str>,
}

impl Pattern {
    /// Returns the rule as a filter for this client, or `None` if the rule does not apply to the client.
    fn of(&self, client: AclClient<'_>) -> Option<Cow<'_, str>> {
        let is_grant = self.access != Access::Deny;
        let mut text = Cow::Borrowed(&*self.text);
        let has_id = text.contains("%c");
        let has_user = text.contains("%u");
        let username = if has_user { client.username? } else { "" };
        if is_grant && ((has_id && client.client_id.contains(WIDE)) || (has_user && username.contains(WIDE))) {
            return None;
        }
        if has_id || has_user {
            text = Cow::Owned(substitute(&text, client.client_id, username));
        }
        Some(text)
    }

    /// Returns the filter for this client if the rule grants `right`. Rules without a leading `$` grant nothing
    /// if `asked` begins with `$`.
    fn grant(&self, client: AclClient<'_>, right: Right, asked: &str) -> Option<Cow<'_, str>> {
        let is_hidden = asked.starts_with('$') && !self.text.starts_with('$');
        if !self.access.allows(right) || is_hidden { None } else { self.of(client) }
    }

    fn deny(&self, client: AclClient<'_>) -> Option<Cow<'_, str>> {
        if self.access == Access::Deny { self.of(client) } else { None }
    }
}

/// Returns true if a topic has a placeholder for a name.
pub(crate) fn has_placeholders(text: &str) -> bool {
    text.contains("%c") || text.contains("%u")
}

/// Inserts the names in a single pass, so that a `%u` in a client identifier is not replaced.
pub(crate) fn substitute(text: &str, client_id: &str, username: &str) -> String {
    let mut out = String::with_capacity(text.len() + client_id.len() + username.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('%') {
        out.push_str(before);
        let (name, after) = match after.as_bytes().first() {
            Some(b'c') => (client_id, after.get(1..)),
            Some(b'u') => (username, after.get(1..)),
            _ => ("%", Some(after)),
        };
        out.push_str(name);
        rest = after.unwrap_or_default();
    }
    out.push_str(rest);
    out
}

/// Rules of an ACL file. An empty file refuses all access.
#[derive(Debug, Clone, Default)]
pub struct Acl {
    /// Rules for clients without a user name.
    nameless: AclRules,
    users: BTreeMap<Box<str>, AclRules>,
    /// Rules for all clients without `%c` and `%u`.
    all_clients: AclRules,
    patterns: Vec<Pattern>,
    groups: BTreeMap<Box<str>, GroupRules>,
    lines: Vec<AclLine>,
}

/// Rules for the members of a group.
#[derive(Debug, Clone, Default)]
struct GroupRules {
    rules: AclRules,
    patterns: Vec<Pattern>,
}

/// Last `user` or `group` line above a rule.
#[derive(Debug, Clone)]
enum AclSection {
    None,
    User(Box<str>),
    Group(Box<str>),
}

/// Rule as its author has written it, for explanations and for the import of a file.
#[derive(Debug, Clone)]
pub struct AclLine {
    /// Number and text of the line in a file; `None` for a rule of the accounts.
    pub in_file: Option<(usize, Box<str>)>,
    /// Meaning of the line.
    pub rule: AclRule,
    /// True if `%c` and `%u` stand for names.
    is_pattern: bool,
}

impl AclLine {
    /// Returns true if `%c` or `%u` is a plain part of the topic, which a rule of the accounts cannot express.
    #[must_use]
    pub fn has_literal_placeholder(&self) -> bool {
        !self.is_pattern && has_placeholders(&self.rule.topic)
    }

    /// Returns the topics of the rule for a client; `None` if the rule is not for the client.
    fn filter_for(&self, client: AclClient<'_>) -> Option<String> {
        let AclRule { who, name, access, topic } = &self.rule;
        let is_for_client = match who {
            AclSubject::User => client.username == name.as_deref(),
            AclSubject::Group => name.as_ref().is_some_and(|name| client.groups.contains(name)),
            AclSubject::Anonymous => client.username.is_none(),
            AclSubject::Everybody => true,
        };
        if !is_for_client {
            return None;
        }
        if !self.is_pattern {
            return Some(topic.clone());
        }
        Pattern { access: *access, text: topic.as_str().into() }.of(client).map(Cow::into_owned)
    }
}

impl Acl {
    /// Reads an ACL file.
    ///
    /// # Errors
    /// The first invalid line.
    pub fn parse(file: &[u8]) -> Result<Self, AclError> {
        if file.len() > FILE_BYTES_MAX {
            return Err(AclError::TooLong);
        }
        let mut acl = Self::default();
        let mut heading = AclSection::None;
        for (index, bytes) in file.split(|byte| *byte == b'\n').enumerate() {
            let wrong = |text: &str, why| {
                let text = text.chars().take(SHOWN_CHARS_MAX).flat_map(char::escape_debug).collect();
                AclError::Line { line: index + 1, text, why }
            };
            let text =
                std::str::from_utf8(bytes).map_err(|_| wrong(&String::from_utf8_lossy(bytes), RuleError::NotUtf8))?;
            let text = if index == 0 { text.strip_prefix('\u{feff}').unwrap_or(text) } else { text }.trim();
            if text.is_empty() || text.starts_with('#') {
                continue;
            }
            acl.read_line(index + 1, text, &mut heading).map_err(|why| wrong(text, why))?;
        }
        Ok(acl)
    }

    /// Adds a valid rule of the accounts.
    pub(crate) fn add(&mut self, rule: AclRule) {
        self.insert(AclLine { in_file: None, is_pattern: rule.is_pattern(), rule });
    }

    fn read_line(&mut self, number: usize, text: &str, heading: &mut AclSection) -> Result<(), RuleError> {
        match cut(text) {
            ("user", "") => return Err(RuleError::NoUser),
            ("group", "") => return Err(RuleError::NoGroup),
            ("user", name) => *heading = AclSection::User(name.into()),
            ("group", name) => *heading = AclSection::Group(name.into()),
            (word @ ("topic" | "pattern"), rest) => {
                let (access, filter) = rule(rest)?;
                let is_pattern = word == "pattern";
                let (who, name) = match heading {
                    AclSection::Group(name) => (AclSubject::Group, Some(name.to_string())),
                    _ if is_pattern => (AclSubject::Everybody, None),
                    AclSection::User(name) => (AclSubject::User, Some(name.to_string())),
                    AclSection::None => (AclSubject::Anonymous, None),
                };
                let rule = AclRule { who, name, access, topic: filter.to_owned() };
                self.insert(AclLine { in_file: Some((number, text.into())), rule, is_pattern });
            }
            _ => return Err(RuleError::Word),
        }
        Ok(())
    }

    fn insert(&mut self, line: AclLine) {
        let AclRule { who, name, access, topic } = &line.rule;
        let name = name.as_deref().unwrap_or_default().into();
        let (rules, patterns) = match who {
            AclSubject::Group => {
                let group = self.groups.entry(name).or_default();
                (&mut group.rules, &mut group.patterns)
            }
            AclSubject::Everybody => (&mut self.all_clients, &mut self.patterns),
            AclSubject::User => (self.users.entry(name).or_default(), &mut self.patterns),
            AclSubject::Anonymous => (&mut self.nameless, &mut self.patterns),
        };
        if line.is_pattern && has_placeholders(topic) {
            patterns.push(Pattern { access: *access, text: topic.as_str().into() });
        } else {
            rules.insert(*access, topic);
        }
        self.lines.push(line);
    }

    /// Returns true if the file has a line `user NAME` for this name.
    #[must_use]
    pub fn names_user(&self, name: &str) -> bool {
        self.users.contains_key(name)
    }

    /// Returns the extent to which this client may read the topics that match `filter`, which must not have the prefix
    /// of a shared subscription. Returns [`ReadCoverage::Some`] in case of doubt.
    #[must_use]
    pub fn reading(&self, client: AclClient<'_>, filter: &str) -> ReadCoverage {
        let grants =
            || self.applicable_patterns(client).filter_map(|pattern| pattern.grant(client, Right::Read, filter));
        let rules = || self.applicable_rules(client);
        if !rules().any(|rules| rules.read.overlap(filter))
            && !grants().any(|candidate| filter::overlap(&candidate, filter))
        {
            return ReadCoverage::None;
        }
        let is_allowed = rules().any(|rules| rules.read.cover(filter))
            || grants().any(|candidate| filter::covers(&candidate, filter));
        self.readable_after_denials(client, filter).min(if is_allowed { ReadCoverage::All } else { ReadCoverage::Some })
    }

    /// Returns the topics of `filter` that this client may read. The scope says nothing about other topics.
    #[must_use]
    pub fn scope(&self, client: AclClient<'_>, filter: &str) -> Scope {
        let mut scope = Scope::default();
        self.push_denials(client, filter, &mut scope);
        self.push_grants(client, filter, &mut scope);
        scope
    }

    /// Returns true if this client may receive messages with this topic.
    #[must_use]
    pub fn may_read(&self, client: AclClient<'_>, topic: &str) -> bool {
        self.may(client, Right::Read, topic)
    }

    /// Returns true if this client may publish to this topic.
    #[must_use]
    pub fn may_write(&self, client: AclClient<'_>, topic: &str) -> bool {
        self.may(client, Right::Write, topic)
    }

    /// Returns all rules, in the order in which they were added.
    #[must_use]
    pub fn lines(&self) -> &[AclLine] {
        &self.lines
    }

    /// Returns the rules that apply to a client.
    pub fn lines_for(&self, client: AclClient<'_>) -> impl Iterator<Item = &AclLine> {
        self.lines.iter().filter(move |line| line.filter_for(client).is_some())
    }

    /// Returns the first rule that gives a client `access` to a topic, or to all topics of a filter. With
    /// [`Access::Deny`], that is the first rule that denies them.
    #[must_use]
    pub fn covering_line(&self, client: AclClient<'_>, access: Access, topic: &str) -> Option<&AclLine> {
        let mut candidates = self.lines.iter().filter(|line| line.rule.access.includes(access));
        candidates.find(|line| line.filter_for(client).is_some_and(|own| filter::covers(&own, topic)))
    }

    /// Returns the number of rules.
    #[must_use]
    pub const fn rules(&self) -> usize {
        self.lines.len()
    }

    /// Returns the extent of the topics of `filter` that no `deny` matches.
    pub(crate) fn readable_after_denials(&self, client: AclClient<'_>, filter: &str) -> ReadCoverage {
        let denies = || self.applicable_patterns(client).filter_map(|pattern| pattern.deny(client));
        let rules = || self.applicable_rules(client);
        if rules().any(|rules| rules.deny.cover(filter)) || denies().any(|candidate| filter::covers(&candidate, filter))
        {
            return ReadCoverage::None;
        }
        let is_any_denied = rules().any(|rules| rules.deny.overlap(filter))
            || denies().any(|candidate| filter::overlap(&candidate, filter));
        if is_any_denied { ReadCoverage::Some } else { ReadCoverage::All }
    }

    /// Appends the rules that deny topics of `filter`.
    pub(crate) fn push_denials(&self, client: AclClient<'_>, filter: &str, scope: &mut Scope) {
        let plain = self.applicable_rules(client).flat_map(|rules| rules.deny.all());
        let from_patterns =
            self.applicable_patterns(client).filter_map(|candidate| candidate.deny(client)).map(Cow::into_owned);
        plain
            .chain(from_patterns)
            .filter(|candidate| filter::overlap(candidate, filter))
            .for_each(|candidate| scope.push(false, candidate));
    }

    /// Appends the rules that let the client read topics of `filter`.
    pub(crate) fn push_grants(&self, client: AclClient<'_>, filter: &str, scope: &mut Scope) {
        let plain = self.applicable_rules(client).flat_map(|rules| rules.read.all());
        let patterns = self.applicable_patterns(client);
        let from_patterns =
            patterns.filter_map(|candidate| candidate.grant(client, Right::Read, filter)).map(Cow::into_owned);
        plain
            .chain(from_patterns)
            .filter(|candidate| filter::overlap(candidate, filter))
            .for_each(|candidate| scope.push(true, candidate));
    }

    /// Returns true if a `deny` matches the topic.
    pub(crate) fn denies(&self, client: AclClient<'_>, topic: &str) -> bool {
        self.applicable_rules(client).any(|rules| rules.deny.match_topic(topic))
            || self
                .applicable_patterns(client)
                .filter_map(|candidate| candidate.deny(client))
                .any(|candidate| topic::matches(&candidate, topic))
    }

    fn may(&self, client: AclClient<'_>, right: Right, topic: &str) -> bool {
        let grants = || self.applicable_patterns(client).filter_map(|candidate| candidate.grant(client, right, topic));
        !self.denies(client, topic)
            && (self.applicable_rules(client).any(|rules| rules.of(right).match_topic(topic))
                || grants().any(|candidate| topic::matches(&candidate, topic)))
    }

    fn applicable_rules(&self, client: AclClient<'_>) -> impl Iterator<Item = &AclRules> {
        let own = match client.username {
            Some(name) => self.users.get(name),
            None => Some(&self.nameless),
        };
        own.into_iter().chain([&self.all_clients]).chain(self.applicable_groups(client).map(|group| &group.rules))
    }

    fn applicable_patterns(&self, client: AclClient<'_>) -> impl Iterator<Item = &Pattern> {
        self.patterns.iter().chain(self.applicable_groups(client).flat_map(|group| &group.patterns))
    }

    fn applicable_groups(&self, client: AclClient<'_>) -> impl Iterator<Item = &GroupRules> {
        client.groups.iter().filter_map(|name| self.groups.get(name.as_str()))
    }
}

/// Returns the first word and the remaining text.
fn cut(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once([' ', '\t']).unwrap_or((text, ""));
    (word, rest.trim())
}

/// Parses `[ACCESS] TOPIC`. A single word is always a topic, even `read`, `write`, `readwrite` or `deny`.
fn rule(text: &str) -> Result<(Access, &str), RuleError> {
    let (access, filter) = match cut(text) {
        ("", _) => return Err(RuleError::NoTopic),
        (filter, "") => (Access::Both, filter),
        (word, filter) => (Access::parse(word).ok_or_else(|| RuleError::Access(word.to_owned()))?, filter),
    };
    check_topic(filter)?;
    Ok((access, filter))
}

/// Checks the topic of a rule.
pub(crate) fn check_topic(filter: &str) -> Result<(), RuleError> {
    topic::check_filter(filter).map_err(RuleError::Topic)?;
    if filter.split('/').count() > RULE_LEVELS_MAX {
        return Err(RuleError::TooDeep);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
