//! `primer reload`: tells a running broker to reload its configuration, and prints the result.

use std::process::ExitCode;

use primer_broker::commands::config::{KeyChange, Reload, Reloaded};

use crate::control::{self, TargetArgs};

/// Exits with status 1 if any part of the configuration failed to apply.
pub(crate) fn run(target: &TargetArgs) -> anyhow::Result<ExitCode> {
    let reloaded = control::call(target, &Reload {})?;
    control::print(target, &reloaded, describe)?;
    Ok(if reloaded.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn describe(reloaded: &Reloaded) -> String {
    let lines =
        |changes: &[KeyChange]| changes.iter().map(|entry| format!("{}: {}", entry.key, entry.change)).collect();
    let sections: [(&str, Vec<String>); 4] = [
        ("Applied", lines(&reloaded.applied)),
        ("Failed", reloaded.failed.clone()),
        ("Requires a restart", lines(&reloaded.needs_restart)),
        ("Warnings", reloaded.warnings.clone()),
    ];
    let filled = sections.iter().filter(|(_, lines)| !lines.is_empty());
    let blocks: Vec<String> = filled.map(|(title, lines)| format!("{title}:\n  {}\n", lines.join("\n  "))).collect();
    if blocks.is_empty() { "reloaded configuration; no settings changed\n".to_owned() } else { blocks.concat() }
}
