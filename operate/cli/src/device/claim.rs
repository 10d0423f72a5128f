//! `primer device claim`.

use std::time::Duration;

use clap::{Args, Subcommand};
use primer_registry::commands::{CreateClaim, DeleteClaim, ListClaims};

use super::show;
use crate::{
    control::{self, TargetArgs},
    units,
};

/// Commands about claims.
#[derive(Debug, Subcommand)]
pub(crate) enum ClaimCommand {
    /// Create a provisioning claim and print the key and secret to use in device firmware.
    Create(CreateClaimArgs),
    /// List claims.
    #[command(disable_help_flag = true)]
    Ls(TargetArgs),
    /// Delete a claim. Devices that registered with it are kept.
    #[command(disable_help_flag = true)]
    Rm {
        /// Claim key.
        key: String,
        #[command(flatten)]
        target: TargetArgs,
    },
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct CreateClaimArgs {
    /// Pattern that device names must match, with * as a wildcard, such as 'pump-*'.
    #[arg(long, value_name = "PATTERN")]
    names: String,
    /// Maximum number of devices that can register.
    #[arg(long, value_name = "N")]
    count: u64,
    /// Time until the claim expires.
    #[arg(long = "for", value_name = "TIME", default_value = "7d", value_parser = units::time)]
    duration: Duration,
    /// Group to add new devices to. Can be repeated.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Approval mode. With `manual`, each device must be approved with `primer device approve`.
    #[arg(long, default_value = "auto", value_parser = ["auto", "manual"])]
    approve: String,
    /// Use an existing key instead of generating one.
    #[arg(long)]
    key: Option<String>,
    /// Use an existing secret (at least 16 characters) instead of generating one.
    #[arg(long, env = "PRIMER_CLAIM_SECRET", hide_env_values = true)]
    secret: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(command: ClaimCommand) -> anyhow::Result<()> {
    match command {
        ClaimCommand::Create(CreateClaimArgs { names, count, duration, groups, approve, key, secret, target }) => {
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
            control::show(&target, &DeleteClaim { key }, |deleted| format!("deleted claim {:?}\n", deleted.key))
        }
    }
}
