//! Users, groups and roles from the JSON file of mosquitto's dynamic security plugin (mosquitto 2.0 and 2.1).
//!
//! A client's own roles come first, followed by those of its groups. Groups, roles and the rules within a role are each
//! ordered by priority, highest first, and the first matching rule wins. If no rule matches, the file's default access
//! applies. If that doesn't allow access either, the result is `None`, and the caller consults its ACL file or denies
//! access.
//!
//! The file is never written. UNSUBSCRIBE rules are ignored. The default access never covers Primer's own topics,
//! because its queues and logs hold messages from other topics.

use std::{borrow::Cow, cmp::Reverse, collections::BTreeMap, sync::Arc};

use primer_core::{address, topic};
use primer_diagnostic::Hint;
use serde::Deserialize;

use crate::{
    acl::{AclClient, ReadCoverage, WIDE, filter, substitute},
    limits::FILE_BYTES_MAX,
    passwords::{Hash, HashError, Passwords},
};

/// Topic prefixes that have a special meaning in Primer but not in mosquitto.
const RESERVED: [&str; 9] = [
    address::QUEUE,
    address::LOG,
    address::STREAM,
    address::BROWSE,
    address::REPLY,
    address::ACK,
    address::CONTROL,
    address::DELAYED,
    address::DEVICE,
];

/// Why a dynamic security file was rejected. None of the file is loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DynamicSecurityError {
    /// The file is too long.
    #[error("dynamic security file exceeds {FILE_BYTES_MAX} bytes")]
    TooLong,
    /// The file is not valid JSON in the plugin's format.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A client's password hash is unusable.
    #[error("client {0:?}: {1}")]
    Hash(String, HashError),
}

impl Hint for DynamicSecurityError {
    fn hint(&self) -> Option<String> {
        None
    }
}

/// Users and permissions loaded from a dynamic security file.
#[derive(Debug)]
pub struct DynamicSecurity {
    passwords: Passwords,
    users: BTreeMap<String, DynsecUser>,
    /// Roles of anonymous clients.
    anonymous: Vec<Arc<DynsecRole>>,
    defaults: Defaults,
}

#[derive(Debug)]
struct DynsecUser {
    /// If set, the only client ID that the user may log in with.
    client_id: Option<String>,
    is_disabled: bool,
    roles: Vec<Arc<DynsecRole>>,
}

#[derive(Debug, Deserialize)]
struct DynsecFile {
    #[serde(default, rename = "defaultACLAccess")]
    defaults: Defaults,
    clients: Vec<ListedClient>,
    #[serde(default)]
    groups: Vec<DynsecGroup>,
    #[serde(default)]
    roles: Vec<DynsecRole>,
    #[serde(rename = "anonymousGroup")]
    anonymous_group: Option<String>,
}

/// Access when no rule matches. As in the plugin, anything the file doesn't specify is denied.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Defaults {
    publish_client_send: bool,
    publish_client_receive: bool,
    subscribe: bool,
}

#[derive(Debug, Deserialize)]
struct ListedClient {
    username: String,
    clientid: Option<String>,
    #[serde(default)]
    disabled: bool,
    /// The hash as stored by mosquitto 2.1. Version 2.0 uses the next three fields instead.
    encoded_password: Option<String>,
    iterations: Option<u32>,
    salt: Option<String>,
    password: Option<String>,
    #[serde(default)]
    roles: Vec<Reference>,
}

#[derive(Debug, Deserialize)]
struct DynsecGroup {
    groupname: String,
    #[serde(default)]
    roles: Vec<Reference>,
    #[serde(default)]
    clients: Vec<Reference>,
}

/// A reference to a client's or group's role, or to a group member.
#[derive(Debug, Deserialize)]
struct Reference {
    #[serde(alias = "rolename", alias = "username")]
    name: String,
    priority: Option<i32>,
}

#[derive(Debug, Deserialize)]
struct DynsecRole {
    rolename: String,
    allowwildcardsubs: Option<bool>,
    #[serde(default)]
    acls: Vec<DynsecRule>,
}

#[derive(Debug, Deserialize)]
struct DynsecRule {
    acltype: AclType,
    topic: String,
    #[serde(default)]
    priority: i32,
    #[serde(default)]
    allow: bool,
}

/// Rule types, in the order in which a role's rules are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase")]
enum AclType {
    PublishClientSend,
    PublishClientReceive,
    SubscribeLiteral,
    SubscribePattern,
    #[serde(other)]
    Other,
}

impl DynamicSecurity {
    /// Parses a dynamic security file.
    ///
    /// # Errors
    /// Returns an error if the file is too long or malformed, or contains an unusable hash.
    pub fn parse(bytes: &[u8]) -> Result<Self, DynamicSecurityError> {
        if bytes.len() > FILE_BYTES_MAX {
            return Err(DynamicSecurityError::TooLong);
        }
        let DynsecFile { defaults, clients, groups, roles, anonymous_group } = serde_json::from_slice(bytes)?;
        let roles: BTreeMap<String, Arc<DynsecRole>> =
            roles.into_iter().map(|role| (role.rolename.clone(), Arc::new(role.ordered()))).collect();
        let resolve = |references: &[Reference]| -> Vec<Arc<DynsecRole>> {
            let mut references: Vec<&Reference> = references.iter().collect();
            references.sort_by_key(|reference| (reference.rank(), &reference.name));
            references.into_iter().filter_map(|reference| roles.get(&reference.name).cloned()).collect()
        };
        let mut hashes = BTreeMap::new();
        let mut users = BTreeMap::new();
        for client in clients {
            hashes.extend(client.hash()?.map(|hash| (client.username.as_str().into(), hash)));
            let user =
                DynsecUser { client_id: client.clientid, is_disabled: client.disabled, roles: resolve(&client.roles) };
            users.insert(client.username, user);
        }
        let mut memberships: Vec<(&Reference, &DynsecGroup)> =
            groups.iter().flat_map(|group| group.clients.iter().map(move |member| (member, group))).collect();
        memberships.sort_by_key(|(member, group)| (member.rank(), &group.groupname));
        for (member, group) in memberships {
            if let Some(user) = users.get_mut(&member.name) {
                user.roles.extend(resolve(&group.roles));
            }
        }
        let anonymous = groups.iter().find(|group| Some(&group.groupname) == anonymous_group.as_ref());
        let anonymous = anonymous.map(|group| resolve(&group.roles)).unwrap_or_default();
        Ok(Self { passwords: Passwords::of(hashes, bytes), users, anonymous, defaults })
    }

    /// Returns the number of users.
    #[must_use]
    pub fn users(&self) -> usize {
        self.users.len()
    }

    /// Returns true if the file defines this user.
    #[must_use]
    pub fn knows(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// Returns a user's password hash.
    #[must_use]
    pub fn hash_of(&self, user: &str) -> Option<&Hash> {
        self.passwords.hash_of(user)
    }

    /// Returns true if the user is enabled and may use this client ID.
    #[must_use]
    pub fn admits(&self, user: &str, client_id: &str) -> bool {
        let fits = |user: &DynsecUser| user.client_id.as_deref().is_none_or(|only| only == client_id);
        self.users.get(user).is_some_and(|user| !user.is_disabled && fits(user))
    }

    /// Returns true if the password is correct, like [`Passwords::verify`].
    #[must_use]
    pub fn verify(&self, user: &str, password: &[u8]) -> bool {
        self.passwords.verify(user, password)
    }

    /// Decides whether the client may publish to a topic.
    #[must_use]
    pub fn may_write(&self, client: AclClient<'_>, topic: &str) -> Option<bool> {
        self.decide(client, AclType::PublishClientSend, topic, self.defaults.publish_client_send)
    }

    /// Decides whether the client may receive a message that matches one of its subscriptions.
    #[must_use]
    pub fn may_read(&self, client: AclClient<'_>, topic: &str) -> Option<bool> {
        self.decide(client, AclType::PublishClientReceive, topic, self.defaults.publish_client_receive)
    }

    /// Authorizes a subscription, like [`Acl::reading`](crate::Acl::reading).
    #[must_use]
    pub fn reading(&self, client: AclClient<'_>, filter: &str) -> Option<ReadCoverage> {
        let roles = self.roles_of(client)?;
        let ruled = roles.iter().find_map(|role| role.may_subscribe(client, filter));
        if !ruled.or(default_access(self.defaults.subscribe, filter))? {
            return Some(ReadCoverage::None);
        }
        for rule in roles.iter().flat_map(|role| role.rules(AclType::PublishClientReceive)) {
            match rule.filter_for(client) {
                Some(ruled) if !rule.allow && filter::overlap(&ruled, filter) => return Some(ReadCoverage::Some),
                Some(ruled) if rule.allow && filter::covers(&ruled, filter) => return Some(ReadCoverage::All),
                _ => {}
            }
        }
        Some(if self.defaults.publish_client_receive { ReadCoverage::All } else { ReadCoverage::Some })
    }

    fn decide(&self, client: AclClient<'_>, kind: AclType, name: &str, default: bool) -> Option<bool> {
        let mut rules = self.roles_of(client)?.iter().flat_map(|role| role.rules(kind));
        let matches = |rule: &&DynsecRule| rule.filter_for(client).is_some_and(|filter| topic::matches(&filter, name));
        // Subscribing to a `$` topic already required a rule.
        let is_subscribed = kind == AclType::PublishClientReceive && default;
        rules.find(matches).map(|rule| rule.allow).or(is_subscribed.then_some(true)).or(default_access(default, name))
    }

    /// Returns `None` for a user that is not in the file.
    fn roles_of(&self, client: AclClient<'_>) -> Option<&[Arc<DynsecRole>]> {
        match client.username {
            Some(name) => self.users.get(name).map(|user| &user.roles[..]),
            None => Some(&self.anonymous),
        }
    }
}

/// Returns `Some(true)` if the default access is "allow" and applies to this topic or filter.
fn default_access(allows: bool, name: &str) -> Option<bool> {
    let is_reserved = RESERVED.iter().any(|prefix| name.starts_with(prefix));
    (allows && !is_reserved).then_some(true)
}

impl ListedClient {
    fn hash(&self) -> Result<Option<Hash>, DynamicSecurityError> {
        let text = match (&self.encoded_password, self.iterations, &self.salt, &self.password) {
            (Some(encoded), ..) => encoded.clone(),
            (None, Some(iterations), Some(salt), Some(hash)) => format!("$7${iterations}${salt}${hash}"),
            _ => return Ok(None),
        };
        Hash::parse(&text).map(Some).map_err(|why| DynamicSecurityError::Hash(self.username.clone(), why))
    }
}

impl Reference {
    fn rank(&self) -> Reverse<i32> {
        Reverse(self.priority.unwrap_or(-1))
    }
}

impl DynsecRole {
    fn ordered(mut self) -> Self {
        for rule in &mut self.acls {
            // The broker strips the prefix from a shared subscription before checking its filter.
            if let Ok(Some((_, filter))) = topic::split_shared(&rule.topic) {
                rule.topic = filter.to_owned();
            }
        }
        self.acls.sort_by_key(|rule| (rule.acltype, Reverse(rule.priority)));
        self
    }

    fn rules(&self, kind: AclType) -> impl Iterator<Item = &DynsecRule> {
        self.acls.iter().filter(move |rule| rule.acltype == kind)
    }

    fn may_subscribe(&self, client: AclClient<'_>, wanted: &str) -> Option<bool> {
        if self.allowwildcardsubs == Some(false) && wanted.contains(['+', '#']) {
            return Some(false);
        }
        let covers = |rule: &&DynsecRule| rule.filter_for(client).is_some_and(|ruled| filter::covers(&ruled, wanted));
        let literal = self.rules(AclType::SubscribeLiteral).find(|rule| rule.topic == wanted);
        literal.or_else(|| self.rules(AclType::SubscribePattern).find(covers)).map(|rule| rule.allow)
    }
}

impl DynsecRule {
    /// Returns the filter with `%c` and `%u` expanded for this client. A name that would widen the rule grants nothing.
    fn filter_for(&self, client: AclClient<'_>) -> Option<Cow<'_, str>> {
        if !self.topic.contains('%') {
            return Some(Cow::Borrowed(&self.topic));
        }
        let client_id = if self.topic.contains("%c") { client.client_id } else { "" };
        let username = if self.topic.contains("%u") { client.username? } else { "" };
        let filter = substitute(&self.topic, client_id, username);
        let is_wider = client_id.contains(WIDE) || username.contains(WIDE);
        let is_reserved = filter.starts_with('$') && !self.topic.starts_with('$');
        (!self.allow || !is_wider && !is_reserved).then_some(Cow::Owned(filter))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn file() -> DynamicSecurity {
        let rule = |kind, topic, priority, allow| -> serde_json::Value {
            json!({"acltype": kind, "topic": topic, "priority": priority, "allow": allow})
        };
        let all = json!({
            "defaultACLAccess": {"publishClientSend": true, "publishClientReceive": true},
            "clients": [
                {"username": "pump", "clientid": "p1", "roles": [{"rolename": "own"}]},
                {"username": "old", "disabled": true},
            ],
            "groups": [{"groupname": "all", "roles": [{"rolename": "strict"}], "clients": [{"username": "pump"}]}],
            "roles": [
                {"rolename": "own", "acls": [
                    rule("publishClientSend", "of/%u/#", 0, true),
                    rule("publishClientSend", "of/+/secret", 1, false),
                    rule("subscribePattern", "of/#", 0, true),
                    rule("subscribeLiteral", "of/#", -5, false),
                ]},
                {"rolename": "strict", "acls": [
                    rule("publishClientSend", "of/#", 9, false),
                    rule("publishClientReceive", "of/+/secret", 0, false),
                ]},
            ],
        });
        DynamicSecurity::parse(all.to_string().as_bytes()).unwrap()
    }

    const PUMP: AclClient<'_> = AclClient { client_id: "p1", username: Some("pump"), groups: &[] };

    #[test]
    fn own_roles_precede_groups_and_rules_follow_priority() {
        let file = file();
        let topics = ["of/pump/a", "of/pump/secret", "of/valve/a", "other", "$queue/jobs"];
        let expected = [Some(true), Some(false), Some(false), Some(true), None];
        assert_eq!(topics.map(|topic| file.may_write(PUMP, topic)), expected);
        let expected = [Some(ReadCoverage::None), Some(ReadCoverage::Some), Some(ReadCoverage::All), None];
        assert_eq!(["of/#", "of/+/+", "of/+/a", "#"].map(|filter| file.reading(PUMP, filter)), expected);
        assert_eq!(file.may_write(AclClient { username: Some("stranger"), ..PUMP }, "other"), None);
    }

    #[test]
    fn user_can_be_disabled_or_bound_to_client_id() {
        let file = file();
        let logins = [("pump", "p1"), ("pump", "p2"), ("old", "p1")];
        assert_eq!(logins.map(|(user, id)| file.admits(user, id)), [true, false, false]);
        assert!(DynamicSecurity::parse(b"{}").unwrap_err().to_string().contains("clients"));
    }

    /// Regression: the cause was both in the message and the source, so the CLI printed it twice.
    #[test]
    fn json_error_reports_cause_once() {
        let error = DynamicSecurity::parse(b"{}").unwrap_err();
        assert!(error.to_string().contains("missing field"), "{error}");
        assert!(std::error::Error::source(&error).is_none());
    }
}
