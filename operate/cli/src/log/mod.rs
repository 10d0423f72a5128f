//! `primer log`: commands about the logs of a running broker. This module has the arguments; the broker does the work.

mod records;
mod show;

use clap::{Args, Subcommand};
use primer::{
    KeyOf,
    frontend::DefinitionChanges,
    log::commands::{self, CreateLog, DeleteLog, GetLog, LogPosition, RemoveGroup, ResetGroup, TrimLog, UpdateLog},
};
use primer_core::quantity::size;

pub(crate) use self::show::nodes;
use crate::{
    consent::Destructive,
    consumers::Consumers,
    control::{self, Target},
    units::{self, Span},
};

/// Commands of `primer log`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// List the logs.
    #[command(alias = "list", disable_help_flag = true)]
    Ls(Target),
    /// Show a log with its replicas and groups.
    Info(One),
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
    /// List the groups of a log with their lag.
    Groups(One),
    /// Move the position of a group, or create the group.
    Reset(Reset),
    /// Delete a log, or one of its groups.
    Rm(Destructive<Rm>),
    /// Continue a log whose replicas are all gone for good.
    ForceClose(ForceClose),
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
    /// Append the publishes to these topics; may be repeated. `--bind ''` binds none.
    #[arg(long, value_name = "FILTER")]
    bind: Vec<String>,
    /// Age at which records are removed, or `never` [default: 7d].
    #[arg(long, alias = "age-max", value_name = "TIME", value_parser = units::time_or_never)]
    max_age: Option<Span>,
    /// Maximum size of the compressed files [default: 1G].
    #[arg(long, alias = "bytes-max", value_name = "SIZE", value_parser = size)]
    max_bytes: Option<u64>,
    /// Number of records that are kept; 0 for no limit [default: 0].
    #[arg(long, alias = "messages-max", value_name = "N")]
    max_messages: Option<u64>,
    /// Number of replicas, as far as there are nodes [default: 2].
    #[arg(long, value_name = "N")]
    copies: Option<u32>,
    /// Path of a record to the replicas.
    #[arg(long, value_name = "HOW", value_parser = ["chain", "parallel"])]
    replication: Option<String>,
    /// `never` lets a broker without a cluster acknowledge before the disk has a record.
    #[arg(long, value_name = "WHEN", value_parser = ["group", "never"])]
    sync: Option<String>,
    /// Policy for bound publishes while the log is out of reach.
    #[arg(long, value_name = "POLICY", value_parser = ["queue", "reject"])]
    when_blocked: Option<String>,
    /// Key of a record: nothing, topic, publisher or property:NAME.
    #[arg(long, value_name = "KEY", value_parser = units::key)]
    key_of: Option<KeyOf>,
    /// New groups get the records of each key one after another.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    by_key: Option<bool>,
    /// New groups get each record at most once.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    at_most_once: Option<bool>,
    /// Number of failed deliveries to one group after which a record goes to the queue $dead/$log/NAME; 0 for no limit
    /// [default: 20].
    #[arg(long, value_name = "N")]
    max_deliveries: Option<u32>,
    /// Time for which a consumer may work on a record before another consumer gets it, or `never` [default: never].
    #[arg(long, value_name = "TIME", value_parser = units::time_or_never)]
    lease: Option<Span>,
    #[command(flatten)]
    consumers: Consumers,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Trim {
    /// Name of the log.
    name: String,
    /// First record to keep: an offset, a time, an age such as 1h, or `latest` to keep none.
    #[arg(long, alias = "to", value_name = "START")]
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
pub(crate) struct Rm {
    /// Name of the log.
    name: String,
    /// Delete only this group.
    #[arg(long)]
    group: Option<String>,
    /// Topic filter of the group, if it has one.
    #[arg(short, long, value_name = "FILTER", requires = "group")]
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
        LogCommand::Info(One { name, target }) => control::show(&target, &GetLog { name }, show::log),
        LogCommand::Groups(One { name, target }) => control::show(&target, &GetLog { name }, show::groups),
        LogCommand::Create(define) => {
            let definition = Some(define.changes()?);
            control::show(&define.target, &CreateLog { name: define.name, definition }, show::log)
        }
        LogCommand::Update(define) => {
            let definition = define.changes()?;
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
        LogCommand::Reset(Reset { name, group, topic, to, by_key, at_most_once, target }) => {
            let to = LogPosition::Text(to);
            control::show(&target, &ResetGroup { name, group, topic, to, by_key, at_most_once }, show::groups)
        }
        LogCommand::Rm(asking) => remove(asking),
        LogCommand::ForceClose(ForceClose { name, accept_loss, target }) => {
            control::show(&target, &commands::ForceClose { name, accept_loss }, show::log)
        }
    }
}

impl Define {
    /// Returns the fields of the definition that the options give.
    fn changes(&self) -> anyhow::Result<DefinitionChanges> {
        let filters: Vec<_> = self.bind.iter().filter(|filter| !filter.is_empty()).collect();
        let mut changes = DefinitionChanges::default();
        self.consumers.add_to(&mut changes)?;
        changes.set("bind", (!self.bind.is_empty()).then_some(filters));
        changes.set("age_max_ms", self.max_age);
        changes.set("bytes_max", self.max_bytes);
        changes.set("messages_max", self.max_messages.map(|count| (count > 0).then_some(count)));
        changes.set("copies", self.copies);
        changes.set("replication", self.replication.as_ref());
        changes.set("sync", self.sync.as_ref());
        changes.set("when_blocked", self.when_blocked.as_ref());
        changes.set("key", self.key_of.as_ref());
        changes.set("by_key", self.by_key);
        changes.set("at_most_once", self.at_most_once);
        changes.set("deliveries_max", self.max_deliveries);
        changes.set("lease_ms", self.lease);
        Ok(changes)
    }
}

fn remove(asking: Destructive<Rm>) -> anyhow::Result<()> {
    let Rm { name, group, topic, target } = asking.confirm(|one| match &one.group {
        Some(group) => format!("Delete the group {group:?} with its position?"),
        None => format!("Delete the log {:?} with its records?", one.name),
    })?;
    match group {
        Some(group) => control::show(&target, &RemoveGroup { name, group, topic }, show::groups),
        None => control::show(&target, &DeleteLog { name }, |log| {
            format!("the log {:?} is gone, with {} records\n", log.name, log.messages)
        }),
    }
}
