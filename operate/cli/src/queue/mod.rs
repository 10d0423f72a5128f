//! `primer queue`: commands that manage a running broker's queues and produce and consume messages. This module handles
//! arguments, tables and JSON; the broker does the work.

mod browse;
mod get;
mod put;
mod show;

use std::process::ExitCode;

use clap::{Args, Subcommand, builder::RangedU64ValueParser};
use primer::{
    Definition,
    frontend::command::queues::{
        CreateQueue, DeleteQueue, GetQueue, GetTotals, MoveMessages, PauseQueue, PurgeQueue, RemoveQueueGroup,
        ResumeQueue, UpdateQueue,
    },
};

use crate::{
    confirmation::DestructiveArgs,
    control::{self, NodeScope, TargetArgs},
    settings,
};

/// Prefix of the names of dead-letter queues.
const DEAD: &str = "$dead/";

/// Commands of `primer queue`.
#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// List queues with their message count, size, consumers and dead letters.
    #[command(disable_help_flag = true)]
    Ls(TargetArgs),
    /// Show a queue's settings, consumer groups and counters.
    Show(ShowQueueArgs),
    /// Create a queue. Succeeds if the queue already exists with the same settings.
    ///
    /// Omitted settings are taken from the closest matching pattern in the configuration, or from the defaults.
    Create(CreateQueueArgs),
    /// Update a queue's settings. Existing messages are kept.
    Update(CreateQueueArgs),
    /// Delete a queue and its messages. Its dead letters are kept.
    Rm(DestructiveArgs<SingleQueueArgs>),
    /// Add messages to a queue from arguments, a file or standard input (the default).
    Put(put::PutArgs),
    /// Consume messages from a queue and print them. Exits with status 1 if no message arrives.
    Get(get::GetArgs),
    /// Show the messages in a queue without consuming them.
    Browse(browse::BrowseArgs),
    /// Delete all messages in a queue, except those leased to a consumer.
    Purge(DestructiveArgs<SingleQueueArgs>),
    /// Move messages to another queue, except those leased to a consumer. By default, dead letters are moved back to
    /// their original queue.
    Move(MoveArgs),
    /// Pause delivery from a queue until it is resumed, even across restarts. The queue still accepts messages.
    Pause(SingleQueueArgs),
    /// Resume delivery from a paused queue.
    Resume(SingleQueueArgs),
    /// Manage consumer groups.
    #[command(subcommand)]
    Group(QueueGroupCommand),
    /// Show totals across all queues.
    Stats(NodeScope),
}

/// Commands of `primer queue group`.
#[derive(Debug, Subcommand)]
pub(crate) enum QueueGroupCommand {
    /// List a queue's consumer groups.
    Ls(SingleQueueArgs),
    /// Delete a consumer group and cancel its subscriptions. Messages that no other group needs are deleted, unless
    /// this is the last group.
    Rm(DestructiveArgs<RemoveQueueGroupArgs>),
}

/// Queue that a command applies to.
#[derive(Debug, Args)]
struct QueueNameArgs {
    /// Queue name.
    #[arg(value_name = "QUEUE")]
    name: String,
    /// Use the dead-letter queue, `$dead/QUEUE`, instead of the queue itself.
    #[arg(short, long)]
    dead: bool,
}

impl QueueNameArgs {
    fn name(&self) -> String {
        if self.dead && !self.name.starts_with(DEAD) { format!("{DEAD}{}", self.name) } else { self.name.clone() }
    }
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct SingleQueueArgs {
    #[command(flatten)]
    named: QueueNameArgs,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ShowQueueArgs {
    #[command(flatten)]
    named: QueueNameArgs,
    /// Show counters for this node only instead of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct CreateQueueArgs {
    #[command(flatten)]
    named: QueueNameArgs,
    #[command(flatten)]
    define: settings::SettingOverrides<Definition>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct MoveArgs {
    #[command(flatten)]
    named: QueueNameArgs,
    /// Destination queue. Required unless moving dead letters.
    #[arg(value_name = "TO")]
    to: Option<String>,
    /// Maximum number of messages to move [default: all].
    #[arg(short = 'n', long = "count", value_name = "N")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    max: Option<usize>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct RemoveQueueGroupArgs {
    #[command(flatten)]
    named: QueueNameArgs,
    /// Consumer group name.
    group: String,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(queue: QueueCommand) -> anyhow::Result<ExitCode> {
    match queue {
        QueueCommand::Ls(target) => show::list(&target)?,
        QueueCommand::Stats(NodeScope { node, target }) => control::show(&target, &GetTotals { node }, show::totals)?,
        QueueCommand::Show(ShowQueueArgs { named, node, target }) => {
            control::show(&target, &GetQueue { name: named.name(), node }, show::queue)?;
        }
        QueueCommand::Group(QueueGroupCommand::Ls(SingleQueueArgs { named, target })) => {
            show::groups(&target, named.name())?;
        }
        QueueCommand::Create(CreateQueueArgs { named, define, target }) => {
            let request = CreateQueue { name: named.name(), definition: Some(define.changes) };
            control::show(&target, &request, |_| format!("created queue {:?}\n", request.name))?;
        }
        QueueCommand::Update(CreateQueueArgs { named, define, target }) => {
            let request = UpdateQueue { name: named.name(), definition: define.changes };
            control::show(&target, &request, |_| format!("updated queue {:?}\n", request.name))?;
        }
        QueueCommand::Rm(asking) => {
            let SingleQueueArgs { named, target } =
                asking.confirm(|args| format!("Delete queue {:?} and all its messages?", args.named.name()))?;
            control::show(&target, &DeleteQueue { name: named.name() }, |gone| {
                format!("deleted queue {:?} ({})\n", gone.name, show::messages(gone.messages))
            })?;
        }
        QueueCommand::Purge(asking) => {
            let SingleQueueArgs { named, target } =
                asking.confirm(|args| format!("Delete all messages in queue {:?}?", args.named.name()))?;
            control::show(&target, &PurgeQueue { name: named.name() }, |gone| {
                let bridge = gone.name.strip_prefix("bridge/").and_then(|name| name.split('/').next());
                let hint = bridge.map(|bridge| {
                    format!("hint: to also purge in-flight messages, run `primer bridge pause {bridge}` first\n")
                });
                format!(
                    "purged {} from queue {:?}\n{}",
                    show::messages(gone.messages),
                    gone.name,
                    hint.unwrap_or_default()
                )
            })?;
        }
        QueueCommand::Pause(SingleQueueArgs { named, target }) => {
            control::show(&target, &PauseQueue { name: named.name() }, |queue| {
                let quoted = primer_diagnostic::escape::shell_word(&queue.name);
                format!("paused queue {:?}; run `primer queue resume {quoted}` to resume delivery\n", queue.name)
            })?;
        }
        QueueCommand::Resume(SingleQueueArgs { named, target }) => {
            control::show(&target, &ResumeQueue { name: named.name() }, |queue| {
                format!("resumed queue {:?}\n", queue.name)
            })?;
        }
        QueueCommand::Move(MoveArgs { named, to, max, target }) => {
            control::show(&target, &MoveMessages { from: named.name(), to, max }, show::moved)?;
        }
        QueueCommand::Group(QueueGroupCommand::Rm(asking)) => {
            let RemoveQueueGroupArgs { named, group, target } =
                asking.confirm(|args| format!("Delete consumer group {:?} and its pending messages?", args.group))?;
            control::show(&target, &RemoveQueueGroup { name: named.name(), group }, |gone| {
                format!("deleted consumer group {:?} from queue {:?}\n", gone.group, gone.name)
            })?;
        }
        QueueCommand::Put(put) => put::run(&put)?,
        QueueCommand::Get(get) => return get::run(&get),
        QueueCommand::Browse(arguments) => return browse::run(&arguments),
    }
    Ok(ExitCode::SUCCESS)
}
