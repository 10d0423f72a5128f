//! Runs a tutorial's commands with `tests/tutorials/run.py`, which documents the page format.

use std::ffi::OsStr;

use crate::{peers, program};

/// Runs all commands on `page`, a path within the workspace, and compares their output with the page. `tested` is the
/// binary that the page covers.
///
/// # Panics
/// Panics if a command does not do what the page shows, or if the machine lacks namespaces or a client.
#[track_caller]
pub fn follow(page: &str, tested: impl AsRef<OsStr>) {
    let mut python = peers::python_with("paho.mqtt.enums");
    let root = program::workspace();
    python.arg(root.join("tests/tutorials/run.py")).arg(root.join(page)).arg(tested);
    let output = python.output().expect("Python starts");
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
