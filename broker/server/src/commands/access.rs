//! Requests and responses for `$CONTROL/access/v1`, which manages users and ACL rules at runtime.

use serde::{Deserialize, Serialize};

pub use primer_access::{AclRule, AclSubject, Preset, acl::Access};

pub(crate) const HANDLER: &str = "access";

/// Topic of the commands.
pub(crate) const TOPIC: &str = "$CONTROL/access/v1";

primer::frontend::command::commands! {
    handler HANDLER;
    Reads "getAccess": GetAccess => AccountList;
    Reads "getPermissions": GetPermissions => EffectivePermissions;
    Changes "importFiles": ImportFiles => AccessChanged;
    Changes "createUser": CreateUser => AccessChanged;
    Changes "setPassword": SetPassword => AccessChanged;
    Changes "setPermissions": SetPermissions => AccessChanged;
    Changes "deleteUser": DeleteUser => AccessChanged;
    Changes "addAclRule": AddAclRule => AccessChanged;
    Changes "removeAclRule": RemoveAclRule => AccessChanged;
    Changes "setRequirement": SetRequirement => AccessChanged;
}

/// Lists the active users and ACL rules.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetAccess {}

/// Users and ACL rules in effect on this node.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AccountList {
    /// Usernames, sorted.
    pub users: Vec<String>,
    /// ACL rules.
    pub rules: Vec<AclRule>,
    /// Whether the login requirement was enabled at runtime.
    pub requires_login: bool,
    /// Whether ACL enforcement was enabled at runtime.
    pub requires_rule: bool,
    /// Whether this node allows anonymous clients. Individual listeners can override this.
    pub admits_anonymous: bool,
    /// File that this node loads its users from. Null if it uses the cluster's users.
    pub users_file: Option<String>,
    /// File that this node loads its ACL rules from. Null if it uses the cluster's rules.
    pub rules_file: Option<String>,
    /// Descriptions of settings on this node that grant access independently of these users and rules.
    pub exceptions: Vec<String>,
    /// Whether this node enforces ACL rules, either because they are enabled or because it has an ACL file.
    pub applies_rules: bool,
}

/// Imports this node's password file and ACL file into the cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportFiles {}

/// Returns the effective permissions of a user on this node.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct GetPermissions {
    /// Username or registered device ID. Omit for an anonymous client.
    pub user: Option<String>,
    /// Topic or topic filter to check.
    pub topic: Option<String>,
}

/// Effective permissions of a user.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EffectivePermissions {
    /// Notes on how the user authenticates, and on settings other than ACL rules that affect access.
    pub summary: Vec<String>,
    /// Applicable ACL rules and where each is defined.
    pub rules: Vec<String>,
    /// Whether all access is denied because ACL rules are enforced and none applies.
    pub denies_all: bool,
    /// Results of the read and write checks. Empty if no topic was specified.
    pub decisions: Vec<AccessDecision>,
}

/// Result of an access check for a topic.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AccessDecision {
    /// `read` or `write`.
    pub access: Access,
    /// Whether access is allowed.
    pub is_allowed: bool,
    /// Rule or setting that determined the result.
    pub reason: String,
}

/// Result of a change.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AccessChanged {
    /// Nodes that did not confirm the change. They apply it when they reconnect.
    pub missing: Vec<String>,
    /// Whether the change was written to disk. Without a data directory, it is lost when the last node stops.
    pub is_durable: bool,
    /// Warning if the change may not have the intended effect.
    pub warning: Option<String>,
}

/// Creates a user. Requires either `password` or `password_hash`.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateUser {
    /// Username.
    pub name: String,
    /// Password. The broker stores only its hash.
    pub password: Option<String>,
    /// Password hash, in the format of a password file.
    pub password_hash: Option<String>,
    /// Permission preset that determines the user's initial ACL rules.
    pub permissions: Option<Preset>,
    /// Device topic, for presets that are limited to one device. Defaults to the username, or to
    /// `zigbee2mqtt` for the preset of that name.
    pub topic: Option<String>,
}

/// Replaces a user's allow rules with a permission preset. Deny rules are kept.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetPermissions {
    /// Username.
    pub name: String,
    /// New permission preset.
    pub permissions: Preset,
    /// Topic that the device uses, as in [`CreateUser`].
    pub topic: Option<String>,
}

/// Changes a user's password, and closes connections that used the old one.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub struct SetPassword(pub CreateUser);

/// Deletes a user and the user's allow rules, and discards the user's sessions, including queued messages.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteUser {
    /// Username.
    pub name: String,
}

/// Adds a rule.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AddAclRule(pub AclRule);

/// Removes a rule.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RemoveAclRule(pub AclRule);

/// Enables or disables an access requirement. Requirements set in the configuration cannot be disabled.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetRequirement {
    /// Requirement to change.
    pub name: Requirement,
    /// Whether to enable the requirement.
    pub is_on: bool,
}

/// Access requirement that can be enforced for clients.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Requirement {
    /// Clients must log in with a username and password.
    Login,
    /// Clients can only access topics that an ACL rule allows.
    Rule,
}
