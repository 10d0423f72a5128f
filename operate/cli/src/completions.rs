//! Shell completions and man pages.

use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Command};
use clap_complete::Shell;

/// Options of `primer completions`, for example in `source <(primer completions bash)`.
#[derive(Debug, Args)]
pub(crate) struct Completions {
    /// Shell to generate completions for.
    #[arg(value_enum)]
    shell: Shell,
}

/// Writes `primer.1` and a page for each command.
pub(crate) fn write_manual(directory: &Path, program: Command) -> anyhow::Result<ExitCode> {
    clap_mangen::generate_to(program, directory)
        .with_context(|| format!("failed to write man pages to {}", directory.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the completion script for a shell.
pub(crate) fn complete(arguments: &Completions, mut program: Command) -> anyhow::Result<ExitCode> {
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut program, "primer", &mut script);
    match io::stdout().write_all(&script) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(ExitCode::SUCCESS),
        result => result.map(|()| ExitCode::SUCCESS).context("failed to write completion script"),
    }
}
