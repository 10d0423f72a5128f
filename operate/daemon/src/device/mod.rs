//! `primer device`: commands about the devices of a running broker. The broker does the work.

mod claim;
mod list;
mod register;
mod show;
mod twin;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::{
    control::{self, Channel, Target, read},
    units,
};

const CONTROL: Channel = Channel { name: "device", about: "devices" };

/// Commands about devices.
#[derive(Debug, Subcommand)]
pub(crate) enum DeviceCommand {
    /// List the devices: who is online, from where, and since when.
    #[command(alias = "list")]
    Ls(list::Ls),
    /// Show a device with its counters, products and twins.
    #[command(alias = "info")]
    Show(Named),
    /// Register devices, and print their secrets. The broker cannot show a secret again.
    Add(register::Add),
    /// Change the groups, tags, user or secret of a device. Disconnects the device, except for tags.
    Update(register::Update),
    /// Let a device that waits for approval have its credentials at its next request.
    Approve(Named),
    /// Remove a device with its secret, session, presence, twins, and its entities in Home Assistant.
    Rm(Named),
    /// Disconnect and refuse a client identifier, a user or a network for a time.
    Ban(Ban),
    /// End a ban.
    Unban(Banned),
    /// List the bans.
    #[command(disable_help_flag = true)]
    Bans(Target),
    /// Manage claims, with which new devices register themselves.
    #[command(subcommand)]
    Claim(claim::ClaimCommand),
    /// Show, change or delete the twin of a device.
    Twin(twin::Twin),
    /// Ask the Sparkplug edge node GROUP/NODE to repeat its births.
    Rebirth(Named),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Named {
    /// Identifier of the device.
    id: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Banned {
    /// Client identifier, user name or network.
    who: String,
    /// WHO is a user name.
    #[arg(long)]
    user: bool,
    /// WHO is an address, or a network such as 10.1.0.0/16.
    #[arg(long, alias = "network", conflicts_with = "user")]
    address: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Ban {
    /// Duration of the ban, such as 10m or 7d.
    #[arg(long = "for", value_name = "TIME", default_value = "1d", value_parser = units::time)]
    duration: Duration,
    /// Reason, for other operators.
    #[arg(long)]
    reason: Option<String>,
    #[command(flatten)]
    banned: Banned,
}

pub(crate) fn run(command: DeviceCommand) -> anyhow::Result<()> {
    match command {
        DeviceCommand::Ls(ls) => ls.run(),
        DeviceCommand::Show(Named { id, target }) => {
            let data = ask(&target, "getDevice", &json!({"id": id}))?;
            let details = read(&data)?;
            control::print(&target, &data, |_| show::device(&details))
        }
        DeviceCommand::Add(add) => add.run(),
        DeviceCommand::Update(update) => update.run(),
        DeviceCommand::Approve(device) => device.tell("approveDevice", |_| "is approved".to_owned()),
        DeviceCommand::Rm(device) => device.tell("removeDevice", |data| match data["cleared"].as_u64() {
            Some(0) | None => "is gone".to_owned(),
            Some(count) => format!("is gone; retained announcements cleared: {count}"),
        }),
        DeviceCommand::Ban(Ban { duration, reason, banned }) => {
            let predicate = format!("is banned for {}", units::span(units::millis(duration)));
            banned.tell("ban", json!({"seconds": duration.as_secs(), "reason": reason}), &predicate)
        }
        DeviceCommand::Unban(banned) => banned.tell("unban", json!({}), "is not banned any more"),
        DeviceCommand::Bans(target) => {
            let data = ask(&target, "listBans", &json!({}))?;
            let bans: Vec<_> = read(&data["bans"])?;
            control::print(&target, &data, |_| show::bans(&bans))
        }
        DeviceCommand::Claim(command) => claim::run(command),
        DeviceCommand::Twin(twin) => twin.run(),
        DeviceCommand::Rebirth(node) => node.tell("rebirth", |_| "is asked for a rebirth".to_owned()),
    }
}

impl Named {
    /// Sends a command, and prints the answer or a sentence about the device.
    fn tell(&self, command: &str, predicate: impl FnOnce(&Value) -> String) -> anyhow::Result<()> {
        let sentence = |data: &Value| format!("the device {:?} {}\n", self.id, predicate(data));
        control::tell(&self.target, &CONTROL, command, &json!({"id": self.id}), sentence)
    }
}

impl Banned {
    fn tell(&self, command: &str, mut fields: Value, predicate: &str) -> anyhow::Result<()> {
        let (kind, noun) = match (self.user, self.address) {
            (true, _) => ("username", "user"),
            (_, true) if self.who.contains('/') => ("peerhost_net", "network"),
            (_, true) => ("peerhost", "address"),
            _ => ("clientid", "client"),
        };
        fields["as"] = json!(kind);
        fields["who"] = json!(self.who);
        control::tell(&self.target, &CONTROL, command, &fields, |_| format!("the {noun} {:?} {predicate}\n", self.who))
    }
}

fn ask(target: &Target, command: &str, fields: &Value) -> anyhow::Result<Value> {
    control::ask(target, &CONTROL, command, fields)
}
