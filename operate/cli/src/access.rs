//! `primer user` and `primer acl`: manage a running broker's users and ACL rules across its cluster.

use std::path::PathBuf;

use anyhow::bail;
use clap::{
    Args, Subcommand,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};
use primer::frontend::command::Command;
use primer_broker::commands::access::{
    Access, AccessChanged, AccountList, AclRule, AclSubject, AddAclRule, CreateUser, DeleteUser, EffectivePermissions,
    GetAccess, GetPermissions, ImportFiles, Preset, RemoveAclRule, Requirement, SetPassword, SetPermissions,
    SetRequirement,
};
use primer_diagnostic::Diagnostic;
use serde_json::json;

use crate::{
    control::{self, TargetArgs},
    passwd::{self, HashArgs},
    report,
    table::{Align::Left, TextTable, plain},
};

/// Subcommands of `primer user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// List users.
    Ls(UserSourceArgs),
    /// Show a user's permissions.
    #[command(disable_help_flag = true)]
    Show {
        /// Username.
        name: String,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Create a user. Prompts for the password, or reads it from standard input.
    Create {
        /// Permission preset. If omitted, the user only has the access granted with `primer acl create`.
        #[arg(long, value_name = "PRESET", value_parser = presets(), conflicts_with = "file")]
        permissions: Option<Preset>,
        #[command(flatten)]
        device: DeviceTopicArgs,
        #[command(flatten)]
        login: UserPasswordArgs,
    },
    /// Replace a user's permissions with a preset. Deny rules are kept.
    #[command(disable_help_flag = true)]
    Update {
        /// Username.
        name: String,
        /// New permission preset.
        #[arg(long, value_name = "PRESET", value_parser = presets())]
        permissions: Preset,
        #[command(flatten)]
        device: DeviceTopicArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Change a user's password and disconnect the user's clients.
    Passwd(UserPasswordArgs),
    /// Delete a user with their ACL rules and sessions, discarding queued messages (--file keeps sessions).
    Rm {
        /// Username.
        name: String,
        #[command(flatten)]
        users: UserSourceArgs,
    },
    /// Hash all plaintext passwords in a password file.
    Hash {
        /// Password file.
        #[arg(short, long)]
        file: PathBuf,
        #[command(flatten)]
        hashing: HashArgs,
    },
    /// Turn mandatory authentication on or off. When on, anonymous clients are rejected.
    #[command(disable_help_flag = true)]
    Require(Switch),
}

/// Subcommands of `primer acl`.
#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// Add an ACL rule, for example `primer acl create --user alice readwrite 'home/#'`.
    #[command(disable_help_flag = true)]
    Create(RuleArgs),
    /// Remove an ACL rule. Takes the same arguments as `create`.
    #[command(disable_help_flag = true)]
    Rm(RuleArgs),
    /// List ACL rules.
    #[command(disable_help_flag = true)]
    Ls(TargetArgs),
    /// Show the effective permissions of a user or device, and which rule applies.
    #[command(disable_help_flag = true)]
    Check {
        /// Username or device ID; use "" for anonymous clients.
        name: String,
        /// Topic or topic filter to check.
        topic: Option<String>,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Import the broker's `access.password_file` and `access.acl_file` into the cluster.
    #[command(disable_help_flag = true)]
    Import(TargetArgs),
    /// Turn ACL enforcement on or off. When on, anything that no rule allows is denied.
    #[command(disable_help_flag = true)]
    Require(Switch),
}

/// Place of the users: a running broker, or a file.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct UserSourceArgs {
    /// Use a mosquitto-format password file instead of a running broker.
    #[arg(short, long)]
    file: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UserPasswordArgs {
    /// Username.
    name: String,
    /// Use an existing hash from a password file instead of a password.
    #[arg(long, conflicts_with = "file")]
    hash: Option<String>,
    #[command(flatten)]
    hashing: HashArgs,
    #[command(flatten)]
    users: UserSourceArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DeviceTopicArgs {
    /// Topic configured on the device: Tasmota's "Topic", Shelly's ID or "MQTT prefix", ESPHome's name, or
    /// Zigbee2MQTT's base topic [default: the username, or "zigbee2mqtt" for that preset].
    #[arg(long, requires = "permissions")]
    topic: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Switch {
    /// Whether to enforce the requirement.
    #[arg(value_parser = ["on", "off"])]
    state: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RuleArgs {
    #[command(flatten)]
    who: AclSubjectArgs,
    /// Access type. `deny` overrides all other rules.
    #[arg(value_parser = PossibleValuesParser::new(Access::ALL.map(Access::name)).try_map(access))]
    access: Access,
    /// Topic filter. With --group or --everybody, %u expands to the username and %c to the client ID.
    topic: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct AclSubjectArgs {
    /// Apply the rule to this user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Apply the rule to members of this group.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Apply the rule to anonymous clients.
    #[arg(long)]
    anonymous: bool,
    /// Apply the rule to all clients.
    #[arg(long)]
    everybody: bool,
}

pub(crate) fn user(what: &UserCommand) -> anyhow::Result<()> {
    if let UserCommand::Create { login, .. } | UserCommand::Passwd(login) = what {
        login.users.target.check_login("enter the new password at the prompt, or pass it on standard input")?;
    }
    match what {
        UserCommand::Ls(UserSourceArgs { file: Some(file), target }) => {
            let names = passwd::names(file)?;
            control::print(target, &json!({ "users": names }), |_| {
                names.iter().map(|name| plain(name) + "\n").collect()
            })
        }
        UserCommand::Ls(UserSourceArgs { file: None, target }) => control::show(target, &GetAccess {}, users),
        UserCommand::Show { name, target } => {
            control::show(target, &GetPermissions { user: Some(name.clone()), topic: None }, format_permissions)
        }
        UserCommand::Create {
            login: UserPasswordArgs { name, hashing, users: UserSourceArgs { file: Some(file), .. }, .. },
            ..
        } => passwd::create(file, name, hashing),
        UserCommand::Create { permissions, device, login } => {
            let request = CreateUser { permissions: *permissions, topic: device.topic.clone(), ..login.request()? };
            let hint = permissions.map(|preset| device.hint(&login.name, preset)).unwrap_or_default();
            change(&login.users.target, &request, &format!("created user {:?}{hint}", login.name))
        }
        UserCommand::Update { name, permissions, device, target } => {
            let request = SetPermissions { name: name.clone(), permissions: *permissions, topic: device.topic.clone() };
            change(
                target,
                &request,
                &format!("updated permissions of user {name:?}{}", device.hint(name, *permissions)),
            )
        }
        UserCommand::Passwd(UserPasswordArgs {
            name, hashing, users: UserSourceArgs { file: Some(file), .. }, ..
        }) => passwd::change(file, name, hashing),
        UserCommand::Passwd(login) => change(&login.users.target, &SetPassword(login.request()?), "changed password"),
        UserCommand::Rm { name, users: UserSourceArgs { file: Some(file), .. } } => passwd::remove(file, name),
        UserCommand::Rm { name, users } => {
            let done = format!("deleted user {name:?} and discarded their sessions, subscriptions and queued messages");
            change(&users.target, &DeleteUser { name: name.clone() }, &done)
        }
        UserCommand::Hash { file, hashing } => passwd::hash_plain(file, hashing),
        UserCommand::Require(switch) => switch.set(Requirement::Login, "mandatory authentication"),
    }
}

pub(crate) fn acl(what: &AclCommand) -> anyhow::Result<()> {
    match what {
        AclCommand::Create(arguments) => change(&arguments.target, &AddAclRule(arguments.rule()), "added ACL rule"),
        AclCommand::Rm(arguments) => change(&arguments.target, &RemoveAclRule(arguments.rule()), "removed ACL rule"),
        AclCommand::Ls(target) => control::show(target, &GetAccess {}, rules),
        AclCommand::Check { name, topic, target } => {
            let user = Some(name.clone()).filter(|name| !name.is_empty());
            control::show(target, &GetPermissions { user, topic: topic.clone() }, format_permissions)
        }
        AclCommand::Import(target) => {
            let done = "imported users and ACL rules into the cluster\nhint: remove `password_file` and `acl_file` \
                        from [access], then run `primer reload`";
            change(target, &ImportFiles {}, done)
        }
        AclCommand::Require(switch) => switch.set(Requirement::Rule, "ACL enforcement"),
    }
}

impl UserPasswordArgs {
    /// Returns the request with a hash, so that the password does not leave this machine.
    fn request(&self) -> anyhow::Result<CreateUser> {
        let hash = match &self.hash {
            Some(hash) => hash.clone(),
            None => self.hashing.ask()?.to_string(),
        };
        Ok(CreateUser {
            name: self.name.clone(),
            password: None,
            password_hash: Some(hash),
            permissions: None,
            topic: None,
        })
    }
}

impl DeviceTopicArgs {
    /// Returns a line with the topic that a firmware's set assumes, or an empty string if nothing was assumed.
    fn hint(&self, user: &str, preset: Preset) -> String {
        let assumed = preset.default_topic(user).filter(|_| self.topic.is_none() && preset != Preset::Sensor);
        let set = format!("{preset:?}").to_lowercase();
        assumed.map_or_else(String::new, |topic| {
            format!(
                "\nhint: the device must use the topic {topic:?}; to use another one, run \
                 `primer user update {user} --permissions {set} --topic TOPIC`"
            )
        })
    }
}

impl Switch {
    fn set(&self, name: Requirement, what: &str) -> anyhow::Result<()> {
        let is_on = self.state == "on";
        let done = if is_on { format!("enabled {what}") } else { format!("disabled {what}") };
        change(&self.target, &SetRequirement { name, is_on }, &done)
    }
}

impl RuleArgs {
    fn rule(&self) -> AclRule {
        let who = match &self.who {
            AclSubjectArgs { user: Some(_), .. } => AclSubject::User,
            AclSubjectArgs { group: Some(_), .. } => AclSubject::Group,
            AclSubjectArgs { anonymous: true, .. } => AclSubject::Anonymous,
            _ => AclSubject::Everybody,
        };
        let name = self.who.user.clone().or_else(|| self.who.group.clone());
        AclRule { who, name, access: self.access, topic: self.topic.clone() }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "clap passes the argument by value")]
fn access(word: String) -> anyhow::Result<Access> {
    let Some(access) = Access::parse(&word) else { bail!("invalid access type {word:?}") };
    Ok(access)
}

fn presets() -> impl TypedValueParser<Value = Preset> {
    let all = [
        ("sensor", "Topics under devices/NAME, and the device's own twin"),
        ("tasmota", "Default topics of one Tasmota device"),
        ("shelly", "Default topics of one Shelly device"),
        ("esphome", "Default topics of one ESPHome device"),
        ("zigbee2mqtt", "Default Zigbee2MQTT topics and Home Assistant discovery"),
        ("viewer", "Read access to all topics"),
        ("device", "Read and write access to all topics, but not to queues or logs"),
        ("app", "Access to all topics, queues, logs and twins"),
        ("admin", "Full access, including management commands and the dashboard"),
    ];
    let names = PossibleValuesParser::new(all.map(|(name, help)| PossibleValue::new(name).help(help)));
    names.try_map(|name| serde_json::from_value::<Preset>(name.into()))
}

/// Sends a change, and says where it does not hold yet.
fn change(target: &TargetArgs, request: &impl Command<Answer = AccessChanged>, done: &str) -> anyhow::Result<()> {
    control::show(target, request, |changed| {
        if let Some(warning) = &changed.warning {
            report::warning(warning.clone());
        }
        if !changed.missing.is_empty() {
            let nodes = changed.missing.join(", ");
            report::warning(
                Diagnostic::new(format!("change not confirmed by all nodes (waiting for {nodes})"))
                    .with_hint("a node applies the change once it is reachable, up to date and able to write to disk"),
            );
        }
        if !changed.is_durable {
            report::warning(
                Diagnostic::new("this change will be lost when the broker stops")
                    .with_hint("start the broker with `--data DIR` to persist changes"),
            );
        }
        format!("{done}\n")
    })
}

fn users(accounts: &AccountList) -> String {
    let mut text: String = accounts.users.iter().map(|name| format!("{name}\n")).collect();
    text += &access_notes(accounts, accounts.users_file.as_deref());
    if accounts.admits_anonymous {
        text += "Anonymous clients are allowed. Run `primer user require on` to reject them.\n";
    }
    text
}

fn rules(accounts: &AccountList) -> String {
    let mut table = TextTable::new(&[("SUBJECT", Left), ("ACCESS", Left), ("TOPIC", Left)]);
    for rule in &accounts.rules {
        let who = format!("{} {}", rule.who.name(), rule.name.as_deref().unwrap_or_default());
        table.row(vec![who.trim_end().to_owned(), rule.access.name().to_owned(), rule.topic.clone()]);
    }
    let mut text = table.print(None);
    text += &access_notes(accounts, accounts.rules_file.as_deref());
    if !accounts.applies_rules {
        text += "ACL rules are not enforced. Run `primer acl require on` to enforce them.\n";
    }
    text
}

/// Returns the lines about the source of a list, and about the access that the list does not show.
fn access_notes(accounts: &AccountList, file: Option<&str>) -> String {
    let source = file.map(|file| {
        format!("This node reads these entries from {file}. Run `primer acl import` to share them with the cluster.")
    });
    source.iter().chain(&accounts.exceptions).map(|line| format!("{line}\n")).collect()
}

fn format_permissions(EffectivePermissions { summary, rules, decisions, .. }: &EffectivePermissions) -> String {
    let mut text = summary.join("\n") + "\n";
    if decisions.is_empty() {
        text.extend(rules.iter().map(|rule| format!("  {rule}\n")));
    }
    for decision in decisions {
        let verdict = if decision.is_allowed { "allowed" } else { "denied" };
        text += &format!("{} {verdict}: {}\n", decision.access.name(), decision.reason);
    }
    text
}
