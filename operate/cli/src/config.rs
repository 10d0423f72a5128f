//! `primer config check | explain | show`.

use std::{collections::BTreeMap, process::ExitCode};

use anyhow::bail;
use clap::{Args, Subcommand};
use primer_config::{Flags, Settings, explain};

use crate::{config_files, features, machine::ThisMachine, serve::ConfigFlags, system_service};

/// Name of the file that `primer init` writes, and that is read from the working directory by default.
pub(crate) const FILE: &str = "primer.toml";

/// Commands for a configuration. Options and environment variables apply as in `primer serve`. Without a file,
/// root gets that of the system service.
#[derive(Debug, Subcommand)]
pub(crate) enum Config {
    /// Check the configuration, and print "ok" and warnings, or all errors with their places. The exit code is 0 or 1.
    Check(ConfigFlags),
    /// Show the value, origin, default and allowed values of a key, and whether a reload applies changes. Without a
    /// key, list all keys that are set.
    Explain(Explain),
    /// Print the effective configuration as TOML, without passwords.
    Show(ConfigFlags),
}

/// Options of `primer config explain`.
#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// List all keys, including keys with default values.
    #[arg(long)]
    all: bool,
    /// Key (`mqtt.max_qos`), its last part (`max_qos`), a table (`mqtt`), or an option of mosquitto
    /// (`max_inflight_messages`).
    #[arg(value_name = "KEY")]
    key: Option<String>,
    #[command(flatten)]
    flags: ConfigFlags,
}

pub(crate) fn run(what: Config) -> anyhow::Result<ExitCode> {
    match what {
        Config::Check(flags) => return check(&or_of_service(flags)),
        Config::Show(flags) => print!("{}", explain::show(&load(&or_of_service(flags))?)),
        Config::Explain(Explain { all, key, flags }) => {
            let settings = load(&or_of_service(flags))?;
            match key {
                None => print!("{}", explain::overview(&settings, all)),
                Some(name) => match explain::key(&settings, &name) {
                    Some(text) => print!("{text}"),
                    None => bail!("{name}: {}", explain::unknown(&settings, &name)),
                },
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the flags, with the file of the system service if they have none.
fn or_of_service(flags: ConfigFlags) -> Flags {
    let flags = flags.into_flags();
    Flags { config: flags.config.or_else(|| system_service::file(FILE)), ..flags }
}

/// Checks the configuration, and prints "ok" and warnings, or returns all errors.
pub(crate) fn check(flags: &Flags) -> anyhow::Result<ExitCode> {
    let settings = load(flags)?;
    for warning in &settings.warnings {
        println!("warning: {warning}");
    }
    for warning in config_files::absent_addresses(&settings) {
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
            format!("the defaults, and not the service's file (`sudo primer config check` reads /etc/primer/{FILE})")
        }
        None => format!("the defaults, because there is no ./{FILE} and no --config"),
    }
}

/// Reads the whole configuration. The error has a line for each fault.
pub(crate) fn load(flags: &Flags) -> anyhow::Result<Settings> {
    let mut environment = BTreeMap::new();
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| name.starts_with("PRIMER_")) else { continue };
        let Ok(value) = value.into_string() else { bail!("{name}: the value is not valid UTF-8") };
        environment.insert(name.to_owned(), value);
    }
    let settings = primer_config::load(flags, &environment, &ThisMachine)?;
    features::check(&settings)?;
    Ok(settings)
}
