//! `primer device claim`.

use std::time::Duration;

use clap::{Args, Subcommand};
use primer_registry::commands::{CreateClaim, DeleteClaim, ListClaims};

use super::show;
use crate::{
    control::{self, Target},
    units,
};

/// Commands about claims.
#[derive(Debug, Subcommand)]
pub(crate) enum ClaimCommand {
    /// Create a claim, and print its key and secret for the firmware.
    Create(Create),
    /// List the claims.
    #[command(disable_help_flag = true)]
    Ls(Target),
    /// Delete a claim. Its devices stay.
    #[command(disable_help_flag = true)]
    Rm {
        /// Key of the claim.
        key: String,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Create {
    /// Pattern of the names that devices may take, with * for any text, such as 'pump-*'.
    #[arg(long, value_name = "PATTERN")]
    names: String,
    /// Maximum number of devices.
    #[arg(long, value_name = "N")]
    count: u64,
    /// Time after which the claim ends.
    #[arg(long = "for", value_name = "TIME", default_value = "7d", value_parser = units::time)]
    duration: Duration,
    /// Group of the new devices; may be repeated.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// With manual, each device waits for `primer device approve`.
    #[arg(long, default_value = "auto", value_parser = ["auto", "manual"])]
    approve: String,
    /// Key that the firmware has already; by default a new one.
    #[arg(long)]
    key: Option<String>,
    /// Secret that the firmware has already, of at least 16 characters; by default a new one.
    #[arg(long, env = "PRIMER_CLAIM_SECRET", hide_env_values = true)]
    secret: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(command: ClaimCommand) -> anyhow::Result<()> {
    match command {
        ClaimCommand::Create(Create { names, count, duration, groups, approve, key, secret, target }) => {
            let seconds = Some(duration.as_secs());
            let request =
                CreateClaim { names, count, seconds, groups: Some(groups), approve: Some(approve), key, secret };
            control::show(&target, &request, |claim| {
                let secret = claim.secret.as_deref().unwrap_or_default();
                format!("provisionDeviceKey     {}\nprovisionDeviceSecret  {secret}\n", claim.key)
            })
        }
        ClaimCommand::Ls(target) => control::show(&target, &ListClaims {}, |list| show::claims(&list.claims)),
        ClaimCommand::Rm { key, target } => {
            control::show(&target, &DeleteClaim { key }, |deleted| format!("the claim {:?} is gone\n", deleted.key))
        }
    }
}
