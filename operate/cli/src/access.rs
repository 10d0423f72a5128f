//! `primer user` and `primer acl`: the users and the ACL rules of a running broker, at all nodes of its cluster.

use std::path::PathBuf;

use anyhow::bail;
use clap::{
    Args, Subcommand,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};
use primer::internal::frontend::Command;
use primer_broker::commands::access::{
    Access, AccessChanged, AccountList, AclRule, AclSubject, AddAclRule, CreateUser, DeleteUser, EffectiveRights,
    GetAccess, GetRights, ImportFiles, Preset, RemoveAclRule, Requirement, SetPassword, SetRequirement, SetRights,
};
use serde_json::json;

use crate::{
    control::{self, Target},
    passwd::{self, Hashing},
    table::{Align::Left, Table, plain},
};

/// Subcommands of `primer user`.
#[derive(Debug, Subcommand)]
pub(crate) enum User {
    /// List the users.
    Ls(Users),
    /// Show what a user may do.
    #[command(disable_help_flag = true)]
    Show {
        /// User name.
        name: String,
        #[command(flatten)]
        target: Target,
    },
    /// Create a user. Asks for the password, or reads it from standard input.
    Create {
        /// Set of permissions for the user. Without one, the user may do only what `primer acl create` allows.
        #[arg(long, value_name = "SET", value_parser = presets(), conflicts_with = "file")]
        rights: Option<Preset>,
        #[command(flatten)]
        device: Device,
        #[command(flatten)]
        login: Login,
    },
    /// Replace the permissions of a user with another set. Rules that deny access are kept.
    #[command(disable_help_flag = true)]
    Update {
        /// User name.
        name: String,
        /// New set of permissions.
        #[arg(long, value_name = "SET", value_parser = presets())]
        rights: Preset,
        #[command(flatten)]
        device: Device,
        #[command(flatten)]
        target: Target,
    },
    /// Change the password of a user, and disconnect the user's clients.
    Passwd(Login),
    /// Delete a user with its rights, and disconnect the user's clients.
    Rm {
        /// User name.
        name: String,
        #[command(flatten)]
        users: Users,
    },
    /// Hash the passwords that a password file has in plain text.
    Hash {
        /// Password file.
        #[arg(short, long)]
        file: PathBuf,
        #[command(flatten)]
        hashing: Hashing,
    },
    /// Refuse all clients without a user name and a password, or admit them again.
    #[command(disable_help_flag = true)]
    Require(Switch),
}

/// Subcommands of `primer acl`.
#[derive(Debug, Subcommand)]
pub(crate) enum Acl {
    /// Create a rule, such as: --user alice readwrite 'home/#'
    #[command(disable_help_flag = true)]
    Create(RuleArgs),
    /// Remove a rule. Takes the same arguments as `create`.
    #[command(disable_help_flag = true)]
    Rm(RuleArgs),
    /// List the rules.
    #[command(disable_help_flag = true)]
    Ls(Target),
    /// Show what a user or a device may really do, with the rule that decides.
    #[command(disable_help_flag = true)]
    Check {
        /// User name or identifier of a device; "" for a client without a login.
        name: String,
        /// Topic or filter to decide about.
        topic: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Take the files that the broker has in access.password_file and access.acl_file into its cluster.
    #[command(disable_help_flag = true)]
    Import(Target),
    /// Deny everything that no rule allows, or end that.
    #[command(disable_help_flag = true)]
    Require(Switch),
}

/// Place of the users: a running broker, or a file.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Users {
    /// Work on a password file in mosquitto's format, and not on a running broker.
    #[arg(short, long)]
    file: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(crate) struct Login {
    /// User name.
    name: String,
    /// Hash from a password file, in place of a password.
    #[arg(long, conflicts_with = "file")]
    hash: Option<String>,
    #[command(flatten)]
    hashing: Hashing,
    #[command(flatten)]
    users: Users,
}

#[derive(Debug, Args)]
pub(crate) struct Device {
    /// Topic that is configured in the device: Tasmota's "Topic", Shelly's ID or "MQTT prefix", ESPHome's name, or
    /// Zigbee2MQTT's base topic [default: the user name; for zigbee2mqtt, "zigbee2mqtt"].
    #[arg(long, requires = "rights")]
    topic: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Switch {
    /// New state.
    #[arg(value_parser = ["on", "off"])]
    state: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(crate) struct RuleArgs {
    #[command(flatten)]
    who: Who,
    /// Right. `deny` overrides all other rules.
    #[arg(value_parser = PossibleValuesParser::new(Access::ALL.map(Access::name)).try_map(access))]
    access: Access,
    /// Topic filter. For a group and for everybody, %u stands for the user name and %c for the client identifier.
    topic: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Who {
    /// The rule is for this user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The rule is for the members of this group.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// The rule is for clients without a login.
    #[arg(long)]
    anonymous: bool,
    /// The rule is for all clients.
    #[arg(long)]
    everybody: bool,
}

pub(crate) fn user(what: &User) -> anyhow::Result<()> {
    if let User::Create { login, .. } | User::Passwd(login) = what {
        login.users.target.check_login("The new password is asked for, or read from standard input")?;
    }
    match what {
        User::Ls(Users { file: Some(file), target }) => {
            let names = passwd::names(file)?;
            control::print(target, &json!({ "users": names }), |_| {
                names.iter().map(|name| plain(name) + "\n").collect()
            })
        }
        User::Ls(Users { file: None, target }) => control::show(target, &GetAccess {}, users),
        User::Show { name, target } => {
            control::show(target, &GetRights { user: Some(name.clone()), topic: None }, rights)
        }
        User::Create { login: Login { name, hashing, users: Users { file: Some(file), .. }, .. }, .. } => {
            passwd::create(file, name, hashing)
        }
        User::Create { rights, device, login } => {
            let request = CreateUser { rights: *rights, topic: device.topic.clone(), ..login.request()? };
            let hint = rights.map(|rights| device.hint(&login.name, rights)).unwrap_or_default();
            change(&login.users.target, &request, &format!("the user {} is created{hint}", login.name))
        }
        User::Update { name, rights, device, target } => {
            let request = SetRights { name: name.clone(), rights: *rights, topic: device.topic.clone() };
            change(target, &request, &format!("updated the permissions of {name}{}", device.hint(name, *rights)))
        }
        User::Passwd(Login { name, hashing, users: Users { file: Some(file), .. }, .. }) => {
            passwd::change(file, name, hashing)
        }
        User::Passwd(login) => change(&login.users.target, &SetPassword(login.request()?), "the password is changed"),
        User::Rm { name, users: Users { file: Some(file), .. } } => passwd::remove(file, name),
        User::Rm { name, users } => {
            change(&users.target, &DeleteUser { name: name.clone() }, &format!("the user {name} is deleted"))
        }
        User::Hash { file, hashing } => passwd::hash_plain(file, hashing),
        User::Require(switch) => switch.set(Requirement::Login, "a login"),
    }
}

pub(crate) fn acl(what: &Acl) -> anyhow::Result<()> {
    match what {
        Acl::Create(arguments) => change(&arguments.target, &AddAclRule(arguments.rule()), "the rule is added"),
        Acl::Rm(arguments) => change(&arguments.target, &RemoveAclRule(arguments.rule()), "the rule is removed"),
        Acl::Ls(target) => control::show(target, &GetAccess {}, rules),
        Acl::Check { name, topic, target } => {
            let user = Some(name.clone()).filter(|name| !name.is_empty());
            control::show(target, &GetRights { user, topic: topic.clone() }, rights)
        }
        Acl::Import(target) => {
            let done =
                "the cluster has the users and rules: remove password_file and acl_file from [access], and reload";
            change(target, &ImportFiles {}, done)
        }
        Acl::Require(switch) => switch.set(Requirement::Rule, "a rule"),
    }
}

impl Login {
    /// Returns the request with a hash, so that the password does not leave this machine.
    fn request(&self) -> anyhow::Result<CreateUser> {
        let hash = match &self.hash {
            Some(hash) => hash.clone(),
            None => self.hashing.ask()?.to_string(),
        };
        Ok(CreateUser { name: self.name.clone(), password: None, password_hash: Some(hash), rights: None, topic: None })
    }
}

impl Device {
    /// Returns a line with the topic that a firmware's set assumes, or an empty string if nothing was assumed.
    fn hint(&self, user: &str, rights: Preset) -> String {
        let assumed = rights.default_topic(user).filter(|_| self.topic.is_none() && rights != Preset::Sensor);
        let set = format!("{rights:?}").to_lowercase();
        assumed.map_or_else(String::new, |topic| {
            format!(
                "\nhint: the device's topic must be {topic:?}; otherwise run `primer user update {user} --rights {set} \
                 --topic TOPIC`"
            )
        })
    }
}

impl Switch {
    fn set(&self, name: Requirement, what: &str) -> anyhow::Result<()> {
        let is_on = self.state == "on";
        let done = if is_on { format!("{what} is required") } else { format!("{what} is not required any more") };
        change(&self.target, &SetRequirement { name, is_on }, &done)
    }
}

impl RuleArgs {
    fn rule(&self) -> AclRule {
        let who = match &self.who {
            Who { user: Some(_), .. } => AclSubject::User,
            Who { group: Some(_), .. } => AclSubject::Group,
            Who { anonymous: true, .. } => AclSubject::Anonymous,
            _ => AclSubject::Everybody,
        };
        let name = self.who.user.clone().or_else(|| self.who.group.clone());
        AclRule { who, name, access: self.access, topic: self.topic.clone() }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "clap passes the value")]
fn access(word: String) -> anyhow::Result<Access> {
    let Some(access) = Access::parse(&word) else { bail!("{word} is no access") };
    Ok(access)
}

fn presets() -> impl TypedValueParser<Value = Preset> {
    let all = [
        ("sensor", "the topics below devices/NAME, and its own twin"),
        ("tasmota", "the default topics of one Tasmota device"),
        ("shelly", "the default topics of one Shelly device"),
        ("esphome", "the default topics of one ESPHome device"),
        ("zigbee2mqtt", "the default topics of Zigbee2MQTT, and Home Assistant discovery"),
        ("viewer", "read all topics"),
        ("device", "read and write all topics, and no queue or log"),
        ("app", "all topics, queues, logs and twins"),
        ("admin", "all of that, all commands, and the dashboard"),
    ];
    let names = PossibleValuesParser::new(all.map(|(name, help)| PossibleValue::new(name).help(help)));
    names.try_map(|name| serde_json::from_value::<Preset>(name.into()))
}

/// Sends a change, and says where it does not hold yet.
fn change(target: &Target, request: &impl Command<Answer = AccessChanged>, done: &str) -> anyhow::Result<()> {
    control::show(target, request, |changed| {
        if let Some(warning) = &changed.warning {
            eprintln!("primer: {warning}");
        }
        if !changed.missing.is_empty() {
            let nodes = changed.missing.join(", ");
            eprintln!(
                "primer: {nodes} did not confirm the change. A node stores it once it is reachable, has this version, \
                 and can write to its disk"
            );
        }
        if !changed.is_kept {
            eprintln!("primer: without --data, the change ends with the broker");
        }
        format!("{done}\n")
    })
}

fn users(accounts: &AccountList) -> String {
    let mut text: String = accounts.users.iter().map(|name| format!("{name}\n")).collect();
    text += &remarks(accounts, accounts.users_file.as_deref());
    if accounts.admits_anonymous {
        text += "Clients without a login are admitted; `primer user require on` ends that.\n";
    }
    text
}

fn rules(accounts: &AccountList) -> String {
    let mut table = Table::new(&[("WHO", Left), ("ACCESS", Left), ("TOPIC", Left)]);
    for rule in &accounts.rules {
        let who = format!("{} {}", rule.who.name(), rule.name.as_deref().unwrap_or_default());
        table.row(vec![who.trim_end().to_owned(), rule.access.name().to_owned(), rule.topic.clone()]);
    }
    let mut text = table.print(None);
    text += &remarks(accounts, accounts.rules_file.as_deref());
    if !accounts.applies_rules {
        text += "No rule applies yet; `primer acl require on` turns the rules on.\n";
    }
    text
}

/// Returns the lines about the source of a list, and about the access that the list does not show.
fn remarks(accounts: &AccountList, file: Option<&str>) -> String {
    let source = file.map(|file| format!("This node takes them from {file}; see `primer acl import`."));
    source.iter().chain(&accounts.exceptions).map(|line| format!("{line}\n")).collect()
}

fn rights(EffectiveRights { summary, rules, decisions, .. }: &EffectiveRights) -> String {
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
