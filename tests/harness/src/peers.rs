//! Third-party clients for the interop tests: mosquitto; paho-mqtt, gmqtt and the device SDKs of AWS and ThingsBoard
//! (Python); and MQTT.js (Node).
//!
//! `.ci/run` installs the clients, into `target/interop` if they are not system packages. A test whose client is
//! missing prints a notice and passes. In CI (`CI` is set) a missing client fails the test.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use crate::program::workspace;

/// Returns a program of Debian's mosquitto packages: `mosquitto`, `mosquitto_pub`, `mosquitto_sub` or `mosquitto_rr`.
///
/// # Panics
/// Panics in CI if the program is not installed.
#[must_use]
#[track_caller]
pub fn mosquitto(program: &str) -> Option<Command> {
    present(program, on_path(program).map(Command::new))
}

/// Returns the `openssl` program.
///
/// # Panics
/// Panics in CI if the program is not installed.
#[must_use]
#[track_caller]
pub fn openssl() -> Option<Command> {
    present("openssl", on_path("openssl").map(Command::new))
}

/// Returns a program of PostgreSQL, such as `initdb` or `psql`. Debian keeps them in a folder for each version.
///
/// # Panics
/// Panics in CI if the program is not installed.
#[must_use]
#[track_caller]
pub fn postgres(program: &str) -> Option<Command> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let of_debian = versions.map(|version| version.path().join("bin").join(program)).filter(|path| path.is_file());
    present(program, of_debian.max().or_else(|| on_path(program)).map(Command::new))
}

/// Returns `kcat`, the command line of librdkafka.
///
/// # Panics
/// Panics in CI if the program is not installed.
#[must_use]
#[track_caller]
pub fn kcat() -> Option<Command> {
    present("kcat", on_path("kcat").map(Command::new))
}

/// Returns the `curl` program.
///
/// # Panics
/// Panics in CI if the program is not installed.
#[must_use]
#[track_caller]
pub fn curl() -> Option<Command> {
    present("curl", on_path("curl").map(Command::new))
}

/// Returns a Python interpreter that can import the module: `PRIMER_PYTHON`, `target/interop/venv`, or the system's.
///
/// # Panics
/// Panics in CI if no interpreter has the module.
#[must_use]
#[track_caller]
pub fn python_with(module: &str) -> Option<Command> {
    // The search costs as much as the start of a worker, and tests start hundreds of workers.
    static INTERPRETERS: Mutex<BTreeMap<String, Option<PathBuf>>> = Mutex::new(BTreeMap::new());
    let mut interpreters = INTERPRETERS.lock().unwrap_or_else(PoisonError::into_inner);
    let found = interpreters.entry(module.to_owned()).or_insert_with(|| find_python_with(module));
    present(module, found.as_ref().map(Command::new))
}

fn find_python_with(module: &str) -> Option<PathBuf> {
    let named = std::env::var_os("PRIMER_PYTHON").map(PathBuf::from);
    let import = format!("import {module}");
    named.into_iter().chain([interop_dir().join("venv/bin/python"), PathBuf::from("python3")]).find(|path| {
        let status = Command::new(path).args(["-c", &import]).stderr(Stdio::null()).status();
        status.is_ok_and(|status| status.success())
    })
}

/// Returns a Python interpreter with ThingsBoard's client from `target/interop/thingsboard`. The client has a folder of
/// its own, because it brings a fork of paho-mqtt under the same module name.
///
/// # Panics
/// Panics in CI if the client is not installed.
#[must_use]
#[track_caller]
pub fn python_with_thingsboard() -> Option<Command> {
    let folder = interop_dir().join("thingsboard");
    let command = folder.join("tb_device_mqtt.py").is_file().then(|| {
        let mut command = Command::new(interop_dir().join("venv/bin/python"));
        command.env("PYTHONPATH", &folder);
        command
    });
    present("tb-mqtt-client", command)
}

/// Returns Node with MQTT.js from `target/interop/node_modules`; scripts can call `require("mqtt")`. Returns `None` on
/// machines without Node.
///
/// # Panics
/// Panics in CI if Node is installed but MQTT.js is not.
#[must_use]
#[track_caller]
pub fn node_with_mqtt() -> Option<Command> {
    if on_path("node").is_none() {
        eprintln!("skipped: there is no Node");
        return None;
    }
    let modules = interop_dir().join("node_modules");
    let command = modules.join("mqtt").is_dir().then(|| {
        let mut command = Command::new("node");
        command.env("NODE_PATH", &modules);
        command
    });
    present("MQTT.js", command)
}

/// Returns Node with the modules for browser tests. `CHROMIUM` and `PRIMER_BIN` name the browser and the program.
///
/// # Panics
/// Panics in CI if a part is not installed.
#[must_use]
#[track_caller]
pub fn node_with_browser() -> Option<Command> {
    let chromium = present(
        "chromium with playwright-core",
        on_path("chromium").filter(|_| interop_dir().join("node_modules/playwright-core").is_dir()),
    )?;
    let mut node = node_with_mqtt()?;
    node.env("CHROMIUM", chromium).env("PRIMER_BIN", crate::program::primer()).current_dir(workspace());
    Some(node)
}

/// Returns a tool that `.ci/run` installs. The tool runs at the root of the workspace.
///
/// # Panics
/// Panics in CI if the tool is not installed.
#[must_use]
#[track_caller]
pub fn tool(name: &str) -> Option<Command> {
    let mut places =
        ["bin", "venv/bin", "node_modules/.bin"].into_iter().map(|folder| interop_dir().join(folder).join(name));
    let mut tool = Command::new(present(name, places.find(|path| path.is_file()))?);
    tool.current_dir(workspace());
    Some(tool)
}

/// Returns the path of the `faketime` library, which sets the wall clock of a single process.
///
/// # Panics
/// Panics in CI if the library is not installed.
#[must_use]
#[track_caller]
pub fn faketime() -> Option<PathBuf> {
    let folders = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let mut libraries = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    present("faketime", libraries.find(|library| library.is_file()))
}

/// Returns the path of a program. Debian installs servers in `sbin` folders, which are not in a user's `PATH`.
fn on_path(program: &str) -> Option<PathBuf> {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&paths)
        .chain(["/usr/sbin", "/usr/local/sbin"].map(PathBuf::from))
        .map(|dir| dir.join(program))
        .find(|path| path.is_file())
}

/// Returns the folder into which `.ci/run` installs the clients. The folder is not in `CARGO_TARGET_DIR`, which
/// differs between shells.
fn interop_dir() -> PathBuf {
    workspace().join("target/interop")
}

#[track_caller]
fn present<T>(name: &str, found: Option<T>) -> Option<T> {
    if found.is_none() {
        assert!(std::env::var_os("CI").is_none(), "{name} is not installed; .ci/run should have done it");
        eprintln!("skipped: {name} is not installed");
    }
    found
}
