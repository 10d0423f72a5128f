//! `primer device`: commands about the devices of a running broker. The broker does the work.

mod claim;
mod list;
mod register;
mod show;
mod twin;

use std::time::Duration;

use clap::{Args, Subcommand};
use primer_broker::bans::BanKind;
use primer_registry::commands::{AddBan, ApproveDevice, EndBan, GetDevice, ListBans, Rebirth, RemoveDevice};

use crate::{
    consent::Destructive,
    control::{self, Target},
    units,
};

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
    Rm(Destructive<Named>),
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
            control::show(&target, &GetDevice { id, node: None }, show::device)
        }
        DeviceCommand::Add(add) => add.run(),
        DeviceCommand::Update(update) => update.run(),
        DeviceCommand::Approve(Named { id, target }) => {
            control::show(&target, &ApproveDevice { id }, |device| format!("the device {:?} is approved\n", device.id))
        }
        DeviceCommand::Rm(asking) => {
            let Named { id, target } =
                asking.confirm(|one| format!("Delete the device {:?} with its session and its twin?", one.id))?;
            control::show(&target, &RemoveDevice { id }, |device| match device.cleared {
                0 => format!("the device {:?} is gone\n", device.id),
                count => format!("the device {:?} is gone; retained messages deleted: {count}\n", device.id),
            })
        }
        DeviceCommand::Ban(Ban { duration, reason, banned }) => {
            let (kind, subject) = banned.describe();
            let request = AddBan { r#as: Some(kind), who: banned.who, reason, seconds: Some(duration.as_secs()) };
            let span = units::span(units::millis(duration));
            if kind == BanKind::ClientId && !banned.target.json {
                eprintln!("primer: the client can return under another identifier; --user bans its login");
            }
            control::show(&banned.target, &request, |_| format!("{subject} is banned for {span}\n"))
        }
        DeviceCommand::Unban(banned) => {
            let (kind, subject) = banned.describe();
            let request = EndBan { r#as: Some(kind), who: banned.who };
            control::show(&banned.target, &request, |_| format!("{subject} is not banned any more\n"))
        }
        DeviceCommand::Bans(target) => control::show(&target, &ListBans {}, |list| show::bans(&list.bans)),
        DeviceCommand::Claim(command) => claim::run(command),
        DeviceCommand::Twin(twin) => twin.run(),
        DeviceCommand::Rebirth(Named { id, target }) => {
            control::show(&target, &Rebirth { id }, |node| format!("the device {:?} is asked for a rebirth\n", node.id))
        }
    }
}

impl Banned {
    /// Returns the kind of the ban, and the subject of a sentence about it.
    fn describe(&self) -> (BanKind, String) {
        let (kind, noun) = match (self.user, self.address) {
            (true, _) => (BanKind::Username, "user"),
            (_, true) if self.who.contains('/') => (BanKind::Network, "network"),
            (_, true) => (BanKind::PeerHost, "address"),
            _ => (BanKind::ClientId, "client"),
        };
        (kind, format!("the {noun} {:?}", self.who))
    }
}
