//! `primer device`: commands about the devices of a running broker. The broker does the work.

mod claim;
mod list;
mod register;
pub(crate) mod show;
mod twin;

use clap::{Args, Subcommand};
use primer_registry::commands::{ApproveDevice, GetDevice, Rebirth, RemoveDevice};

use crate::{
    confirmation::Destructive,
    control::{self, Target},
};

/// Commands about devices.
#[derive(Debug, Subcommand)]
pub(crate) enum DeviceCommand {
    /// List the devices: who is online, from where, and since when.
    Ls(list::Ls),
    /// Show a device with its counters, products and twins.
    Show(Named),
    /// Register devices, and print their secrets. The broker cannot show a secret again.
    Create(register::Add),
    /// Change the groups, tags, user or secret of a device. Disconnects the device, except for tags.
    Update(register::Update),
    /// Let a device that waits for approval have its credentials at its next request.
    Approve(Named),
    /// Remove a device with its secret, session, presence, twins, and its entities in Home Assistant.
    Rm(Destructive<Named>),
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

pub(crate) fn run(command: DeviceCommand) -> anyhow::Result<()> {
    match command {
        DeviceCommand::Ls(ls) => ls.run(),
        DeviceCommand::Show(Named { id, target }) => {
            control::show(&target, &GetDevice { id, node: None }, show::device)
        }
        DeviceCommand::Create(add) => add.run(),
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
        DeviceCommand::Claim(command) => claim::run(command),
        DeviceCommand::Twin(twin) => twin.run(),
        DeviceCommand::Rebirth(Named { id, target }) => {
            control::show(&target, &Rebirth { id }, |node| format!("the device {:?} is asked for a rebirth\n", node.id))
        }
    }
}
