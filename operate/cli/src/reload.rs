//! `primer reload`: makes a running broker read its configuration again, and shows the outcome.

use std::process::ExitCode;

use primer_broker::commands::config::{KeyChange, Reload, Reloaded};

use crate::control::{self, Target};

/// Exits with 1 if a part of the configuration was not applied because of an error.
pub(crate) fn run(target: &Target) -> anyhow::Result<ExitCode> {
    let reloaded = control::call(target, &Reload {})?;
    control::print(target, &reloaded, describe)?;
    Ok(if reloaded.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn describe(reloaded: &Reloaded) -> String {
    let lines = |changes: &[KeyChange]| changes.iter().map(|one| format!("{}: {}", one.key, one.change)).collect();
    let sections: [(&str, Vec<String>); 4] = [
        ("Applied", lines(&reloaded.applied)),
        ("Failed", reloaded.failed.clone()),
        ("Requires a restart", lines(&reloaded.needs_restart)),
        ("Warnings", reloaded.warnings.clone()),
    ];
    let filled = sections.iter().filter(|(_, lines)| !lines.is_empty());
    let texts: Vec<String> = filled.map(|(title, lines)| format!("{title}:\n  {}\n", lines.join("\n  "))).collect();
    if texts.is_empty() { "reloaded configuration; no settings changed\n".to_owned() } else { texts.concat() }
}
