//! `primer bridge`: commands about the bridges of a running broker. The broker does the work.

mod define;
pub(crate) mod files;
pub(crate) mod show;

use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Subcommand};
use primer::internal::frontend::Command;
use primer_bridge::{
    commands::{
        BridgeDetails, CreateBridge, DeleteBridge, GetBridge, ListBridges, PauseBridge, ResumeBridge, RetryBridge,
        SyncBridge, TestBridge, UpdateBridge,
    },
    status::{BridgeStatus, LaneStatus, Phase},
};
use serde_json::{Map, Value};

use self::define::Define;
pub(crate) use self::define::OF_REMOTE;
use crate::control::{self, Target, missing_nodes};

/// Commands about bridges.
#[derive(Debug, Subcommand)]
pub(crate) enum BridgeCommand {
    /// List the bridges with state and backlog.
    Ls(Ls),
    /// Show a bridge with lanes, counters and definition.
    Show(Show),
    /// Create a bridge. With a data directory, the bridge outlives a restart.
    Create(Define),
    /// Change the given keys of a bridge. A bridge of the configuration is changed in its file.
    Update(Define),
    /// Delete a bridge. Messages in the outbox stay, for a new bridge of the same name.
    Rm(Named),
    /// Disconnect a bridge. The outbox keeps filling.
    Pause(Named),
    /// Connect a paused bridge again.
    Resume(Named),
    /// End the wait after a failure, and try again now.
    Retry(Retry),
    /// Send the retained messages of the `out` mappings again.
    Sync(Named),
    /// Connect to each address, and print each step. Takes up to 24 s. Exits with 3 if a step fails.
    Test(Named),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Ls {
    /// Exit with 3 if a bridge lacks a connection, or has a problem or dead letters. Paused, idle and disabled
    /// bridges pass.
    #[arg(long)]
    check: bool,
    /// Show one node in place of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Named {
    /// Name of the bridge.
    name: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Show {
    /// Exit with 3 if the bridge lacks a connection, or has a problem or dead letters.
    #[arg(long)]
    check: bool,
    /// Show one node in place of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    bridge: Named,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Retry {
    /// Also move the dead letters back into the outbox.
    #[arg(long)]
    dead_letters: bool,
    #[command(flatten)]
    bridge: Named,
}

pub(crate) fn run(command: BridgeCommand) -> anyhow::Result<ExitCode> {
    let mut is_in_trouble = false;
    match command {
        BridgeCommand::Ls(Ls { check, node, target }) => {
            let list = control::call(&target, &ListBridges { node })?;
            is_in_trouble = check && list.bridges.iter().any(has_trouble);
            control::print(&target, &list, |list| {
                format!("{}{}", show::list(&list.bridges), missing_nodes(&list.missing))
            })
        }
        BridgeCommand::Show(Show { check, node, bridge: Named { name, target } }) => {
            let bridge = control::call(&target, &GetBridge { name, node })?;
            let definition = control::read(bridge.definition.clone().into())?;
            is_in_trouble = check && has_trouble(&bridge.status);
            control::print(&target, &bridge, |bridge| {
                format!("{}{}", show::bridge(&bridge.status, &definition), missing_nodes(&bridge.missing))
            })
        }
        BridgeCommand::Create(define) => {
            define.send(|name, definition| CreateBridge { name, definition }, "is created")
        }
        BridgeCommand::Update(define) => {
            define.send(|name, definition| UpdateBridge { name, definition }, "is changed")
        }
        BridgeCommand::Rm(bridge) => bridge.tell(|name| DeleteBridge { name }, removed),
        BridgeCommand::Pause(bridge) => {
            bridge.tell(|name| PauseBridge { name }, |_| "is paused, and its outbox keeps filling".to_owned())
        }
        BridgeCommand::Resume(bridge) => {
            bridge.tell(|name| ResumeBridge { name }, |_| "is not paused any more".to_owned())
        }
        BridgeCommand::Retry(Retry { dead_letters, bridge }) => bridge.tell(
            |name| RetryBridge { name, dead_letters: Some(dead_letters) },
            |answer| match dead_letters {
                true => format!("tries again now; dead letters moved back: {}", answer.outcome.moved),
                false => "tries again now".to_owned(),
            },
        ),
        BridgeCommand::Sync(bridge) => bridge.tell(
            |name| SyncBridge { name },
            |answer| format!("sends the retained messages again; queued: {}", answer.outcome.queued),
        ),
        BridgeCommand::Test(Named { name, target }) => {
            let trial = control::call(&target, &TestBridge { name })?;
            is_in_trouble = trial.steps.iter().any(|step| !step.is_fine);
            control::print(&target, &trial, |trial| show::steps(&trial.steps))
        }
    }?;
    Ok(control::exit_code(is_in_trouble))
}

impl Named {
    /// Sends a command, and prints the answer or a sentence about the bridge.
    fn tell<C: Command>(
        &self,
        request: impl FnOnce(String) -> C,
        predicate: impl FnOnce(&C::Answer) -> String,
    ) -> anyhow::Result<()> {
        let sentence = |answer: &C::Answer| format!("the bridge {:?} {}\n", self.name, predicate(answer));
        control::show(&self.target, &request(self.name.clone()), sentence)
    }
}

impl Define {
    fn send<C: Command>(&self, request: fn(String, Map<String, Value>) -> C, predicate: &str) -> anyhow::Result<()> {
        let name = &self.name;
        self.target.check_login("The password for the remote is --remote-password")?;
        let keys = self.keys()?;
        if keys.is_empty() {
            bail!("no setting is given: add an address, --out, --in, --file, or another option of --help");
        }
        let done = control::show(&self.target, &request(name.clone(), keys), |_| {
            format!("the bridge {name:?} {predicate}; `primer bridge test {name}` checks the connection\n")
        });
        let given = &self.target.given;
        let may_mean_remote = given.username.is_some() || given.server().is_tls();
        done.map_err(|error| match may_mean_remote && !error.is::<control::Refusal>() {
            true => {
                error.context("--username and --cafile are for this command; for the remote, begin them with --remote-")
            }
            false => error,
        })
    }
}

fn removed(bridge: &BridgeDetails) -> String {
    let lanes = bridge.status.lanes.iter().filter(|lane| lane.messages > 0);
    let staying = lanes.map(|LaneStatus { queue, messages, .. }| {
        format!("\nthe queue {queue} stays with its messages ({messages}); `primer queue rm {queue}` deletes them")
    });
    format!("is gone{}", staying.collect::<String>())
}

fn has_trouble(status: &BridgeStatus) -> bool {
    let rests = matches!(status.state, Phase::Idle | Phase::Paused | Phase::Disabled);
    let works = status.state == Phase::Connected || status.state == Phase::Standby && status.is_connected;
    let has_dead_letters = status.lanes.iter().any(|lane| lane.dead_letters > 0);
    let is_full = status.full_ms == Some(0);
    !rests && (!works || has_dead_letters || is_full || !status.problems.is_empty())
}
