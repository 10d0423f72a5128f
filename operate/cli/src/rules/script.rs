//! The `primer rule` commands that manage a running broker's scripts: `show`, `apply`, `rollback`, `rm` and `reload`.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, bail};
use clap::Args;
use primer_diagnostic::Diagnostic;
use primer_mapping::{
    SCRIPT_BYTES_MAX,
    commands::{Applied, ApplyScript, FailedFile, GetScript, Reload, ReloadReport, RemoveScript, RollbackScript},
};

use super::names;
use crate::{
    confirmation::DestructiveArgs,
    control::{self, TargetArgs, print},
    table::plain,
};

/// Options of `primer rule show`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ShowRuleArgs {
    /// Script name.
    name: String,
    /// Version to print. Defaults to the active version.
    #[arg(long, value_name = "N")]
    version: Option<u32>,
    #[command(flatten)]
    target: TargetArgs,
}

/// Options of `primer rule apply`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ApplyRuleArgs {
    /// Script file, or `-` for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Name to store the script under. Defaults to the file name.
    #[arg(long)]
    name: Option<String>,
    /// Validate the script on the broker without activating it.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    target: TargetArgs,
}

/// Options of `primer rule rollback`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Rollback {
    /// Script name.
    name: String,
    /// Version to roll back to. Defaults to the previous version.
    #[arg(long, value_name = "N")]
    version: Option<u32>,
    #[command(flatten)]
    target: TargetArgs,
}

/// Options of `primer rule rm`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct RemoveRuleArgs {
    /// Script name.
    name: String,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn show(show: &ShowRuleArgs) -> anyhow::Result<()> {
    control::show(&show.target, &GetScript { name: show.name.clone(), version: show.version }, |script| {
        format!("{}{}", script.text, if script.text.ends_with('\n') { "" } else { "\n" })
    })
}

pub(super) fn apply(apply: &ApplyRuleArgs) -> anyhow::Result<()> {
    let is_stdin = apply.file == Path::new("-");
    let name = match (&apply.name, apply.file.file_name()) {
        (Some(name), _) => name.clone(),
        (None, Some(name)) if !is_stdin => name.to_string_lossy().into_owned(),
        _ => bail!(Diagnostic::new("script name is required").with_hint("specify one with `--name NAME`")),
    };
    let script = if is_stdin {
        read(&mut io::stdin().lock()).context("failed to read standard input")?
    } else {
        let opened = File::open(&apply.file).map_err(anyhow::Error::from);
        opened
            .and_then(|mut file| read(&mut file))
            .with_context(|| format!("failed to read {}", apply.file.display()))?
    };
    let request = ApplyScript { name, text: script, check: Some(apply.check) };
    let answer = control::call(&apply.target, &request)?;
    if !apply.target.json {
        answer.warnings.iter().for_each(|warning| crate::report::warning(warning.as_str()));
    }
    print(&apply.target, &answer, |answer| applied(&request.name, answer))
}

fn read(from: &mut dyn Read) -> anyhow::Result<String> {
    let mut text = String::new();
    from.take(SCRIPT_BYTES_MAX as u64 + 1).read_to_string(&mut text)?;
    if text.len() > SCRIPT_BYTES_MAX {
        bail!(super::check::script_too_large());
    }
    Ok(text)
}

fn applied(name: &str, answer: &Applied) -> String {
    let rules = names(&answer.rules);
    match answer.version {
        Some(version) => format!("applied script {name:?} as version {version} (rules: {rules})\n"),
        None => format!("script {name:?} is valid (rules: {rules})\n"),
    }
}

pub(super) fn rollback(rollback: &Rollback) -> anyhow::Result<()> {
    let request = RollbackScript { name: rollback.name.clone(), version: rollback.version };
    control::show(&rollback.target, &request, |answer| {
        format!("rolled back script {:?} to version {}\n", rollback.name, answer.version)
    })
}

pub(super) fn rm(destructive: DestructiveArgs<RemoveRuleArgs>) -> anyhow::Result<()> {
    let rm = destructive.confirm(|args| format!("Delete script {:?} and its rules?", args.name))?;
    control::show(&rm.target, &RemoveScript { name: rm.name.clone() }, |_| {
        format!("deleted script {:?} and its rules\n", rm.name)
    })
}

/// Makes the broker reload its directory of scripts. Returns a failure if a script has errors.
pub(super) fn reload(target: &TargetArgs) -> anyhow::Result<ExitCode> {
    let report = control::call(target, &Reload {})?;
    print(target, &report, reloaded)?;
    Ok(if report.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn reloaded(report: &ReloadReport) -> String {
    let mut shown = format!("loaded: {}\nremoved: {}\n", names(&report.loaded), names(&report.removed));
    for FailedFile { name, error } in &report.failed {
        shown.push_str(&format!("failed to load (left unchanged): {}\n{error}\n", plain(name)));
    }
    shown
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn apply_and_reload_results_are_formatted() {
        let data = from_value(json!({"version": 3, "rules": ["a", "b"], "warnings": []})).unwrap();
        assert_eq!(applied("x.rhai", &data), "applied script \"x.rhai\" as version 3 (rules: a, b)\n");
        let data = from_value(json!({"version": null, "rules": [], "warnings": []})).unwrap();
        assert_eq!(applied("x", &data), "script \"x\" is valid (rules: none)\n");
        let data = from_value(json!({"loaded": ["a"], "removed": [], "failed": [{"name": "b", "error": "b:1:2: no"}]}))
            .unwrap();
        let wanted = "loaded: a\nremoved: none\nfailed to load (left unchanged): b\nb:1:2: no\n";
        assert_eq!(reloaded(&data), wanted);
    }

    #[test]
    fn oversized_script_is_rejected() {
        assert_eq!(read(&mut "rule".as_bytes()).unwrap(), "rule");
        let long = " ".repeat(SCRIPT_BYTES_MAX + 1);
        assert!(read(&mut long.as_bytes()).unwrap_err().to_string().contains("262144 bytes"));
    }
}
