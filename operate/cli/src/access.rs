//! `primer user` and `primer acl`: the users and the ACL rules of a running broker, at all nodes of its cluster.

use anyhow::{bail, ensure};
use clap::{
    Args, Subcommand,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};
use primer::frontend::Command;
use primer_access::Kind;
use primer_broker::accounts::commands::{
    Access, AccessChanged, AccountList, AclRule, AclSubject, AddAclRule, CreateUser, DeleteUser, EffectiveRights,
    GetAccess, GetRights, ImportFiles, Preset, RemoveAclRule, Requirement, SetPassword, SetRequirement,
};

use crate::{
    control::{self, Target},
    passwd,
    table::{Align::Left, Table},
};

/// Subcommands of `primer user`.
#[derive(Debug, Subcommand)]
pub(crate) enum User {
    /// Create a user. Asks for the password, or reads it from standard input.
    #[command(disable_help_flag = true)]
    Add {
        /// Set of rights for the user. Without one, the user may do only what `primer acl add` allows.
        #[arg(long, value_name = "SET", value_parser = presets())]
        rights: Option<Preset>,
        #[command(flatten)]
        login: Login,
    },
    /// Change the password of a user, and disconnect the user's clients.
    #[command(disable_help_flag = true)]
    Passwd(Login),
    /// Delete a user with its rights, and disconnect the user's clients.
    #[command(disable_help_flag = true)]
    Rm {
        /// User name.
        name: String,
        #[command(flatten)]
        target: Target,
    },
    /// List the users.
    #[command(disable_help_flag = true)]
    Ls(Target),
    /// Refuse all clients without a user name and a password, or admit them again.
    #[command(disable_help_flag = true)]
    Require(Switch),
}

/// Subcommands of `primer acl`.
#[derive(Debug, Subcommand)]
pub(crate) enum Acl {
    /// Add a rule, such as: --user alice readwrite 'home/#'
    #[command(disable_help_flag = true)]
    Add(RuleArgs),
    /// Remove a rule. Takes the same arguments as `add`.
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

#[derive(Debug, Args)]
pub(crate) struct Login {
    /// User name.
    name: String,
    /// Hash from a password file, in place of a password.
    #[arg(long)]
    hash: Option<String>,
    #[command(flatten)]
    target: Target,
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
    match what {
        User::Add { rights, login } => change(
            &login.target,
            &CreateUser { rights: *rights, ..login.request()? },
            &format!("the user {} is created", login.name),
        ),
        User::Passwd(login) => change(&login.target, &SetPassword(login.request()?), "the password is changed"),
        User::Rm { name, target } => {
            change(target, &DeleteUser { name: name.clone() }, &format!("the user {name} is deleted"))
        }
        User::Ls(target) => control::show(target, &GetAccess {}, users),
        User::Require(switch) => switch.set(Requirement::Login, "a login"),
    }
}

pub(crate) fn acl(what: &Acl) -> anyhow::Result<()> {
    match what {
        Acl::Add(arguments) => change(&arguments.target, &AddAclRule(arguments.rule()), "the rule is added"),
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
            None => {
                let password = passwd::ask::password()?;
                ensure!(!password.is_empty(), "the password is empty");
                passwd::hash(Kind::DEFAULT, &password)?.to_string()
            }
        };
        Ok(CreateUser { name: self.name.clone(), password: None, password_hash: Some(hash), rights: None })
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
