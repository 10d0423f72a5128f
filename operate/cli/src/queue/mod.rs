//! `primer queue`: commands that manage the queues of a running broker, and that put messages in and get them out. This
//! module contains arguments, tables and JSON; the broker does the work.

mod browse;
mod get;
mod put;
mod show;

use std::process::ExitCode;

use clap::{Args, Subcommand, builder::RangedU64ValueParser};
use primer::Definition;
use primer::internal::queue_commands::{
    CreateQueue, DeleteQueue, GetQueue, GetTotals, MoveMessages, PauseQueue, PurgeQueue, RemoveGroup, ResumeQueue,
    UpdateQueue,
};

use crate::{
    confirmation::Destructive,
    control::{self, NodeScope, Target},
    settings,
};

/// Prefix of the names of dead-letter queues.
const DEAD: &str = "$dead/";

/// Commands of `primer queue`.
#[derive(Debug, Subcommand)]
pub(crate) enum Queue {
    /// List all queues with their messages, size, consumers and dead letters.
    #[command(disable_help_flag = true)]
    Ls(Target),
    /// Show the definition, groups and counters of a queue.
    Show(Show),
    /// Create a queue. Succeeds if the queue exists with the same definition.
    ///
    /// A setting that is not given has the value of the closest pattern in the configuration, or else its default.
    Create(Create),
    /// Change the given settings of a queue. Its messages stay.
    Update(Create),
    /// Delete a queue and its messages. Its dead letters are kept.
    Rm(Destructive<One>),
    /// Put messages into a queue: texts, a file, or lines. Reads standard input by default.
    Put(put::Put),
    /// Take messages out of a queue and print them. The exit code is 1 if no message arrives.
    Get(get::Get),
    /// Show the messages of a queue without taking them out.
    Browse(browse::BrowseArgs),
    /// Delete all messages of a queue, except those that a consumer holds.
    Purge(Destructive<One>),
    /// Move messages to another queue, except those that a consumer holds. By default, dead letters return to their
    /// original queue.
    Move(Move),
    /// Stop deliveries of a queue until `resume`, also across restarts. The queue still accepts messages.
    Pause(One),
    /// Resume deliveries of a queue.
    Resume(One),
    /// Manage consumer groups.
    #[command(subcommand)]
    Group(GroupCommand),
    /// Show the totals of all queues.
    Stats(NodeScope),
}

/// Commands of `primer queue group`.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List the consumer groups of a queue.
    Ls(One),
    /// Delete a group and end its subscriptions. Messages that no other group needs are deleted, unless this is the
    /// last group.
    Rm(Destructive<GroupRm>),
}

/// Queue that a command applies to.
#[derive(Debug, Args)]
struct Named {
    /// Name of the queue.
    #[arg(value_name = "QUEUE")]
    name: String,
    /// Use the dead letters of the queue, `$dead/QUEUE`, instead of the queue itself.
    #[arg(short, long)]
    dead: bool,
}

impl Named {
    fn name(&self) -> String {
        if self.dead && !self.name.starts_with(DEAD) { format!("{DEAD}{}", self.name) } else { self.name.clone() }
    }
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct One {
    #[command(flatten)]
    named: Named,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Show {
    #[command(flatten)]
    named: Named,
    /// Show the counters of one node, in place of those of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Create {
    #[command(flatten)]
    named: Named,
    #[command(flatten)]
    define: settings::Given<Definition>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Move {
    #[command(flatten)]
    named: Named,
    /// Name of the target queue; required, except for dead letters.
    #[arg(value_name = "TO")]
    to: Option<String>,
    /// Maximum number of messages to move; all if not given.
    #[arg(short = 'n', long = "count", value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    max: Option<usize>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct GroupRm {
    #[command(flatten)]
    named: Named,
    /// Name of the group.
    group: String,
    #[command(flatten)]
    target: Target,
}

pub(crate) fn run(queue: Queue) -> anyhow::Result<ExitCode> {
    match queue {
        Queue::Ls(target) => show::list(&target)?,
        Queue::Stats(NodeScope { node, target }) => control::show(&target, &GetTotals { node }, show::totals)?,
        Queue::Show(Show { named, node, target }) => {
            control::show(&target, &GetQueue { name: named.name(), node }, show::queue)?;
        }
        Queue::Group(GroupCommand::Ls(One { named, target })) => show::groups(&target, named.name())?,
        Queue::Create(Create { named, define, target }) => {
            let request = CreateQueue { name: named.name(), definition: Some(define.changes) };
            control::show(&target, &request, |_| format!("created the queue {:?}\n", request.name))?;
        }
        Queue::Update(Create { named, define, target }) => {
            let request = UpdateQueue { name: named.name(), definition: define.changes };
            control::show(&target, &request, |_| format!("the queue {:?} is changed\n", request.name))?;
        }
        Queue::Rm(asking) => {
            let One { named, target } =
                asking.confirm(|one| format!("Delete the queue {:?} with its messages?", one.named.name()))?;
            control::show(&target, &DeleteQueue { name: named.name() }, |gone| {
                format!("the queue {:?} is gone, with {}\n", gone.name, show::messages(gone.messages))
            })?;
        }
        Queue::Purge(asking) => {
            let One { named, target } =
                asking.confirm(|one| format!("Delete all messages of the queue {:?}?", one.named.name()))?;
            control::show(&target, &PurgeQueue { name: named.name() }, |gone| {
                let bridge = gone.name.strip_prefix("bridge/").and_then(|name| name.split('/').next());
                let hint = bridge.map(|bridge| {
                    format!(
                        "hint: to include the messages that are in flight, run `primer bridge pause {bridge}` first\n"
                    )
                });
                format!(
                    "{} taken out of the queue {:?}\n{}",
                    show::messages(gone.messages),
                    gone.name,
                    hint.unwrap_or_default()
                )
            })?;
        }
        Queue::Pause(One { named, target }) => control::show(&target, &PauseQueue { name: named.name() }, |queue| {
            format!("the queue {:?} delivers nothing until `primer queue resume`\n", queue.name)
        })?,
        Queue::Resume(One { named, target }) => control::show(&target, &ResumeQueue { name: named.name() }, |queue| {
            format!("the queue {:?} delivers again\n", queue.name)
        })?,
        Queue::Move(Move { named, to, max, target }) => {
            control::show(&target, &MoveMessages { from: named.name(), to, max }, show::moved)?;
        }
        Queue::Group(GroupCommand::Rm(asking)) => {
            let GroupRm { named, group, target } = asking
                .confirm(|one| format!("Delete the group {:?} with the messages that wait for it?", one.group))?;
            control::show(&target, &RemoveGroup { name: named.name(), group }, |gone| {
                format!("the group {:?} of the queue {:?} is gone\n", gone.group, gone.name)
            })?;
        }
        Queue::Put(put) => put::run(&put)?,
        Queue::Get(get) => return get::run(&get),
        Queue::Browse(look) => return browse::run(&look),
    }
    Ok(ExitCode::SUCCESS)
}
