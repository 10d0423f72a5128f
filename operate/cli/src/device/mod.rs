//! `primer device`: manage a running broker's devices. The broker does the actual work.

mod claim;
mod list;
mod register;
pub(crate) mod show;
mod twin;

use clap::{Args, Subcommand};
use primer_registry::commands::{ApproveDevice, GetDevice, Rebirth, RemoveDevice};

use crate::{
    confirmation::DestructiveArgs,
    control::{self, TargetArgs},
};

/// Commands about devices.
#[derive(Debug, Subcommand)]
pub(crate) enum DeviceCommand {
    /// List devices with their connection state and address.
    Ls(list::ListDevicesArgs),
    /// Show a device's state, counters, products and twins.
    Show(DeviceIdArgs),
    /// Register devices and print their secrets. The secrets cannot be retrieved later.
    Create(register::AddDevicesArgs),
    /// Update a device's groups, tags, username or secret. The device is disconnected unless only its tags change.
    Update(register::UpdateDeviceArgs),
    /// Approve a pending device. It receives its credentials on its next request.
    Approve(DeviceIdArgs),
    /// Delete a device, including its secret, session, presence, twins and Home Assistant entities.
    Rm(DestructiveArgs<DeviceIdArgs>),
    /// Manage provisioning claims, which let new devices register themselves.
    #[command(subcommand)]
    Claim(claim::ClaimCommand),
    /// Show, update or delete a device twin.
    Twin(twin::Twin),
    /// Ask a Sparkplug edge node (GROUP/NODE) to republish its birth messages.
    Rebirth(DeviceIdArgs),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct DeviceIdArgs {
    /// Device ID.
    id: String,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(command: DeviceCommand) -> anyhow::Result<()> {
    match command {
        DeviceCommand::Ls(ls) => ls.run(),
        DeviceCommand::Show(DeviceIdArgs { id, target }) => {
            control::show(&target, &GetDevice { id, node: None }, show::device)
        }
        DeviceCommand::Create(add) => add.run(),
        DeviceCommand::Update(update) => update.run(),
        DeviceCommand::Approve(DeviceIdArgs { id, target }) => {
            control::show(&target, &ApproveDevice { id }, |device| format!("approved device {:?}\n", device.id))
        }
        DeviceCommand::Rm(asking) => {
            let DeviceIdArgs { id, target } =
                asking.confirm(|options| format!("Delete device {:?}, including its session and twin?", options.id))?;
            control::show(&target, &RemoveDevice { id }, |device| match device.cleared {
                0 => format!("deleted device {:?}\n", device.id),
                count => format!("deleted device {:?}; retained messages deleted: {count}\n", device.id),
            })
        }
        DeviceCommand::Claim(command) => claim::run(command),
        DeviceCommand::Twin(twin) => twin.run(),
        DeviceCommand::Rebirth(DeviceIdArgs { id, target }) => {
            control::show(&target, &Rebirth { id }, |node| format!("sent rebirth request to device {:?}\n", node.id))
        }
    }
}
