//! `primer dashboard` and `primer key`: credentials for a running broker's HTTP server.

use std::{
    io::IsTerminal,
    process::{Command, ExitCode, Stdio},
};

use clap::{
    Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser},
};
use primer_diagnostic::Diagnostic;
use primer_http::{
    Role,
    commands::{CreateKey, CreateLink, DeleteKey, ListKeys, SignInLink},
};

use crate::{
    control::{self, TargetArgs},
    report,
    table::{Align::Left, TextTable},
};

const KEY_ROLES: [&str; 5] = ["viewer", "operator", "administrator", "publisher", "worker"];

/// Options of `primer dashboard`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Dashboard {
    /// Role granted by the link.
    #[arg(long, default_value = "administrator", value_parser = role_parser(&["viewer", "operator", "administrator"]))]
    role: Role,
    /// Print the link without opening a browser.
    #[arg(long)]
    no_open: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// Subcommands of `primer key`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create an API key and print it as NAME:SECRET, for use with `curl -u`. The secret cannot be retrieved later.
    #[command(disable_help_flag = true)]
    Create {
        /// Key name.
        name: String,
        /// Role granted to the key.
        #[arg(long, default_value = "viewer", value_parser = role_parser(&KEY_ROLES))]
        role: Role,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// List API keys.
    #[command(disable_help_flag = true)]
    Ls(TargetArgs),
    /// Delete an API key.
    #[command(disable_help_flag = true)]
    Rm {
        /// Key name.
        name: String,
        #[command(flatten)]
        target: TargetArgs,
    },
}

fn role_parser(names: &[&'static str]) -> impl TypedValueParser<Value = Role> {
    PossibleValuesParser::new(names.iter().copied()).try_map(|name| Role::parse(&name))
}

pub(crate) fn dashboard(options: &Dashboard) -> anyhow::Result<ExitCode> {
    control::show(&options.target, &CreateLink { role: options.role }, |SignInLink { link }| {
        if !options.no_open && std::io::stdout().is_terminal() && link.starts_with("http") {
            open(link);
        }
        format!("{link}\n")
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Opens a link on the desktop, if there is a desktop.
fn open(link: &str) {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let opener = if cfg!(target_os = "macos") {
        Some("open")
    } else {
        (is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")).then_some("xdg-open")
    };
    if let Some(opener) = opener.filter(|_| !is_set("SSH_CONNECTION")) {
        // If there is no browser, the user can still use the printed link.
        let _ = Command::new(opener).arg(link).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    }
}

pub(crate) fn key(what: &KeyCommand) -> anyhow::Result<ExitCode> {
    match what {
        KeyCommand::Create { name, role, target } => {
            control::show(target, &CreateKey { name: name.clone(), role: *role }, |created| {
                if !created.is_durable {
                    report::warning(
                        Diagnostic::new("this key will be lost when the broker stops")
                            .with_hint("start the broker with `--data DIR`, or define keys in `http.keys_file`"),
                    );
                }
                format!("{name}:{}\n", created.secret)
            })
        }
        KeyCommand::Rm { name, target } => {
            control::show(target, &DeleteKey { name: name.clone() }, |_| format!("deleted API key {name:?}\n"))
        }
        KeyCommand::Ls(target) => control::show(target, &ListKeys {}, |list| {
            let mut table = TextTable::new(&[("KEY", Left), ("ROLE", Left), ("SOURCE", Left)]);
            for key in &list.keys {
                let origin = if key.is_from_file { "file" } else { "command" };
                table.row(vec![key.name.clone(), key.role.name(), origin.to_owned()]);
            }
            table.print(None)
        }),
    }?;
    Ok(ExitCode::SUCCESS)
}
