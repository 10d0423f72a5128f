//! `primer log`: commands about the logs of a running broker. This module has the arguments; the broker does the work.

mod records;
mod show;

use clap::{Args, Subcommand};
use primer::{
    LogDefinition,
    internal::log::commands::{
        self, CreateLog, DeleteLog, GetLog, LogPosition, RemoveGroup, ResetGroup, TrimLog, UpdateLog,
    },
};

pub(crate) use self::show::nodes;
use crate::{
    confirmation::Destructive,
    control::{self, Target},
    settings,
};

/// Commands of `primer log`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// List the logs.
    #[command(disable_help_flag = true)]
    Ls(Target),
    /// Show a log with its replicas and groups.
    Show(One),
    /// Create a log.
    Create(Define),
    /// Change the given settings of a log. For a log in the configuration, the next start undoes that.
    Update(Define),
    /// Append records, and print their offsets.
    Append(records::Append),
    /// Print records up to the end of the log; with --json, one object on each line.
    Read(records::Read),
    /// Print records, and wait for more.
    Follow(records::Read),
    /// Print the last record of each topic.
    Last(records::Last),
    /// Remove the oldest records.
    Trim(Destructive<Trim>),
    /// Manage consumer groups.
    #[command(subcommand)]
    Group(GroupCommand),
    /// Delete a log with its records.
    Rm(Destructive<One>),
    /// Continue a log whose replicas are all gone for good.
    ForceClose(ForceClose),
}

/// Commands of `primer log group`.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List the consumer groups of a log with their lag.
    Ls(One),
    /// Move the position of a group, or create the group.
    Reset(Reset),
    /// Delete a group with its position.
    Rm(Destructive<GroupRm>),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct One {
    /// Name of the log.
    name: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Define {
    /// Name of the log.
    name: String,
    #[command(flatten)]
    settings: settings::Given<LogDefinition>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Trim {
    /// Name of the log.
    name: String,
    /// First record to keep: an offset, a time, an age such as 1h, or `latest` to keep none.
    #[arg(long, value_name = "START")]
    before: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Reset {
    /// Name of the log.
    name: String,
    /// Name of the group.
    group: String,
    /// Topic filter of the group, if it has one.
    #[arg(short, long, value_name = "FILTER")]
    topic: Option<String>,
    /// Next record: earliest, latest, an offset, a time, or an age such as 1h.
    #[arg(long, value_name = "START")]
    to: String,
    /// From now on, the group gets the records of each key one after another.
    #[arg(long)]
    by_key: bool,
    /// From now on, the group gets each record at most once.
    #[arg(long)]
    at_most_once: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct GroupRm {
    /// Name of the log.
    name: String,
    /// Name of the group.
    group: String,
    /// Topic filter of the group, if it has one.
    #[arg(short, long, value_name = "FILTER")]
    topic: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ForceClose {
    /// Name of the log.
    name: String,
    /// Accept the loss of the records that only the missing replicas have.
    #[arg(long, required = true)]
    accept_loss: bool,
    #[command(flatten)]
    target: Target,
}

pub(crate) fn run(command: LogCommand) -> anyhow::Result<()> {
    match command {
        LogCommand::Ls(target) => show::list(&target),
        LogCommand::Show(One { name, target }) => control::show(&target, &GetLog { name }, show::log),
        LogCommand::Group(GroupCommand::Ls(One { name, target })) => {
            control::show(&target, &GetLog { name }, show::groups)
        }
        LogCommand::Create(define) => {
            let definition = Some(define.settings.changes);
            control::show(&define.target, &CreateLog { name: define.name, definition }, show::log)
        }
        LogCommand::Update(define) => {
            let definition = define.settings.changes;
            control::show(&define.target, &UpdateLog { name: define.name, definition }, show::log)
        }
        LogCommand::Append(append) => append.run(),
        LogCommand::Read(read) => read.run(false),
        LogCommand::Follow(read) => read.run(true),
        LogCommand::Last(last) => last.run(),
        LogCommand::Trim(asking) => {
            let Trim { name, before, target } =
                asking.confirm(|one| format!("Delete the records of the log {:?} before {}?", one.name, one.before))?;
            control::show(&target, &TrimLog { name, before: LogPosition::Text(before) }, show::log)
        }
        LogCommand::Group(GroupCommand::Reset(Reset { name, group, topic, to, by_key, at_most_once, target })) => {
            let to = LogPosition::Text(to);
            control::show(&target, &ResetGroup { name, group, topic, to, by_key, at_most_once }, show::groups)
        }
        LogCommand::Group(GroupCommand::Rm(asking)) => {
            let GroupRm { name, group, topic, target } =
                asking.confirm(|one| format!("Delete the group {:?} with its position?", one.group))?;
            control::show(&target, &RemoveGroup { name, group, topic }, show::groups)
        }
        LogCommand::Rm(asking) => {
            let One { name, target } =
                asking.confirm(|one| format!("Delete the log {:?} with its records?", one.name))?;
            control::show(&target, &DeleteLog { name }, |log| {
                format!("the log {:?} is gone, with {} records\n", log.name, log.messages)
            })
        }
        LogCommand::ForceClose(ForceClose { name, accept_loss, target }) => {
            control::show(&target, &commands::ForceClose { name, accept_loss }, show::log)
        }
    }
}
