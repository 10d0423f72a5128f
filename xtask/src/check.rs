//! The Rust lints: runs all steps, fastest first, and stops at the first failure.

use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::workspace::Workspace;
use crate::{advisories, api, conformance, embeddable, interfaces, records, tidy};

/// A step, and the command that reruns just that step.
struct Step {
    name: &'static str,
    command: &'static str,
    run: fn(&Workspace) -> Result<()>,
}

const STEPS: &[Step] = &[
    Step { name: "format", command: "cargo fmt --all", run: |w| cargo(w, &["fmt", "--all", "--check"]) },
    Step { name: "tidy", command: "cargo xtask tidy", run: tidy::run },
    Step { name: "records", command: "cargo xtask records", run: records::check },
    Step { name: "interfaces", command: "cargo xtask interfaces", run: interfaces::check },
    Step { name: "conformance", command: "cargo xtask conformance", run: conformance::run },
    Step { name: "embeddable", command: "cargo xtask embeddable", run: embeddable::check },
    Step { name: "deny", command: "cargo xtask deny", run: deny },
    Step { name: "clippy", command: "cargo clippy --workspace --all-targets", run: clippy },
    // This runs last, because it needs a build of the library.
    Step { name: "api", command: "cargo xtask api", run: api::check },
];

pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    for step in STEPS {
        println!("== {} ==", step.name);
        let started = Instant::now();
        let outcome = (step.run)(workspace);
        let seconds = started.elapsed().as_secs_f32();
        if let Err(error) = outcome {
            println!("== {}: failed after {seconds:.1} s ==", step.name);
            return Err(error).with_context(|| format!("{} failed; rerun it with `{}`", step.name, step.command));
        }
        println!("== {}: passed in {seconds:.1} s ==\n", step.name);
    }
    Ok(())
}

fn clippy(workspace: &Workspace) -> Result<()> {
    cargo(workspace, &["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"])
}

/// Checks the dependencies for licenses, sources and banned crates, and for known vulnerabilities if possible.
pub(crate) fn deny(workspace: &Workspace) -> Result<()> {
    let is_installed = workspace.cargo(&["deny", "--version"]).output().is_ok_and(|output| output.status.success());
    if !is_installed {
        bail!("cargo-deny is not installed; install it with `cargo install --locked cargo-deny`");
    }
    cargo(workspace, &["deny", "check", "bans", "licenses", "sources"])?;
    advisories::check(workspace)
}

/// Runs cargo with its output passed through.
pub(crate) fn cargo(workspace: &Workspace, args: &[&str]) -> Result<()> {
    let status = workspace.cargo(args).status().context("failed to start cargo")?;
    if status.success() { Ok(()) } else { bail!("cargo {}: {status}", args.join(" ")) }
}
