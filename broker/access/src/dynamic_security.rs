//! Users, groups and roles in the JSON file of mosquitto's dynamic security plugin (mosquitto 2.0 and 2.1).
//!
//! A client has its own roles, followed by those of its groups. Groups, roles and the rules of a role are each ordered
//! by their priorities, highest first. The first rule that matches decides. Without such a rule the default access of
//! the file applies, and where that does not allow, the answer is `None`: the caller asks its ACL file, or refuses.
//!
//! The file is only read. Rules about UNSUBSCRIBE are ignored. The default access never covers Primer's own
//! topics, because its queues and logs hold the messages of other topics.

use std::{borrow::Cow, cmp::Reverse, collections::BTreeMap, sync::Arc};

use primer_core::{address, topic};
use primer_diagnostic::Hint;
use serde::Deserialize;

use crate::{
    acl::{Client, Reading, WIDE, filter, substitute},
    limits::FILE_BYTES_MAX,
    passwords::{Hash, HashError, Passwords},
};

/// Beginnings of the topics to which Primer gives a meaning that they do not have in mosquitto.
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

/// Reason for refusing a file. Nothing of the file is loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DynamicSecurityError {
    /// The file is too long.
    #[error("dynamic security file exceeds {FILE_BYTES_MAX} bytes")]
    TooLong,
    /// The file is not JSON of the plugin's form.
    #[error("invalid mosquitto dynamic security file: {0}")]
    Json(#[from] serde_json::Error),
    /// The password of a client cannot be used.
    #[error("client {0:?}: {1}")]
    Hash(String, HashError),
}

impl Hint for DynamicSecurityError {
    fn hint(&self) -> Option<String> {
        None
    }
}

/// Users and rights of a file.
#[derive(Debug)]
pub struct DynamicSecurity {
    passwords: Passwords,
    users: BTreeMap<String, User>,
    /// Roles of clients without a user name.
    anonymous: Vec<Arc<Role>>,
    defaults: Defaults,
}

#[derive(Debug)]
struct User {
    /// The only client identifier with which the user may log in, if any.
    client_id: Option<String>,
    is_disabled: bool,
    roles: Vec<Arc<Role>>,
}

#[derive(Debug, Deserialize)]
struct File {
    #[serde(default, rename = "defaultACLAccess")]
    defaults: Defaults,
    clients: Vec<ListedClient>,
    #[serde(default)]
    groups: Vec<Group>,
    #[serde(default)]
    roles: Vec<Role>,
    #[serde(rename = "anonymousGroup")]
    anonymous_group: Option<String>,
}

/// Access without a matching rule. As in the plugin, whatever the file does not name is denied.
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
    /// Hash in mosquitto 2.1. Version 2.0 has the next three fields instead.
    encoded_password: Option<String>,
    iterations: Option<u32>,
    salt: Option<String>,
    password: Option<String>,
    #[serde(default)]
    roles: Vec<Reference>,
}

#[derive(Debug, Deserialize)]
struct Group {
    groupname: String,
    #[serde(default)]
    roles: Vec<Reference>,
    #[serde(default)]
    clients: Vec<Reference>,
}

/// Role of a client or of a group, or member of a group.
#[derive(Debug, Deserialize)]
struct Reference {
    #[serde(alias = "rolename", alias = "username")]
    name: String,
    priority: Option<i32>,
}

#[derive(Debug, Deserialize)]
struct Role {
    rolename: String,
    allowwildcardsubs: Option<bool>,
    #[serde(default)]
    acls: Vec<Rule>,
}

#[derive(Debug, Deserialize)]
struct Rule {
    acltype: Kind,
    topic: String,
    #[serde(default)]
    priority: i32,
    #[serde(default)]
    allow: bool,
}

/// Kind of a rule, in the order in which a role's rules are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Kind {
    PublishClientSend,
    PublishClientReceive,
    SubscribeLiteral,
    SubscribePattern,
    #[serde(other)]
    Other,
}

impl DynamicSecurity {
    /// Reads a file.
    ///
    /// # Errors
    /// The file is too long or malformed, or has a hash that cannot be used.
    pub fn parse(bytes: &[u8]) -> Result<Self, DynamicSecurityError> {
        if bytes.len() > FILE_BYTES_MAX {
            return Err(DynamicSecurityError::TooLong);
        }
        let File { defaults, clients, groups, roles, anonymous_group } = serde_json::from_slice(bytes)?;
        let roles: BTreeMap<String, Arc<Role>> =
            roles.into_iter().map(|role| (role.rolename.clone(), Arc::new(role.ordered()))).collect();
        let resolve = |references: &[Reference]| -> Vec<Arc<Role>> {
            let mut references: Vec<&Reference> = references.iter().collect();
            references.sort_by_key(|one| (one.rank(), &one.name));
            references.into_iter().filter_map(|one| roles.get(&one.name).cloned()).collect()
        };
        let mut hashes = BTreeMap::new();
        let mut users = BTreeMap::new();
        for client in clients {
            hashes.extend(client.hash()?.map(|hash| (client.username.as_str().into(), hash)));
            let user = User { client_id: client.clientid, is_disabled: client.disabled, roles: resolve(&client.roles) };
            users.insert(client.username, user);
        }
        let mut memberships: Vec<(&Reference, &Group)> =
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

    /// Returns true if the file has this user.
    #[must_use]
    pub fn knows(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// Returns the hash of a user's password.
    #[must_use]
    pub fn hash_of(&self, user: &str) -> Option<&Hash> {
        self.passwords.hash_of(user)
    }

    /// Returns true if the user is enabled, and may use this client identifier.
    #[must_use]
    pub fn admits(&self, user: &str, client_id: &str) -> bool {
        let fits = |user: &User| user.client_id.as_deref().is_none_or(|only| only == client_id);
        self.users.get(user).is_some_and(|user| !user.is_disabled && fits(user))
    }

    /// Returns true if the password is correct, like [`Passwords::verify`].
    #[must_use]
    pub fn verify(&self, user: &str, password: &[u8]) -> bool {
        self.passwords.verify(user, password)
    }

    /// Decides whether the client may publish to a topic.
    #[must_use]
    pub fn may_write(&self, client: Client<'_>, topic: &str) -> Option<bool> {
        self.decide(client, Kind::PublishClientSend, topic, self.defaults.publish_client_send)
    }

    /// Decides whether the client may receive a message that one of its subscriptions matches.
    #[must_use]
    pub fn may_read(&self, client: Client<'_>, topic: &str) -> Option<bool> {
        self.decide(client, Kind::PublishClientReceive, topic, self.defaults.publish_client_receive)
    }

    /// Decides about a subscription, like [`Acl::reading`](crate::Acl::reading).
    #[must_use]
    pub fn reading(&self, client: Client<'_>, filter: &str) -> Option<Reading> {
        let roles = self.roles_of(client)?;
        let ruled = roles.iter().find_map(|role| role.may_subscribe(client, filter));
        if !ruled.or(by_default(self.defaults.subscribe, filter))? {
            return Some(Reading::None);
        }
        for rule in roles.iter().flat_map(|role| role.rules(Kind::PublishClientReceive)) {
            match rule.filter_for(client) {
                Some(ruled) if !rule.allow && filter::overlap(&ruled, filter) => return Some(Reading::Some),
                Some(ruled) if rule.allow && filter::covers(&ruled, filter) => return Some(Reading::All),
                _ => {}
            }
        }
        Some(if self.defaults.publish_client_receive { Reading::All } else { Reading::Some })
    }

    fn decide(&self, client: Client<'_>, kind: Kind, name: &str, default: bool) -> Option<bool> {
        let mut rules = self.roles_of(client)?.iter().flat_map(|role| role.rules(kind));
        let matches = |rule: &&Rule| rule.filter_for(client).is_some_and(|filter| topic::matches(&filter, name));
        // A subscription to a topic with `$` has needed a rule already.
        let is_subscribed = kind == Kind::PublishClientReceive && default;
        rules.find(matches).map(|rule| rule.allow).or(is_subscribed.then_some(true)).or(by_default(default, name))
    }

    /// Returns `None` for a user that the file does not have.
    fn roles_of(&self, client: Client<'_>) -> Option<&[Arc<Role>]> {
        match client.username {
            Some(name) => self.users.get(name).map(|user| &user.roles[..]),
            None => Some(&self.anonymous),
        }
    }
}

/// Returns `Some(true)` if a default access allows, and covers the topic or filter.
fn by_default(allows: bool, name: &str) -> Option<bool> {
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

impl Role {
    fn ordered(mut self) -> Self {
        for rule in &mut self.acls {
            // The broker asks about the filter of a shared subscription without its prefix.
            if let Ok(Some((_, filter))) = topic::split_shared(&rule.topic) {
                rule.topic = filter.to_owned();
            }
        }
        self.acls.sort_by_key(|rule| (rule.acltype, Reverse(rule.priority)));
        self
    }

    fn rules(&self, kind: Kind) -> impl Iterator<Item = &Rule> {
        self.acls.iter().filter(move |rule| rule.acltype == kind)
    }

    fn may_subscribe(&self, client: Client<'_>, wanted: &str) -> Option<bool> {
        if self.allowwildcardsubs == Some(false) && wanted.contains(['+', '#']) {
            return Some(false);
        }
        let covers = |rule: &&Rule| rule.filter_for(client).is_some_and(|ruled| filter::covers(&ruled, wanted));
        let literal = self.rules(Kind::SubscribeLiteral).find(|rule| rule.topic == wanted);
        literal.or_else(|| self.rules(Kind::SubscribePattern).find(covers)).map(|rule| rule.allow)
    }
}

impl Rule {
    /// Returns the filter with the client's names for `%c` and `%u`. A name that would widen a rule grants nothing.
    fn filter_for(&self, client: Client<'_>) -> Option<Cow<'_, str>> {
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

    const PUMP: Client<'_> = Client { client_id: "p1", username: Some("pump"), groups: &[] };

    #[test]
    fn own_roles_come_before_groups_and_rules_go_by_priority() {
        let file = file();
        let topics = ["of/pump/a", "of/pump/secret", "of/valve/a", "other", "$queue/jobs"];
        let expected = [Some(true), Some(false), Some(false), Some(true), None];
        assert_eq!(topics.map(|topic| file.may_write(PUMP, topic)), expected);
        let expected = [Some(Reading::None), Some(Reading::Some), Some(Reading::All), None];
        assert_eq!(["of/#", "of/+/+", "of/+/a", "#"].map(|filter| file.reading(PUMP, filter)), expected);
        assert_eq!(file.may_write(Client { username: Some("stranger"), ..PUMP }, "other"), None);
    }

    #[test]
    fn a_user_can_be_disabled_or_bound_to_one_identifier() {
        let file = file();
        let logins = [("pump", "p1"), ("pump", "p2"), ("old", "p1")];
        assert_eq!(logins.map(|(user, id)| file.admits(user, id)), [true, false, false]);
        assert!(DynamicSecurity::parse(b"{}").unwrap_err().to_string().contains("clients"));
    }
}
