//! Locates the `primer` binary: either the path in `PRIMER_BIN`, or a cargo build in the test's target directory.
//!
//! Cargo passes a binary's path only to tests in the same package, so the harness runs `cargo build` itself, using the
//! test's profile. Each process does so once, even if the binary exists, because `cargo demo` builds it with other
//! features.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, bail};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

/// Returns a command for `primer` without arguments. `PRIMER_*` variables are removed from the environment.
///
/// # Panics
/// Panics if the binary is not found and cannot be built.
#[must_use]
pub fn command() -> Command {
    command_with_clean_env(primer())
}

/// Returns a command for `primer-bench`, which must be in the same directory as `primer`.
///
/// # Panics
/// Panics if the binaries are not found and cannot be built.
#[must_use]
pub fn bench() -> Command {
    command_with_clean_env(&primer().with_file_name("primer-bench"))
}

fn command_with_clean_env(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("PRIMER_") {
            command.env_remove(name);
        }
    }
    // Tests must not read or modify the contexts of the user who runs them.
    command.env("XDG_CONFIG_HOME", "/dev/null");
    command
}

/// Returns the path to the binary, building it if necessary.
///
/// # Panics
/// Panics if the binary is not found and cannot be built.
pub(crate) fn primer() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| match find() {
        Ok(path) => path,
        Err(error) => panic!("the `primer` binary is unavailable: {error:#}"),
    })
}

fn find() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("PRIMER_BIN") {
        let path = PathBuf::from(path);
        return path.canonicalize().with_context(|| format!("PRIMER_BIN names {}", path.display()));
    }
    let profile_dir = profile_dir()?;
    let program = profile_dir.join(format!("primer{}", std::env::consts::EXE_SUFFIX));
    build(&profile_dir)?;
    if !program.is_file() {
        bail!("cargo built no {}", program.display());
    }
    Ok(program)
}

/// Returns `target/debug` for a test at `target/debug/build/PACKAGE/HASH/out/TEST`, or for an example at
/// `target/debug/examples/NAME`.
fn profile_dir() -> Result<PathBuf> {
    let exe = std::env::current_exe()?;
    let dir = exe.parent().context("the test has no folder")?;
    let depth = if dir.ends_with("out") { 4 } else { usize::from(dir.ends_with("examples")) };
    let dir = dir.ancestors().nth(depth).with_context(|| format!("{} is not in a target directory", exe.display()))?;
    Ok(dir.to_owned())
}

/// Builds the binary with the same features as `cargo test`, by also naming one of the tests. With release features,
/// nearly all crates would be built a second time. Cargo's lock on the target directory serializes parallel test
/// processes.
fn build(profile_dir: &Path) -> Result<()> {
    let profile = match profile_dir.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(name) => name,
    };
    let target_dir = profile_dir.parent().context("the profile's folder lies at the root")?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    let mut command = Command::new(cargo);
    // ring watches the variables that cargo sets for a test, so it and all its dependents would be rebuilt.
    let is_cargo_variable = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_cargo_variable(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    let output = command
        .current_dir(workspace())
        .args(["build", "--workspace", "--bin", "primer", "--bin", "primer-bench", "--test", "program"])
        .args(["--profile", profile, "--target-dir"])
        .arg(target_dir)
        .stdin(Stdio::null())
        .output()
        .context("cargo does not start")?;
    if !output.status.success() {
        bail!("cargo cannot build the program:\n{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Sends a signal to a child process that has not been reaped yet.
#[track_caller]
pub fn signal(child: &std::process::Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("failed to signal the child process");
}

/// Returns the workspace root, two directories above this package.
#[must_use]
pub fn workspace() -> PathBuf {
    let mut dir = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    dir.pop();
    dir.pop();
    dir
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workspace_root_contains_workspace_manifest() {
        let manifest =
            std::fs::read_to_string(workspace().join("Cargo.toml")).expect("failed to read the workspace manifest");
        assert!(manifest.contains("[workspace]"));
    }
}
