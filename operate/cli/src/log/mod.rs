//! `primer log`: manages the logs of a running broker. This module defines the arguments; the broker does the work.

mod records;
mod show;

use clap::{Args, Subcommand};
use primer::{
    LogDefinition,
    frontend::command::logs::{
        self, CreateLog, DeleteLog, GetLog, LogPosition, RemoveLogGroup, ResetGroup, TrimLog, UpdateLog,
    },
};

pub(crate) use self::show::nodes;
use crate::{
    confirmation::DestructiveArgs,
    control::{self, TargetArgs},
    settings,
};

/// Commands of `primer log`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// List logs.
    #[command(disable_help_flag = true)]
    Ls(TargetArgs),
    /// Show a log's details, replicas and consumer groups.
    Show(SingleLogArgs),
    /// Create a log.
    Create(DefineLogArgs),
    /// Update a log's settings. Logs defined in the configuration file must be edited there.
    Update(DefineLogArgs),
    /// Append records and print their offsets.
    Append(records::AppendArgs),
    /// Print records up to the end of the log. With --json, print one object per line.
    Read(records::ReadArgs),
    /// Print records as they are appended.
    Follow(records::ReadArgs),
    /// Print the latest record for each topic.
    Last(records::LastArgs),
    /// Delete the oldest records.
    Trim(DestructiveArgs<Trim>),
    /// Manage consumer groups.
    #[command(subcommand)]
    Group(LogGroupCommand),
    /// Delete a log and all its records.
    Rm(DestructiveArgs<SingleLogArgs>),
    /// Resume a log after all its replicas have been permanently lost.
    ForceClose(ForceCloseArgs),
}

/// Commands of `primer log group`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogGroupCommand {
    /// List a log's consumer groups and their lag.
    Ls(SingleLogArgs),
    /// Set a consumer group's offset, creating the group if necessary.
    Reset(ResetGroupArgs),
    /// Delete a consumer group and its offset.
    Rm(DestructiveArgs<RemoveLogGroupArgs>),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct SingleLogArgs {
    /// Log name.
    name: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct DefineLogArgs {
    /// Log name.
    name: String,
    #[command(flatten)]
    settings: settings::SettingOverrides<LogDefinition>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Trim {
    /// Log name.
    name: String,
    /// First record to keep: an offset, a timestamp, an age such as 1h, or `latest` to delete all records.
    #[arg(long, value_name = "START")]
    before: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ResetGroupArgs {
    /// Log name.
    name: String,
    /// Consumer group name.
    group: String,
    /// Topic filter of the group, if it has one.
    #[arg(short, long, value_name = "FILTER")]
    topic: Option<String>,
    /// Next record to deliver: `earliest`, `latest`, an offset, a timestamp, or an age such as 1h.
    #[arg(long, value_name = "START")]
    to: String,
    /// Deliver records with the same key one at a time, in order.
    #[arg(long)]
    by_key: bool,
    /// Deliver each record at most once.
    #[arg(long)]
    at_most_once: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct RemoveLogGroupArgs {
    /// Log name.
    name: String,
    /// Consumer group name.
    group: String,
    /// Topic filter of the group, if it has one.
    #[arg(short, long, value_name = "FILTER")]
    topic: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ForceCloseArgs {
    /// Log name.
    name: String,
    /// Confirm that records stored only on the missing replicas will be lost.
    #[arg(long, required = true)]
    accept_loss: bool,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(command: LogCommand) -> anyhow::Result<()> {
    match command {
        LogCommand::Ls(target) => show::list(&target),
        LogCommand::Show(SingleLogArgs { name, target }) => control::show(&target, &GetLog { name }, show::log),
        LogCommand::Group(LogGroupCommand::Ls(SingleLogArgs { name, target })) => {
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
                asking.confirm(|args| format!("Delete all records in log {:?} before {}?", args.name, args.before))?;
            control::show(&target, &TrimLog { name, before: LogPosition::Text(before) }, show::log)
        }
        LogCommand::Group(LogGroupCommand::Reset(ResetGroupArgs {
            name,
            group,
            topic,
            to,
            by_key,
            at_most_once,
            target,
        })) => {
            let to = LogPosition::Text(to);
            control::show(&target, &ResetGroup { name, group, topic, to, by_key, at_most_once }, show::groups)
        }
        LogCommand::Group(LogGroupCommand::Rm(asking)) => {
            let RemoveLogGroupArgs { name, group, topic, target } =
                asking.confirm(|args| format!("Delete consumer group {:?} and its offset?", args.group))?;
            control::show(&target, &RemoveLogGroup { name, group, topic }, show::groups)
        }
        LogCommand::Rm(asking) => {
            let SingleLogArgs { name, target } =
                asking.confirm(|args| format!("Delete log {:?} and all its records?", args.name))?;
            control::show(&target, &DeleteLog { name }, |log| {
                format!("deleted log {:?} ({})\n", log.name, crate::units::count_of(log.messages, "record"))
            })
        }
        LogCommand::ForceClose(ForceCloseArgs { name, accept_loss, target }) => {
            control::show(&target, &logs::ForceClose { name, accept_loss }, show::log)
        }
    }
}
