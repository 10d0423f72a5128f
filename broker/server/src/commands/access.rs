//! Requests and answers of `$CONTROL/access/v1`: users and ACL rules at run time.

use serde::{Deserialize, Serialize};

pub use primer_access::{AclRule, AclSubject, Preset, acl::Access};

pub(crate) const HANDLER: &str = "access";

/// Topic of the commands.
pub(crate) const TOPIC: &str = "$CONTROL/access/v1";

primer::internal::commands! {
    handler HANDLER;
    Reads "getAccess": GetAccess => AccountList;
    Reads "getRights": GetRights => EffectiveRights;
    Changes "importFiles": ImportFiles => AccessChanged;
    Changes "createUser": CreateUser => AccessChanged;
    Changes "setPassword": SetPassword => AccessChanged;
    Changes "setRights": SetRights => AccessChanged;
    Changes "deleteUser": DeleteUser => AccessChanged;
    Changes "addAclRule": AddAclRule => AccessChanged;
    Changes "removeAclRule": RemoveAclRule => AccessChanged;
    Changes "setRequirement": SetRequirement => AccessChanged;
}

/// Lists the users and the rules in force.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetAccess {}

/// Users and rules in force at this node.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AccountList {
    /// Names of the users, sorted.
    pub users: Vec<String>,
    /// Rules.
    pub rules: Vec<AclRule>,
    /// True if a command has made a login necessary.
    pub requires_login: bool,
    /// True if a command has turned the rules on.
    pub requires_rule: bool,
    /// True if this node admits clients without a login, at listeners that have no setting of their own.
    pub admits_anonymous: bool,
    /// File from which this node takes its users; missing if it has those of the cluster.
    pub users_file: Option<String>,
    /// File from which this node takes its rules; missing if it has those of the cluster.
    pub rules_file: Option<String>,
    /// Settings of this node that give access beside these users and rules, each as a sentence.
    pub exceptions: Vec<String>,
    /// True if the rules apply at this node, because they are turned on or because the node has an ACL file.
    pub applies_rules: bool,
}

/// Takes the password file and the ACL file of this node into the cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportFiles {}

/// Says what somebody may do at this node.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct GetRights {
    /// User name, or identifier of a registered device; missing for a client without a login.
    pub user: Option<String>,
    /// Topic or filter to decide about.
    pub topic: Option<String>,
}

/// Rights of somebody, as the broker applies them.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EffectiveRights {
    /// Sentences about the login, and about all that counts beside the rules.
    pub summary: Vec<String>,
    /// Rules that apply, each with its source.
    pub rules: Vec<String>,
    /// True if the broker requires a rule, and none applies.
    pub may_do_nothing: bool,
    /// Decisions about reading and writing the topic; empty without a topic.
    pub decisions: Vec<AccessDecision>,
}

/// Decision about one use of a topic.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AccessDecision {
    /// `read` or `write`.
    pub access: Access,
    /// True if the broker allows it.
    pub is_allowed: bool,
    /// Rule that decides.
    pub reason: String,
}

/// Result of a change.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AccessChanged {
    /// Nodes that have not confirmed the change. They apply it when they are back.
    pub missing: Vec<String>,
    /// True if the change is on the disk. Without a data directory, the change ends with the last running node.
    pub is_kept: bool,
    /// Reason why the change does less than it seems to.
    pub warning: Option<String>,
}

/// Creates a user. Needs either `password` or `password_hash`.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateUser {
    /// User name.
    pub name: String,
    /// Password. The broker keeps only a hash.
    pub password: Option<String>,
    /// Hash of the password, as in a password file.
    pub password_hash: Option<String>,
    /// Set of rights that becomes the first rules of a new user.
    pub rights: Option<Preset>,
    /// Topic that the device uses, for a set that is limited to one device. Defaults to the user name, or to
    /// `zigbee2mqtt` for that set.
    pub topic: Option<String>,
}

/// Replaces all rules that grant a user access with a set of permissions. Rules that deny access are kept.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetRights {
    /// User name.
    pub name: String,
    /// New set of permissions.
    pub rights: Preset,
    /// Topic that the device uses, as in [`CreateUser`].
    pub topic: Option<String>,
}

/// Changes the password of a user. Whatever the old password has opened ends.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub struct SetPassword(pub CreateUser);

/// Deletes a user with the rules for that name. Whatever the user has opened ends.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteUser {
    /// User name.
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

/// Turns a requirement on or off. Turning it off does not loosen what the configuration requires.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetRequirement {
    /// Requirement.
    pub name: Requirement,
    /// True to turn it on.
    pub is_on: bool,
}

/// Condition that clients can be made to meet.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Requirement {
    /// Clients need a user name and a password.
    Login,
    /// Clients may do only what a rule allows.
    Rule,
}
