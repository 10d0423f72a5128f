//! Checks the dependencies for known vulnerabilities, if the advisory database is available.
//!
//! The machines that build Primer can reach only package registries, and no registry hosts the database. A skipped
//! check is reported as such, so that nobody mistakes it for a pass.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::check::cargo;
use crate::workspace::Workspace;

/// Timeout for fetching the database, in seconds. A network that drops packets must not block the gate.
const FETCH_SECONDS_MAX: u64 = 60;

/// Checks the advisories, or prints that the check was skipped.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    if fetch_database(workspace)? {
        return cargo(workspace, &["deny", "check", "advisories"]);
    }
    println!("skipping advisories: the advisory database is unreachable");
    Ok(())
}

/// Fetches the database; returns true if the database is present and up to date.
#[expect(clippy::disallowed_methods, reason = "the task is single-threaded and has no other work to block")]
fn fetch_database(workspace: &Workspace) -> Result<bool> {
    let mut child = workspace
        .cargo(&["deny", "fetch", "db"])
        .env("GIT_TERMINAL_PROMPT", "0")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("failed to start cargo-deny")?;
    let deadline = Instant::now() + Duration::from_secs(FETCH_SECONDS_MAX);
    while Instant::now() < deadline {
        if let Some(status) = child.try_wait()? {
            return Ok(status.success());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    child.kill()?;
    child.wait()?;
    Ok(false)
}
