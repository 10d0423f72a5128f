//! Third-party programs that tests run: clients, brokers, databases, browsers and system tools.
//!
//! Tests that use one belong to the slow tier and are marked `#[ignore = "needs ..."]`. `.ci/install` installs the
//! programs, placing those that are not system packages in `target/interop`.
//!
//! # Panics
//! Each function panics if its program is missing, so a test can never pass without actually running.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use crate::program::workspace;

/// A process that is killed on drop.
#[derive(Debug)]
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a command for a system program, such as `mosquitto_pub`, `openssl` or `mount`.
#[must_use]
#[track_caller]
pub fn command(program: &str) -> Command {
    Command::new(require(program, on_path(program)))
}

/// Returns a command for a PostgreSQL program, such as `initdb` or `psql`. Debian keeps these in per-version
/// directories.
#[must_use]
#[track_caller]
pub fn postgres(program: &str) -> Command {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let debian_paths = versions.map(|version| version.path().join("bin").join(program)).filter(|path| path.is_file());
    Command::new(require("PostgreSQL", debian_paths.max().or_else(|| on_path(program))))
}

/// Returns a Python interpreter that can import the module: `PRIMER_PYTHON`, `target/interop/venv`, or the system's.
#[must_use]
#[track_caller]
pub fn python_with(module: &str) -> Command {
    // Cache the result, because the search costs as much as starting a worker, and tests start hundreds of them.
    static INTERPRETERS: Mutex<BTreeMap<String, Option<PathBuf>>> = Mutex::new(BTreeMap::new());
    let mut interpreters = INTERPRETERS.lock().unwrap_or_else(PoisonError::into_inner);
    let found = interpreters.entry(module.to_owned()).or_insert_with(|| find_python_with(module));
    Command::new(require(&format!("Python with {module}"), found.as_ref()))
}

fn find_python_with(module: &str) -> Option<PathBuf> {
    let named = std::env::var_os("PRIMER_PYTHON").map(PathBuf::from);
    let import = format!("import {module}");
    named.into_iter().chain([interop_dir().join("venv/bin/python"), PathBuf::from("python3")]).find(|path| {
        let status = Command::new(path).args(["-c", &import]).stderr(Stdio::null()).status();
        status.is_ok_and(|status| status.success())
    })
}

/// Returns a Python interpreter with the ThingsBoard client. The client has its own directory, because it bundles a
/// fork of paho-mqtt under the same module name.
#[must_use]
#[track_caller]
pub fn python_with_thingsboard() -> Command {
    let mut python = Command::new(interop_dir().join("venv/bin/python"));
    python.env("PYTHONPATH", require("ThingsBoard's client", installed("thingsboard")));
    python
}

/// Returns Node with MQTT.js; scripts can call `require("mqtt")`.
#[must_use]
#[track_caller]
pub fn node_with_mqtt() -> Command {
    require("MQTT.js", installed("node_modules/mqtt"));
    let mut node = installed("node/bin/node").map_or_else(|| command("node"), Command::new);
    node.env("NODE_PATH", interop_dir().join("node_modules"));
    node
}

/// Returns Node with the modules for browser tests. `CHROMIUM` and `PRIMER_BIN` point to the browser and the binary.
#[must_use]
#[track_caller]
pub fn node_with_browser() -> Command {
    require("Playwright", installed("node_modules/playwright-core"));
    let mut node = node_with_mqtt();
    node.env("CHROMIUM", require("chromium", on_path("chromium")));
    node.env("PRIMER_BIN", crate::program::primer()).current_dir(workspace());
    node
}

/// Returns a command for a tool in `target/interop`, set to run in the workspace root.
#[must_use]
#[track_caller]
pub fn tool(name: &str) -> Command {
    let found =
        ["bin", "venv/bin", "node_modules/.bin"].iter().find_map(|folder| installed(&format!("{folder}/{name}")));
    let mut tool = Command::new(require(name, found));
    tool.current_dir(workspace());
    tool
}

/// Returns the directory containing the tools that build and test the Python wheel.
#[must_use]
#[track_caller]
pub fn wheel_tools() -> PathBuf {
    require("pytest, mypy and ruff", installed("wheel/bin"))
}

/// Returns the path of the `faketime` library, which sets the wall clock of a single process.
#[must_use]
#[track_caller]
pub fn faketime() -> PathBuf {
    let folders = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let mut libraries = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    require("faketime", libraries.find(|library| library.is_file()))
}

/// Returns a program's path. Debian installs servers in `sbin` directories, which are not on a regular user's `PATH`.
fn on_path(program: &str) -> Option<PathBuf> {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&paths)
        .chain(["/usr/sbin", "/usr/local/sbin"].map(PathBuf::from))
        .map(|dir| dir.join(program))
        .find(|path| path.is_file())
}

fn installed(path: &str) -> Option<PathBuf> {
    Some(interop_dir().join(path)).filter(|path| path.exists())
}

/// Returns the directory that `.ci/install` populates. It is not under `CARGO_TARGET_DIR`, which differs between
/// shells.
fn interop_dir() -> PathBuf {
    workspace().join("target/interop")
}

#[track_caller]
fn require<T>(name: &str, found: Option<T>) -> T {
    // Without this check, a quick test that needs a tool would pass for its author and fail for a newcomer.
    let runs_ignored_tests = std::env::args().any(|word| word == "--ignored" || word == "--include-ignored");
    assert!(
        runs_ignored_tests,
        "plain `cargo test` must not need external tools; mark this test #[ignore = \"needs {name}\"]"
    );
    let Some(found) = found else { panic!("this test needs {name}; run `.ci/install` to install it") };
    found
}
