//! `primer import`: converts the configuration of mosquitto, and takes over its database.

mod database;
mod install;

use std::{fs::File, io::Write, path::PathBuf, process::ExitCode};

use anyhow::{Context, bail};
use clap::Args;
use primer_config::mosquitto;

use crate::machine::ThisMachine;

/// Options of `primer import`.
#[derive(Debug, Args)]
pub(crate) struct Import {
    /// Path of a mosquitto.conf, whose included files are also read, or of a mosquitto.db. Exits with 3 if clients can
    /// notice a difference from mosquitto.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Output file for the primer.toml; must not exist [default: standard output]. Options that cannot be converted are
    /// listed on stderr and in the file, with their lines.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Install the result as DIR/primer.toml for the system service (primer.service), with copies of the password, ACL
    /// and certificate files, readable by the group of DIR. Replaced files are kept as NAME.old [default DIR:
    /// /etc/primer].
    #[arg(long, value_name = "DIR", num_args = 0..=1, require_equals = true, conflicts_with = "output")]
    #[arg(default_missing_value = "/etc/primer")]
    install: Option<PathBuf>,
    /// Data directory for the sessions and messages of a mosquitto.db. Both brokers must be stopped.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["output", "install"])]
    data: Option<PathBuf>,
    /// The mosquitto.conf that belongs to the mosquitto.db. It says which sessions are the outboxes of bridges
    /// [default: the first one in the directory of FILE, its parent, ../config or /etc/mosquitto].
    #[arg(long, value_name = "FILE", requires = "data")]
    mosquitto_config: Option<PathBuf>,
    /// Import into a data directory that is in use. Its sessions and retained messages of the same names are replaced,
    /// with all that waits for them.
    #[arg(long, requires = "data")]
    merge: bool,
}

pub(crate) fn run(arguments: &Import) -> anyhow::Result<ExitCode> {
    if let Some(output) = arguments.output.as_ref().filter(|output| output.symlink_metadata().is_ok()) {
        bail!("{}: it is there already, and is not replaced: move it away, or name another", output.display());
    }
    let file = &arguments.file;
    if let Some(directory) = &arguments.data {
        return database::run(file, arguments.mosquitto_config.as_deref(), directory, arguments.merge);
    }
    if file.extension().is_some_and(|extension| extension == "db" || extension == "sqlite3") {
        bail!("{}: a database goes into a data directory: add --data DIR", file.display());
    }
    if file.extension().is_some_and(|extension| extension == "toml") {
        bail!("{}: is a TOML file; expected a mosquitto.conf", file.display());
    }
    if let Some(directory) = &arguments.install {
        return install::run(file, directory);
    }
    let imported = mosquitto::import(file, &ThisMachine)?;
    eprint!("{}", imported.told());
    match &arguments.output {
        None => print!("{}", imported.toml),
        Some(output) => {
            let mut file = File::create_new(output).with_context(|| format!("cannot create {}", output.display()))?;
            file.write_all(imported.toml.as_bytes()).with_context(|| format!("{}", output.display()))?;
        }
    }
    Ok(exit_code(imported.differs()))
}

/// Returns 3 if clients can notice a difference from mosquitto, so that a script does not switch over unawares.
fn exit_code(differs: bool) -> ExitCode {
    if differs { ExitCode::from(3) } else { ExitCode::SUCCESS }
}
