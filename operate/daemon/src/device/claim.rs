//! `primer device claim`.

use std::time::Duration;

use clap::{Args, Subcommand};
use primer_fleet::status::ClaimRow;
use serde_json::json;

use super::{CONTROL, ask, show};
use crate::{
    control::{self, Target, read, text},
    units,
};

/// Commands about claims.
#[derive(Debug, Subcommand)]
pub(crate) enum ClaimCommand {
    /// Create a claim, and print its key and secret for the firmware.
    #[command(alias = "add")]
    Create(Create),
    /// List the claims.
    #[command(alias = "list", disable_help_flag = true)]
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
            let fields = json!({
                "names": names, "count": count, "seconds": duration.as_secs(), "groups": groups, "approve": approve,
                "key": key, "secret": secret,
            });
            control::tell(&target, &CONTROL, "createClaim", &fields, |claim| {
                format!(
                    "provisionDeviceKey     {}\nprovisionDeviceSecret  {}\n",
                    text(&claim["key"]),
                    text(&claim["secret"])
                )
            })
        }
        ClaimCommand::Ls(target) => {
            let data = ask(&target, "listClaims", &json!({}))?;
            let claims: Vec<ClaimRow> = read(&data["claims"])?;
            control::print(&target, &data, |_| show::claims(&claims))
        }
        ClaimCommand::Rm { key, target } => {
            control::tell(&target, &CONTROL, "deleteClaim", &json!({"key": key}), |_| {
                format!("the claim {key:?} is gone\n")
            })
        }
    }
}
