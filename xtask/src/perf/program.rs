//! Builds the benchmark for valgrind with the same settings as the shipped binary, since cargo's bench profile inherits
//! `dist`.

use std::{path::PathBuf, process::Stdio};

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use crate::workspace::Workspace;

const BENCH: &str = "callgrind";

/// A JSON message from cargo. Most messages don't have these fields.
#[derive(Deserialize)]
struct CargoMessage {
    target: Option<Target>,
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

/// Builds the program and returns its path.
pub(super) fn build(workspace: &Workspace) -> Result<PathBuf> {
    let args = ["bench", "--package", "primer-broker", "--bench", BENCH, "--no-run"];
    let output = workspace
        .cargo(&args)
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit())
        .output()
        .context("failed to start cargo")?;
    if !output.status.success() {
        bail!("cargo {}: {}", args.join(" "), output.status);
    }
    executable(&String::from_utf8_lossy(&output.stdout)).context("cargo did not report the path of the built binary")
}

fn executable(report: &str) -> Option<PathBuf> {
    let lines = report.lines().filter_map(|line| serde_json::from_str::<CargoMessage>(line).ok());
    lines
        .filter(|line| line.target.as_ref().is_some_and(|target| target.name == BENCH))
        .find_map(|line| line.executable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn executable_is_found_in_cargo_output() {
        let report = r#"
{"reason":"compiler-artifact","target":{"name":"primer_broker","kind":["lib"]},"executable":null}
{"reason":"compiler-artifact","target":{"name":"callgrind","kind":["bench"]},"executable":"/t/callgrind-1","fresh":true}
{"reason":"build-finished","success":true}
"#;
        assert_eq!(executable(report), Some(PathBuf::from("/t/callgrind-1")));
        assert_eq!(executable(r#"{"reason":"build-finished","success":true}"#), None);
    }
}
