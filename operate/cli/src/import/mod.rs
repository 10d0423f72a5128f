//! `primer import`: converts mosquitto's configuration and imports its database.

mod database;
mod install;

use std::{fs::File, io::Write, path::PathBuf, process::ExitCode};

use anyhow::{Context, bail};
use clap::Args;
use primer_config::mosquitto;
use primer_diagnostic::Diagnostic;

use crate::machine::ThisMachine;

/// Options of `primer import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// A mosquitto.conf (included files are read too) or mosquitto.db. Exits with status 3 if the converted
    /// configuration would change the behavior that clients see.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Write the converted configuration to this file, which must not exist [default: standard output]. Unsupported
    /// options are listed with their line numbers on standard error and in the file.
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Install the result as DIR/primer.toml for the system service (primer.service), and copy the password, ACL and
    /// certificate files there, readable by DIR's group. Existing files are renamed to NAME.old [default DIR:
    /// /etc/primer].
    #[arg(long, value_name = "DIR", num_args = 0..=1, require_equals = true, conflicts_with = "output")]
    #[arg(default_missing_value = "/etc/primer")]
    install: Option<PathBuf>,
    /// Data directory to import a mosquitto.db into. Both brokers must be stopped.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["output", "install"])]
    data: Option<PathBuf>,
    /// The mosquitto.conf used with the mosquitto.db, needed to identify bridge sessions [default: the first one found
    /// in FILE's directory, its parent, ../config or /etc/mosquitto].
    #[arg(long, value_name = "FILE", requires = "data")]
    mosquitto_config: Option<PathBuf>,
    /// Import into a non-empty data directory. Existing sessions (including their queued messages) and retained
    /// messages with the same names are replaced.
    #[arg(long, requires = "data")]
    merge: bool,
}

pub(crate) fn run(arguments: &ImportArgs) -> anyhow::Result<ExitCode> {
    if let Some(output) = arguments.output.as_ref().filter(|output| output.symlink_metadata().is_ok()) {
        bail!(
            Diagnostic::new(format!("{} already exists", output.display()))
                .with_hint("move the file or choose another name")
        );
    }
    let file = &arguments.file;
    if let Some(directory) = &arguments.data {
        return database::run(file, arguments.mosquitto_config.as_deref(), directory, arguments.merge);
    }
    if file.extension().is_some_and(|extension| extension == "db" || extension == "sqlite3") {
        bail!(
            Diagnostic::new(format!("importing database {} requires a data directory", file.display()))
                .with_hint("specify one with `--data DIR`")
        );
    }
    if file.extension().is_some_and(|extension| extension == "toml") {
        bail!("expected a mosquitto.conf, but {} is a TOML file", file.display());
    }
    if let Some(directory) = &arguments.install {
        return install::run(file, directory);
    }
    let imported = mosquitto::import(file, &ThisMachine)?;
    eprint!("{}", imported.report_text());
    match &arguments.output {
        None => print!("{}", imported.toml),
        Some(output) => {
            let mut file =
                File::create_new(output).with_context(|| format!("failed to create {}", output.display()))?;
            file.write_all(imported.toml.as_bytes())
                .with_context(|| format!("failed to write {}", output.display()))?;
        }
    }
    Ok(exit_code(imported.differs()))
}

/// Returns 3 if clients can notice a difference from mosquitto, so that a script does not switch over unawares.
fn exit_code(differs: bool) -> ExitCode {
    if differs { ExitCode::from(3) } else { ExitCode::SUCCESS }
}
