//! Other people's programs that tests run: clients, brokers, databases, browsers and tools of the system.
//!
//! A test that uses one belongs to the slow tier, and has `#[ignore = "needs ..."]`. `.ci/install` installs the
//! programs, into `target/interop` if they are not system packages.
//!
//! # Panics
//! Each function panics if its program is missing, so that a test never passes without having run.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use crate::program::workspace;

/// Process that is killed when this value is dropped.
#[derive(Debug)]
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a program of the system, such as `mosquitto_pub`, `openssl` or `mount`.
#[must_use]
#[track_caller]
pub fn command(program: &str) -> Command {
    Command::new(require(program, on_path(program)))
}

/// Returns a program of PostgreSQL, such as `initdb` or `psql`. Debian keeps them in a folder for each version.
#[must_use]
#[track_caller]
pub fn postgres(program: &str) -> Command {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let of_debian = versions.map(|version| version.path().join("bin").join(program)).filter(|path| path.is_file());
    Command::new(require("PostgreSQL", of_debian.max().or_else(|| on_path(program))))
}

/// Returns a Python interpreter that can import the module: `PRIMER_PYTHON`, `target/interop/venv`, or the system's.
#[must_use]
#[track_caller]
pub fn python_with(module: &str) -> Command {
    // The search costs as much as the start of a worker, and tests start hundreds of workers.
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

/// Returns a Python interpreter with ThingsBoard's client. The client has a folder of its own, because it brings a fork
/// of paho-mqtt under the same module name.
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

/// Returns Node with the modules for browser tests. `CHROMIUM` and `PRIMER_BIN` name the browser and the program.
#[must_use]
#[track_caller]
pub fn node_with_browser() -> Command {
    require("Playwright", installed("node_modules/playwright-core"));
    let mut node = node_with_mqtt();
    node.env("CHROMIUM", require("chromium", on_path("chromium")));
    node.env("PRIMER_BIN", crate::program::primer()).current_dir(workspace());
    node
}

/// Returns a tool in `target/interop`. The tool runs at the root of the workspace.
#[must_use]
#[track_caller]
pub fn tool(name: &str) -> Command {
    let found =
        ["bin", "venv/bin", "node_modules/.bin"].iter().find_map(|folder| installed(&format!("{folder}/{name}")));
    let mut tool = Command::new(require(name, found));
    tool.current_dir(workspace());
    tool
}

/// Returns the folder with the programs that build and test the Python wheel.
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

/// Returns the path of a program. Debian installs servers in `sbin` folders, which are not in a user's `PATH`.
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

/// Returns the folder that `.ci/install` fills. It is not in `CARGO_TARGET_DIR`, which differs between shells.
fn interop_dir() -> PathBuf {
    workspace().join("target/interop")
}

#[track_caller]
fn require<T>(name: &str, found: Option<T>) -> T {
    // Without this check, a quick test that needs a tool would pass for its author and fail for a newcomer.
    let runs_ignored_tests = std::env::args().any(|word| word == "--ignored" || word == "--include-ignored");
    assert!(runs_ignored_tests, "a plain `cargo test` needs no tools: give this test #[ignore = \"needs {name}\"]");
    let Some(found) = found else { panic!("this test needs {name}, which is missing: `.ci/install` installs it") };
    found
}
