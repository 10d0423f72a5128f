//! Native and cross builds of the binary.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

use crate::workspace::Workspace;

/// An architecture that Primer ships for, with the name that each tool uses for it.
#[derive(Debug)]
pub(crate) struct Processor {
    pub(crate) debian: &'static str,
    /// The Rust target triple.
    pub(crate) target: &'static str,
    /// The GCC toolchain prefix.
    gnu: &'static str,
    /// The container image platform.
    pub(crate) platform: &'static str,
}

pub(crate) const PROCESSORS: [Processor; 3] = [
    Processor { debian: "amd64", target: "x86_64-unknown-linux-gnu", gnu: "x86_64-linux-gnu", platform: "linux/amd64" },
    Processor {
        debian: "arm64",
        target: "aarch64-unknown-linux-gnu",
        gnu: "aarch64-linux-gnu",
        platform: "linux/arm64",
    },
    Processor {
        debian: "armhf",
        target: "armv7-unknown-linux-gnueabihf",
        gnu: "arm-linux-gnueabihf",
        platform: "linux/arm/v7",
    },
];

impl Processor {
    pub(crate) fn named(name: &str) -> Result<&'static Self> {
        let found = PROCESSORS.iter().find(|processor| processor.debian == name);
        found.with_context(|| format!("unknown architecture {name:?}; expected amd64, arm64 or armhf"))
    }

    pub(crate) fn for_host() -> Result<&'static Self> {
        let found = PROCESSORS.iter().find(|processor| processor.is_native());
        found.context("Primer is not released for this architecture; use `cargo build --profile dist -p primer-daemon`")
    }

    /// Returns a cargo command that builds for this architecture.
    fn cargo(&self, workspace: &Workspace, command: &str) -> Command {
        let Self { target, gnu, .. } = self;
        if self.is_native() {
            return workspace.cargo(&[command, "--locked"]);
        }
        let linker = format!("target.{target}.linker = '{gnu}-gcc'");
        workspace.cargo(&[command, "--locked", "--target", target, "--config", &linker])
    }

    /// Builds the binary and returns its path. `flags` are passed to the final rustc invocation, which does the
    /// linking.
    pub(crate) fn build(&self, workspace: &Workspace, profile: &str, flags: &[&str]) -> Result<PathBuf> {
        let Self { target, gnu, .. } = self;
        let mut cargo = self.cargo(workspace, "rustc");
        run(cargo.args(["--package", "primer-daemon", "--profile", profile, "--"]).args(flags))
            .with_context(|| format!("build failed; it requires `rustup target add {target}` and {gnu}-gcc"))?;
        let builds = workspace.target_directory()?;
        Ok(program_in(&if self.is_native() { builds } else { builds.join(target) }, profile))
    }

    /// Checks that a static binary starts. This requires qemu-user unless the architecture is native.
    pub(crate) fn smoke_test(&self, program: &Path) -> Result<()> {
        if self.is_native() {
            return run(Command::new(program).arg("--version"));
        }
        let architecture = self.gnu.split('-').next().unwrap_or_default();
        run(Command::new(format!("qemu-{architecture}")).arg(program).arg("--version"))
            .with_context(|| format!("failed to run {} with qemu-user", program.display()))
    }

    /// Returns true for this machine's architecture, which can reuse the regular builds.
    fn is_native(&self) -> bool {
        self.target.starts_with(std::env::consts::ARCH)
    }
}

/// Builds the binary for this machine with the `dev` profile, and returns its path.
pub(crate) fn native(workspace: &Workspace) -> Result<PathBuf> {
    run(&mut workspace.cargo(&["build", "--locked", "--package", "primer-daemon"]))?;
    Ok(program_in(&workspace.target_directory()?, "dev"))
}

fn program_in(directory: &Path, profile: &str) -> PathBuf {
    directory.join(if profile == "dev" { "debug" } else { profile }).join("primer")
}

/// Runs a command to completion. Returns an error if it fails.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().display().to_string();
    let status = command.status().with_context(|| format!("failed to start {program}"))?;
    ensure!(status.success(), "{program} failed: {status}");
    Ok(())
}

/// Runs a command to completion and returns its stdout. Returns an error if it fails.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.stderr(Stdio::inherit()).output().with_context(|| format!("failed to start {program}"))?;
    ensure!(output.status.success(), "{program} failed: {}", output.status);
    String::from_utf8(output.stdout).with_context(|| format!("the output of {program} is not UTF-8"))
}
