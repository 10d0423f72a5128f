//! `primer config check | explain | show`.

use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Subcommand};
use primer_config::{Flags, Machine, Settings, explain};

use crate::{config_files, features, machine::ThisMachine, serve::ConfigFlags, system_service};

/// Name of the file that `primer init` writes, and that is read from the working directory by default.
pub(crate) const FILE: &str = "primer.toml";

/// Configuration commands. Options and environment variables apply as in `primer serve`. When run as root without a
/// file, the system service's configuration is used.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate the configuration and report all errors and warnings. Exits with status 1 if it is invalid.
    Check(ConfigFlags),
    /// Show a setting's value, source, default and allowed values, and whether it can be reloaded. Without KEY, list
    /// all settings that have been set.
    Explain(ExplainArgs),
    /// Print the effective configuration as TOML, without passwords.
    Show(ConfigFlags),
}

/// Options of `primer config explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// List all settings, including those left at their defaults.
    #[arg(long)]
    all: bool,
    /// Full setting name (`mqtt.max_qos`), short name (`max_qos`), section (`mqtt`) or mosquitto option
    /// (`max_inflight_messages`).
    #[arg(value_name = "KEY")]
    key: Option<String>,
    #[command(flatten)]
    flags: ConfigFlags,
}

pub(crate) fn run(what: ConfigCommand) -> anyhow::Result<ExitCode> {
    match what {
        ConfigCommand::Check(flags) => return check(&with_service_config(flags)),
        ConfigCommand::Show(flags) => print!("{}", explain::show(&load(&with_service_config(flags))?)),
        ConfigCommand::Explain(ExplainArgs { all, key, flags }) => {
            let settings = load(&with_service_config(flags))?;
            match key {
                None => print!("{}", explain::overview(&settings, all)),
                Some(name) => match explain::key(&settings, &name) {
                    Some(text) => print!("{text}"),
                    None => bail!(explain::unknown(&settings, &name).context(&name)),
                },
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the flags, with the file of the system service if they have none.
fn with_service_config(flags: ConfigFlags) -> Flags {
    let flags = flags.into_flags();
    Flags { config: flags.config.or_else(|| system_service::file(FILE)), ..flags }
}

/// Checks the configuration, and prints "ok" and warnings, or returns all errors.
pub(crate) fn check(flags: &Flags) -> anyhow::Result<ExitCode> {
    let settings = load(flags)?;
    for warning in &settings.warnings {
        println!("warning: {warning}");
    }
    for warning in config_files::unassigned_address_warnings(&settings) {
        println!("warning: {warning}");
    }
    if let Some(warning) = features::warning(&settings) {
        println!("warning: {warning}");
    }
    let faults = config_files::faults(&settings);
    if !faults.is_empty() {
        bail!("{}", faults.join("\n"));
    }
    println!("checked {}\nok", source(flags));
    Ok(ExitCode::SUCCESS)
}

/// Says which file is read.
pub(crate) fn source(flags: &Flags) -> String {
    match &flags.config {
        Some(file) => file.display().to_string(),
        None if system_service::is_installed() => {
            format!("built-in defaults (run `sudo primer config check` to check the service's /etc/primer/{FILE})")
        }
        None => format!("built-in defaults (no ./{FILE} found and no --config specified)"),
    }
}

/// Reads the whole configuration. The error has a line for each fault.
pub(crate) fn load(flags: &Flags) -> anyhow::Result<Settings> {
    load_from(flags, &ThisMachine)
}

/// Like [`load`], but accesses files through `machine`.
pub(crate) fn load_from(flags: &Flags, machine: &dyn Machine) -> anyhow::Result<Settings> {
    let settings = primer_config::load(flags, &crate::machine::environment()?, machine)
        .map_err(crate::report::config_errors_to_anyhow)?;
    features::check(&settings)?;
    Ok(settings)
}
