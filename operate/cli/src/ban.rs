//! `primer ban`: manage the clients, users and networks that a running broker rejects.

use std::{net::IpAddr, time::Duration};

use clap::{Args, Subcommand};
use ipnet::IpNet;
use primer_broker::bans::BanKind;
use primer_diagnostic::Diagnostic;
use primer_registry::commands::{AddBan, EndBan, ListBans};

use crate::{
    control::{self, TargetArgs},
    device::show,
    report, units,
};

/// Commands of `primer ban`.
#[derive(Debug, Subcommand)]
pub(crate) enum BanCommand {
    /// List bans.
    #[command(disable_help_flag = true)]
    Ls(TargetArgs),
    /// Temporarily ban a client ID, user or network, and disconnect matching clients.
    Create(BanArgs),
    /// Remove a ban.
    Rm(BanTargetArgs),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct BanTargetArgs {
    /// Client ID, username, IP address or network.
    who: String,
    /// Treat WHO as a client ID, even if it looks like an IP address.
    #[arg(long, conflicts_with_all = ["user", "address"])]
    client: bool,
    /// Treat WHO as a username.
    #[arg(long)]
    user: bool,
    /// Treat WHO as an IP address, or a network such as 10.1.0.0/16.
    #[arg(long, conflicts_with = "user")]
    address: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct BanArgs {
    /// Duration of the ban, such as 10m or 7d.
    #[arg(long = "for", value_name = "TIME", default_value = "1d", value_parser = units::time)]
    duration: Duration,
    /// Reason for the ban, shown in `primer ban ls`.
    #[arg(long)]
    reason: Option<String>,
    #[command(flatten)]
    banned: BanTargetArgs,
}

pub(crate) fn run(command: BanCommand) -> anyhow::Result<()> {
    match command {
        BanCommand::Create(BanArgs { duration, reason, banned }) => {
            let (kind, subject) = banned.describe();
            let request = AddBan { r#as: Some(kind), who: banned.who, reason, seconds: Some(duration.as_secs()) };
            let span = units::span(units::millis(duration));
            if kind == BanKind::ClientId && !banned.target.json {
                report::note(
                    Diagnostic::new("the client can still reconnect with a different client ID")
                        .with_hint("use `--user` to ban its username instead"),
                );
            }
            control::show(&banned.target, &request, |_| format!("banned {subject} for {span}\n"))
        }
        BanCommand::Rm(banned) => {
            let (kind, subject) = banned.describe();
            let request = EndBan { r#as: Some(kind), who: banned.who };
            control::show(&banned.target, &request, |_| format!("unbanned {subject}\n"))
        }
        BanCommand::Ls(target) => control::show(&target, &ListBans {}, |list| show::bans(&list.bans)),
    }
}

impl BanTargetArgs {
    /// Returns the kind of the ban, and the subject of a sentence about it.
    fn describe(&self) -> (BanKind, String) {
        let is_address = self.address || self.who.parse::<IpAddr>().is_ok() || self.who.parse::<IpNet>().is_ok();
        let (kind, noun) = match (self.user, is_address && !self.client) {
            (true, _) => (BanKind::Username, "user"),
            (_, true) if self.who.contains('/') => (BanKind::Network, "network"),
            (_, true) => (BanKind::PeerHost, "address"),
            _ => (BanKind::ClientId, "client"),
        };
        (kind, format!("{noun} {:?}", self.who))
    }
}
