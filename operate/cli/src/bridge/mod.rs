//! `primer bridge`: manage a running broker's bridges. The broker does the actual work.

mod define;
pub(crate) mod files;
pub(crate) mod show;

use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Subcommand};
use primer::frontend::command::Command;
use primer_bridge::{
    commands::{
        BridgeDetails, CreateBridge, DeleteBridge, GetBridge, ListBridges, PauseBridge, ResumeBridge, RetryBridge,
        SyncBridge, TestBridge, UpdateBridge,
    },
    status::{BridgeStatus, LaneStatus, Phase},
};
use primer_diagnostic::Diagnostic;
use serde_json::{Map, Value};

use self::define::DefineBridgeArgs;
pub(crate) use self::define::REMOTE_SETTINGS;
use crate::control::{self, TargetArgs, missing_nodes};

/// Manage bridges.
#[derive(Debug, Subcommand)]
pub(crate) enum BridgeCommand {
    /// List bridges with their state and backlog.
    Ls(ListBridgesArgs),
    /// Show a bridge's state, lanes, counters and settings.
    Show(ShowBridgeArgs),
    /// Create a bridge. It persists across restarts if the broker has a data directory.
    Create(DefineBridgeArgs),
    /// Update a bridge's settings. Bridges defined in the configuration file must be edited there.
    Update(DefineBridgeArgs),
    /// Delete a bridge. Unsent messages are kept for a new bridge with the same name.
    Rm(BridgeNameArgs),
    /// Pause a bridge. Messages are queued in its outbox until it is resumed.
    Pause(BridgeNameArgs),
    /// Resume a paused bridge.
    Resume(BridgeNameArgs),
    /// Retry immediately instead of waiting for the backoff delay.
    Retry(Retry),
    /// Resend the retained messages that match the `out` mappings.
    Sync(BridgeNameArgs),
    /// Test the connection to each address, step by step. Takes up to 24 seconds. Exits with status 3 if a step fails.
    Test(BridgeNameArgs),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ListBridgesArgs {
    /// Exit with status 3 if any bridge is disconnected, has a problem or has dead letters. Paused, idle and disabled
    /// bridges are ignored.
    #[arg(long)]
    check: bool,
    /// Show only this node instead of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct BridgeNameArgs {
    /// Name of the bridge.
    name: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ShowBridgeArgs {
    /// Exit with status 3 if the bridge is disconnected, has a problem or has dead letters.
    #[arg(long)]
    check: bool,
    /// Show only this node instead of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    bridge: BridgeNameArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Retry {
    /// Also move dead letters back to the outbox.
    #[arg(long)]
    dead_letters: bool,
    #[command(flatten)]
    bridge: BridgeNameArgs,
}

pub(crate) fn run(command: BridgeCommand) -> anyhow::Result<ExitCode> {
    let mut is_degraded = false;
    match command {
        BridgeCommand::Ls(ListBridgesArgs { check, node, target }) => {
            let list = control::call(&target, &ListBridges { node })?;
            is_degraded = check && list.bridges.iter().any(is_unhealthy);
            control::print(&target, &list, |list| {
                format!("{}{}", show::list(&list.bridges), missing_nodes(&list.missing))
            })
        }
        BridgeCommand::Show(ShowBridgeArgs { check, node, bridge: BridgeNameArgs { name, target } }) => {
            let bridge = control::call(&target, &GetBridge { name, node })?;
            let definition = control::read(bridge.definition.clone().into())?;
            is_degraded = check && is_unhealthy(&bridge.status);
            control::print(&target, &bridge, |bridge| {
                format!("{}{}", show::bridge(&bridge.status, &definition), missing_nodes(&bridge.missing))
            })
        }
        BridgeCommand::Create(define) => define.send(|name, definition| CreateBridge { name, definition }, "created"),
        BridgeCommand::Update(define) => define.send(|name, definition| UpdateBridge { name, definition }, "updated"),
        BridgeCommand::Rm(bridge) => bridge.send_and_print(|name| DeleteBridge { name }, removed),
        BridgeCommand::Pause(bridge) => bridge.send_and_print(
            |name| PauseBridge { name },
            |_| "paused; messages will be queued in its outbox".to_owned(),
        ),
        BridgeCommand::Resume(bridge) => bridge.send_and_print(|name| ResumeBridge { name }, |_| "resumed".to_owned()),
        BridgeCommand::Retry(Retry { dead_letters, bridge }) => bridge.send_and_print(
            |name| RetryBridge { name, dead_letters: Some(dead_letters) },
            |answer| match dead_letters {
                true => format!("is retrying; dead letters requeued: {}", answer.outcome.moved),
                false => "is retrying".to_owned(),
            },
        ),
        BridgeCommand::Sync(bridge) => bridge.send_and_print(
            |name| SyncBridge { name },
            |answer| format!("is syncing; retained messages queued: {}", answer.outcome.queued),
        ),
        BridgeCommand::Test(BridgeNameArgs { name, target }) => {
            let trial = control::call(&target, &TestBridge { name })?;
            is_degraded = trial.steps.iter().any(|step| !step.is_ok);
            control::print(&target, &trial, |trial| show::steps(&trial.steps))
        }
    }?;
    Ok(control::exit_code(is_degraded))
}

impl BridgeNameArgs {
    /// Sends a command, and prints the answer or a sentence about the bridge.
    fn send_and_print<C: Command>(
        &self,
        request: impl FnOnce(String) -> C,
        predicate: impl FnOnce(&C::Answer) -> String,
    ) -> anyhow::Result<()> {
        let sentence = |answer: &C::Answer| format!("bridge {:?} {}\n", self.name, predicate(answer));
        control::show(&self.target, &request(self.name.clone()), sentence)
    }
}

impl DefineBridgeArgs {
    fn send<C: Command>(&self, request: fn(String, Map<String, Value>) -> C, predicate: &str) -> anyhow::Result<()> {
        let name = &self.name;
        self.target.check_login("use `--remote-password` to set the password for the remote")?;
        let keys = self.keys()?;
        if keys.is_empty() {
            bail!(
                Diagnostic::new("no settings specified")
                    .with_hint("pass a URL, `--out`, `--in`, `--file` or another option listed in `--help`")
            );
        }
        let done = control::show(&self.target, &request(name.clone(), keys), |_| {
            format!("bridge {name:?} {predicate}; run `primer bridge test {name}` to check the connection\n")
        });
        let given = &self.target.given;
        let may_mean_remote = given.username.is_some() || given.server().is_tls();
        done.map_err(|error| match may_mean_remote && !error.is::<control::CommandRejection>() {
            true => {
                let hint = "`--username` and `--cafile` apply to the local broker; for the bridge's remote, use \
                            `--remote-username` and `--remote-cafile`";
                let error = crate::report::diagnose(&error);
                let hint = error.hint.as_ref().map_or_else(|| hint.to_owned(), |first| format!("{first}; {hint}"));
                error.with_hint(hint).into()
            }
            false => error,
        })
    }
}

fn removed(bridge: &BridgeDetails) -> String {
    let lanes = bridge.status.lanes.iter().filter(|lane| lane.messages > 0);
    let staying = lanes.map(|LaneStatus { queue, messages, .. }| {
        format!("\nkept queue {queue:?} with a backlog of {messages}; run `primer queue rm {queue}` to delete it")
    });
    format!("deleted{}", staying.collect::<String>())
}

fn is_unhealthy(status: &BridgeStatus) -> bool {
    let is_inactive = matches!(status.state, Phase::Idle | Phase::Paused | Phase::Disabled);
    let is_working = status.state == Phase::Connected || status.state == Phase::Standby && status.is_connected;
    let has_dead_letters = status.lanes.iter().any(|lane| lane.dead_letters > 0);
    let is_full = status.full_ms == Some(0);
    !is_inactive && (!is_working || has_dead_letters || is_full || !status.problems.is_empty())
}
