//! Grants: the groups and permissions that a token or an authentication service assigns to a single client.
//!
//! A grant is parsed from JSON in the formats used by EMQX 5 ([`Grant::from_claims`]), then bound to the client's names
//! ([`Grant::bind`]). The broker stores the bound grant with the session. [`crate::ClientPermissions`] combines the
//! grant with an ACL file.
//!
//! A [`Grant`] is stored as JSON. Unknown fields are rejected when reading it back, because a later version may use
//! them to restrict a permission.

mod claims;

use std::{collections::BTreeMap, fmt};

use primer_core::address::{PROVISION_REQUEST, PROVISION_RESPONSE};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::limits::GRANT_BYTES_MAX;

/// Why the permissions in a token or a service response were rejected. Never includes text from the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GrantError {
    /// A field has an invalid type or value.
    #[error("{0}")]
    Field(&'static str),
    /// The permissions exceed a size limit.
    #[error("groups, attributes and ACL rules exceed the size limit")]
    TooLarge,
}

/// The kind of authority that admitted a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Issuer {
    /// A JSON Web Token in the password.
    Token,
    /// The HTTP hook.
    Hook,
    /// The device registry, for a device that presents its secret or requests one.
    Registry,
    /// No issuer: the client logged in with a password or certificate, and the grant only carries its registry groups
    /// or its realm.
    Groups,
}

/// Groups and permissions of a single client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// Who issued the grant.
    pub issuer: Issuer,
    /// When the connection must be closed, in seconds since the Unix epoch. The session keeps its permissions after
    /// this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_unix_s: Option<u64>,
    /// ACL file groups that the client belongs to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The listener whose own users and rules apply to the client, or `None` for the broker-wide ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub realm: Option<String>,
    /// Revision of the client's registration, if the client is a device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u32>,
    /// True if the client bypasses all rules.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_superuser: bool,
    /// Rules in order of precedence, or `None` if the issuer didn't specify any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rules: Option<Vec<GrantRule>>,
    /// True if the ACL file cannot grant anything beyond these rules.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_complete: bool,
    /// Values for placeholders. Empty in a bound grant.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<String, String>,
}

/// Operations to which a rule applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GrantOperation {
    Publish,
    Subscribe,
    All,
}

/// A single rule in a grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct GrantRule {
    pub(crate) allows: bool,
    pub(crate) action: GrantOperation,
    pub(crate) topic: String,
    /// True if a subscription must equal `topic` exactly (`eq`). Such a topic has no placeholders.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_literal: bool,
    /// QoS levels of the publishes that the rule matches, with bit N set for QoS N. `None` matches all levels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) qos_bits: Option<u8>,
    /// Retain flag of the publishes that the rule matches. `None` matches both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retain: Option<bool>,
}

impl Grant {
    /// Creates a grant with no groups, rules or expiry.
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

    /// Parses the permissions in a token's claims or a service's response. A `null` field is treated as absent.
    ///
    /// # Errors
    /// Returns an error if a field is invalid or too large. The client must then be rejected, because the invalid part
    /// may be a `deny`.
    pub fn from_claims(issuer: Issuer, claims: &Map<String, Value>) -> Result<Self, GrantError> {
        claims::read(issuer, claims)
    }

    /// Returns the grant for a device without credentials, which may do nothing but request them.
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
        let rules = vec![
            allow(GrantOperation::Publish, PROVISION_REQUEST),
            allow(GrantOperation::Subscribe, PROVISION_RESPONSE),
        ];
        Self {
            expires_unix_s: Some(expires_unix_s),
            rules: Some(rules),
            is_complete: true,
            ..Self::new(Issuer::Registry)
        }
    }

    /// Returns true if this grant was created by [`to_provision`](Self::to_provision).
    #[must_use]
    pub fn is_provisioning_grant(&self) -> bool {
        self.issuer == Issuer::Registry && self.revision.is_none()
    }

    /// Decodes the output of [`to_stored`](Self::to_stored). Any other input yields a grant that allows nothing.
    #[must_use]
    pub fn from_stored(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_else(|_| Self {
            rules: Some(Vec::new()),
            is_complete: true,
            ..Self::new(Issuer::Token)
        })
    }

    /// Expands the placeholders in the rules. `username` must be an authenticated user name.
    ///
    /// A rule is removed if one of its placeholders has no value. An allow rule is also removed if a value contains
    /// `+`, `#` or `/`, or supplies the topic's leading `$`.
    ///
    /// # Errors
    /// Returns an error if the expanded rules are too large.
    pub fn bind(mut self, client_id: &str, username: Option<&str>) -> Result<Self, GrantError> {
        let attributes = std::mem::take(&mut self.attributes);
        let value_of = |name: &str| match name {
            "clientid" => Some(client_id),
            "username" => username,
            _ => attributes.get(name.strip_prefix(claims::ATTRIBUTE)?).map(String::as_str),
        };
        let Some(rules) = self.rules.take() else { return Ok(self) };
        let mut bound = Vec::with_capacity(rules.len());
        let mut bytes_left = GRANT_BYTES_MAX;
        for rule in rules {
            if let Some(topic) = rule.bound_topic(value_of, bytes_left)? {
                bytes_left = bytes_left.saturating_sub(topic.len());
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

    /// Returns true if the grant's rules can deny anything.
    #[must_use]
    pub const fn restricts(&self) -> bool {
        self.rules.is_some() && !self.is_superuser
    }

    /// Returns true if a rule depends on the QoS or the retain flag of a publish.
    #[must_use]
    pub fn has_conditions(&self) -> bool {
        self.rules.iter().flatten().any(|rule| rule.qos_bits.is_some() || rule.retain.is_some())
    }

    /// Returns true if both grants confer the same permissions, ignoring expiry.
    #[must_use]
    pub fn has_same_permissions(&self, other: &Self) -> bool {
        (self.is_superuser, self.is_complete, &self.groups, &self.rules, &self.realm)
            == (other.is_superuser, other.is_complete, &other.groups, &other.rules, &other.realm)
    }

    /// Returns true if the grant has expired by `unix_ms`, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn is_expired(&self, unix_ms: u64) -> bool {
        self.expires_unix_s.is_some_and(|end_s| end_s <= unix_ms / 1000)
    }

    /// Returns the estimated memory usage in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let strings =
            self.groups.iter().chain(&self.realm).chain(self.attributes.iter().flat_map(|(name, value)| [name, value]));
        let rules = self.rules.iter().flatten().map(|rule| size_of::<GrantRule>() + rule.topic.len());
        size_of::<Self>() + strings.map(|text| size_of::<String>() + text.len()).chain(rules).sum::<usize>()
    }
}

impl GrantRule {
    /// Returns the topic with its placeholders expanded, or `None` if the rule does not apply to the client.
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
            GrantOperation::Publish => "publish",
            GrantOperation::Subscribe => "subscribe",
            GrantOperation::All => "all",
        };
        let permission = if self.allows { "allow" } else { "deny" };
        let eq = if self.is_literal { "eq " } else { "" };
        write!(f, "{permission} {action} {eq}{}", self.topic.escape_debug())
    }
}
