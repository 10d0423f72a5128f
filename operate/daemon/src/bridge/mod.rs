//! `primer bridge`: commands about the bridges of a running broker. The broker does the work.

mod define;
pub(crate) mod files;
mod show;

use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Subcommand};
use primer_bridge::status::{BridgeStatus, LaneStatus, Phase, TrialStep};
use serde_json::{Value, json};

use self::define::Define;
use crate::control::{self, Channel, Target, read};

const CONTROL: Channel = Channel { name: "bridge", about: "bridges" };

/// Exit code of a command that has worked, and has found a bridge in trouble.
const IN_TROUBLE: u8 = 3;

/// Commands about bridges.
#[derive(Debug, Subcommand)]
pub(crate) enum BridgeCommand {
    /// List the bridges with state and backlog.
    #[command(alias = "list")]
    Ls(Ls),
    /// Show a bridge with lanes, counters and definition.
    #[command(alias = "info")]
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
    /// Exit with 3 if a bridge lacks a connection or has a problem. Paused, idle and disabled bridges pass.
    #[arg(long)]
    check: bool,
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
    /// Exit with 3 if the bridge lacks a connection or has a problem.
    #[arg(long)]
    check: bool,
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
        BridgeCommand::Ls(Ls { check, target }) => {
            let data = ask(&target, "listBridges", &json!({}))?;
            let all: Vec<BridgeStatus> = read(&data["bridges"])?;
            is_in_trouble = check && all.iter().any(has_trouble);
            control::print(&target, &data, |_| show::list(&all))
        }
        BridgeCommand::Show(Show { check, bridge }) => {
            let data = bridge.ask("getBridge")?;
            is_in_trouble = check && has_trouble(&read(&data)?);
            print_bridge(&bridge.target, &data)
        }
        BridgeCommand::Create(define) => define.send("createBridge", "is created"),
        BridgeCommand::Update(define) => define.send("updateBridge", "is changed"),
        BridgeCommand::Rm(bridge) => remove(&bridge),
        BridgeCommand::Pause(bridge) => {
            bridge.tell(&bridge.ask("pauseBridge")?, "is paused, and its outbox keeps filling")
        }
        BridgeCommand::Resume(bridge) => bridge.tell(&bridge.ask("resumeBridge")?, "is not paused any more"),
        BridgeCommand::Retry(Retry { dead_letters, bridge }) => {
            let data = ask(&bridge.target, "retryBridge", &json!({"name": bridge.name, "dead_letters": dead_letters}))?;
            let moved =
                if dead_letters { format!("; dead letters moved back: {}", data["moved"]) } else { String::new() };
            bridge.tell(&data, &format!("tries again now{moved}"))
        }
        BridgeCommand::Sync(bridge) => {
            let data = bridge.ask("syncBridge")?;
            bridge.tell(&data, &format!("sends the retained messages again; queued: {}", data["queued"]))
        }
        BridgeCommand::Test(bridge) => {
            let data = bridge.ask("testBridge")?;
            let steps: Vec<TrialStep> = read(&data["steps"])?;
            is_in_trouble = steps.iter().any(|step| !step.is_fine);
            control::print(&bridge.target, &data, |_| show::steps(&steps))
        }
    }?;
    Ok(if is_in_trouble { ExitCode::from(IN_TROUBLE) } else { ExitCode::SUCCESS })
}

impl Named {
    fn ask(&self, command: &str) -> anyhow::Result<Value> {
        ask(&self.target, command, &json!({"name": self.name}))
    }

    /// Prints the answer, or a sentence about the bridge.
    fn tell(&self, data: &Value, predicate: &str) -> anyhow::Result<()> {
        control::print(&self.target, data, |_| format!("the bridge {:?} {predicate}\n", self.name))
    }
}

impl Define {
    fn send(&self, command: &str, predicate: &str) -> anyhow::Result<()> {
        let name = &self.name;
        let keys = self.keys()?;
        if keys.is_empty() {
            bail!("no setting is given: add an address, --out, --in, KEY=VALUE or --file");
        }
        control::tell(&self.target, &CONTROL, command, &json!({"name": name, "definition": keys}), |_| {
            format!("the bridge {name:?} {predicate}; `primer bridge test {name}` checks the connection\n")
        })
    }
}

fn ask(target: &Target, command: &str, fields: &Value) -> anyhow::Result<Value> {
    control::ask(target, &CONTROL, command, fields)
}

fn print_bridge(target: &Target, data: &Value) -> anyhow::Result<()> {
    let status = read(data)?;
    let definition = read(&data["definition"])?;
    control::print(target, data, |_| show::bridge(&status, &definition))
}

fn remove(bridge: &Named) -> anyhow::Result<()> {
    let data = bridge.ask("deleteBridge")?;
    let lanes = read::<BridgeStatus>(&data)?.lanes.into_iter().filter(|lane| lane.messages > 0);
    let staying = lanes.map(|lane| {
        let LaneStatus { queue, messages, .. } = lane;
        format!(
            "
the queue {queue} stays with its messages ({messages}); `primer queue rm {queue}` deletes them"
        )
    });
    bridge.tell(&data, &staying.fold("is gone".to_owned(), |text, line| text + line.as_str()))
}

fn has_trouble(status: &BridgeStatus) -> bool {
    let rests = matches!(status.state, Phase::Idle | Phase::Paused | Phase::Disabled);
    let works = status.state == Phase::Connected || status.state == Phase::Standby && status.is_connected;
    !rests && (!works || !status.problems.is_empty())
}
