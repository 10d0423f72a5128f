//! Grants: the groups and rights that a token or an authentication service gives to a single client.
//!
//! A grant is read from JSON in the shapes of EMQX 5 ([`Grant::from_claims`]), and then bound to the names of the
//! client ([`Grant::bind`]). The broker stores the bound grant with the session. [`crate::Rights`] combines the grant
//! with an ACL file.
//!
//! The stored form is the JSON of [`Grant`]. A reader refuses unknown fields, because a later version may use them to
//! restrict a right.

mod claims;

use std::{collections::BTreeMap, fmt};

use primer_core::address::{PROVISION_REQUEST, PROVISION_RESPONSE};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::limits::GRANT_BYTES_MAX;

/// Reason for refusing the rights in a token or in the answer of a service. Contains no text of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GrantError {
    /// A field has a wrong type or value.
    #[error("{0}")]
    Field(&'static str),
    /// The rights exceed a limit.
    #[error("groups, attributes and ACL rules exceed the size limit")]
    TooLarge,
}

/// Kind of authority that has admitted a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Issuer {
    /// A JSON Web Token in the password.
    Token,
    /// The HTTP hook.
    Hook,
    /// The device registry, for the secret of a device, or for a device that asks for a secret.
    Registry,
    /// None: the client has logged in by password or certificate, and the grant has only its groups in the registry,
    /// or its realm.
    Groups,
}

/// Groups and rights of a single client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// Origin of the grant.
    pub issuer: Issuer,
    /// End of the connection, in seconds since 1970. The rights of the session outlast this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_unix_s: Option<u64>,
    /// Groups of the ACL file in which the client is a member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Listener whose own users and rules apply to the client; `None` for those of the whole broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub realm: Option<String>,
    /// Revision of the client's registration, if the client is a device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u32>,
    /// True if no rule restricts the client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_superuser: bool,
    /// Rules in the order of precedence; `None` if the issuer has not mentioned rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rules: Option<Vec<GrantRule>>,
    /// True if the ACL file cannot add rights to the rules.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_complete: bool,
    /// Values for placeholders. Empty in a bound grant.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<String, String>,
}

/// Operations to which a rule applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Operation {
    Publish,
    Subscribe,
    All,
}

/// Rule of a grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct GrantRule {
    pub(crate) allows: bool,
    pub(crate) action: Operation,
    pub(crate) topic: String,
    /// True if a subscription has to equal `topic` (`eq`). Such a topic has no placeholders.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_literal: bool,
    /// Levels of QoS of a publish, with bit N for QoS N; `None` for all levels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) qos_bits: Option<u8>,
    /// Retain flag of a publish; `None` for both values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retain: Option<bool>,
}

impl Grant {
    /// Returns a grant without groups, rules and expiry.
    #[must_use]
    pub fn new(issuer: Issuer) -> Self {
        Self {
            issuer,
            expires_unix_s: None,
            groups: Vec::new(),
            realm: None,
            revision: None,
            is_superuser: false,
            rules: None,
            is_complete: false,
            attributes: BTreeMap::new(),
        }
    }

    /// Reads the rights from the claims of a token, or from the answer of a service. A field with the value `null`
    /// counts as absent.
    ///
    /// # Errors
    /// A field is invalid or too large. The client has to be refused, because the invalid part may be a `deny`.
    pub fn from_claims(issuer: Issuer, claims: &Map<String, Value>) -> Result<Self, GrantError> {
        claims::read(issuer, claims)
    }

    /// Returns the grant of a device without credentials, which may only ask for them.
    #[must_use]
    pub fn to_provision(expires_unix_s: u64) -> Self {
        let allow = |action, topic: &str| GrantRule {
            allows: true,
            action,
            topic: topic.to_owned(),
            is_literal: false,
            qos_bits: None,
            retain: None,
        };
        let rules = vec![allow(Operation::Publish, PROVISION_REQUEST), allow(Operation::Subscribe, PROVISION_RESPONSE)];
        Self {
            expires_unix_s: Some(expires_unix_s),
            rules: Some(rules),
            is_complete: true,
            ..Self::new(Issuer::Registry)
        }
    }

    /// Returns true for the result of [`to_provision`](Self::to_provision).
    #[must_use]
    pub fn is_to_provision(&self) -> bool {
        self.issuer == Issuer::Registry && self.revision.is_none()
    }

    /// Decodes the result of [`to_stored`](Self::to_stored). Any other text yields a grant that allows nothing.
    #[must_use]
    pub fn from_stored(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_else(|_| Self {
            rules: Some(Vec::new()),
            is_complete: true,
            ..Self::new(Issuer::Token)
        })
    }

    /// Replaces the placeholders in the rules. `username` is a proven user name.
    ///
    /// A rule is removed if a placeholder has no value. A rule that allows is also removed if a value contains `+`, `#`
    /// or `/`, or provides the leading `$` of the topic.
    ///
    /// # Errors
    /// The names make the rules too large.
    pub fn bind(mut self, client_id: &str, username: Option<&str>) -> Result<Self, GrantError> {
        let attributes = std::mem::take(&mut self.attributes);
        let value_of = |name: &str| match name {
            "clientid" => Some(client_id),
            "username" => username,
            _ => attributes.get(name.strip_prefix(claims::ATTRIBUTE)?).map(String::as_str),
        };
        let Some(rules) = self.rules.take() else { return Ok(self) };
        let mut bound = Vec::with_capacity(rules.len());
        let mut room = GRANT_BYTES_MAX;
        for rule in rules {
            if let Some(topic) = rule.bound_topic(value_of, room)? {
                room = room.saturating_sub(topic.len());
                bound.push(GrantRule { topic, ..rule });
            }
        }
        Ok(Self { rules: Some(bound), ..self })
    }

    /// Encodes the grant for the store and for other nodes.
    #[must_use]
    pub fn to_stored(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Returns true if the rules of the grant can deny something.
    #[must_use]
    pub const fn restricts(&self) -> bool {
        self.rules.is_some() && !self.is_superuser
    }

    /// Returns true if a rule depends on the QoS or the retain flag of a publish.
    #[must_use]
    pub fn has_conditions(&self) -> bool {
        self.rules.iter().flatten().any(|rule| rule.qos_bits.is_some() || rule.retain.is_some())
    }

    /// Returns true if both grants give the same rights, regardless of their expiry.
    #[must_use]
    pub fn has_rights_of(&self, other: &Self) -> bool {
        (self.is_superuser, self.is_complete, &self.groups, &self.rules, &self.realm)
            == (other.is_superuser, other.is_complete, &other.groups, &other.rules, &other.realm)
    }

    /// Returns true if the grant has ended at this time, in milliseconds since 1970.
    #[must_use]
    pub fn is_expired(&self, unix_ms: u64) -> bool {
        self.expires_unix_s.is_some_and(|end_s| end_s <= unix_ms / 1000)
    }

    /// Returns an estimate of the memory in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let texts =
            self.groups.iter().chain(&self.realm).chain(self.attributes.iter().flat_map(|(name, value)| [name, value]));
        let rules = self.rules.iter().flatten().map(|rule| size_of::<GrantRule>() + rule.topic.len());
        size_of::<Self>() + texts.map(|text| size_of::<String>() + text.len()).chain(rules).sum::<usize>()
    }
}

impl GrantRule {
    /// Returns the topic with the values of its placeholders; `None` if the rule does not apply to the client.
    fn bound_topic<'v>(
        &self,
        value_of: impl Fn(&str) -> Option<&'v str>,
        bytes_max: usize,
    ) -> Result<Option<String>, GrantError> {
        if self.is_literal {
            return Ok(Some(self.topic.clone()));
        }
        let mut topic = String::new();
        let mut rest = &*self.topic;
        while let Some((before, name, after)) = claims::placeholder(rest) {
            let Some(value) = value_of(name).filter(|value| !self.allows || !value.contains(crate::acl::WIDE)) else {
                return Ok(None);
            };
            if topic.len() + before.len() + value.len() > bytes_max {
                return Err(GrantError::TooLarge);
            }
            topic.extend([before, value]);
            rest = after;
        }
        topic.push_str(rest);
        let is_reserved = topic.starts_with('$') && self.topic.starts_with("${");
        Ok((!self.allows || !is_reserved).then_some(topic))
    }
}

impl fmt::Display for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Token => "the token",
            Self::Hook => "the hook",
            Self::Registry | Self::Groups => "the device registry",
        })
    }
}

impl fmt::Display for GrantRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = match self.action {
            Operation::Publish => "publish",
            Operation::Subscribe => "subscribe",
            Operation::All => "all",
        };
        let permission = if self.allows { "allow" } else { "deny" };
        let eq = if self.is_literal { "eq " } else { "" };
        write!(f, "{permission} {action} {eq}{}", self.topic.escape_debug())
    }
}
