//! `cargo xtask slow`: runs the tests that `cargo test` lists as ignored. `.config/nextest.toml` schedules them.
//!
//! A test whose reason for being ignored starts with "nightly" runs only with `--nightly`.

use std::{path::PathBuf, process::Command};

use anyhow::{Result, ensure};

use crate::{build, workspace::Workspace};

/// The cargo option that optimizes the CPU-heavy crates.
pub(crate) const OPTIMIZE: &str = "--config=.cargo/slow.toml";

/// nextest's exit code when no test matches.
const NO_TESTS: i32 = 4;

/// The start of the attribute that marks a nightly test.
const NIGHTLY: &str = "#[ignore = \"nightly";

/// Runs the slow or nightly tests whose names contain one of the filters, or all of them if there are no filters. Other
/// options among the `args` are passed to nextest.
pub(crate) fn run(workspace: &Workspace, args: &[&str]) -> Result<()> {
    let (is_nightly, filters) = match args {
        ["--nightly", filters @ ..] => (true, filters),
        filters => (false, filters),
    };
    let has_nextest = workspace.cargo(&["nextest", "--version"]).output()?.status.success();
    ensure!(
        has_nextest,
        "cargo-nextest is missing; run `.ci/install` to install it and the other slow test dependencies"
    );
    let program = build_optimized(workspace)?;
    let tier = format!("{}{}", if is_nightly { "" } else { "not " }, nightly_filter(workspace)?);

    let optimized = |options: &[&str]| -> Command {
        let mut nextest = workspace.cargo(&["nextest", "run", OPTIMIZE]);
        nextest.args(options).env("PRIMER_BIN", &program);
        nextest
    };
    // Optimizing the unit tests would take longer than running them.
    let unit = workspace.cargo(&["nextest", "run", "--lib", "--bins", "--run-ignored=only"]);
    let integration = optimized(&["--test=*", "--run-ignored=only"]);
    let mut twin = optimized(&["--test=clients", "--profile=twin", "--run-ignored=all"]);
    twin.env("PRIMER_TEST_TWIN", "1");

    let mut has_run = false;
    let mut failed = Vec::new();
    for (name, mut nextest) in [("unit tests", unit), ("client tests on two nodes", twin), ("other tests", integration)]
    {
        println!("== {name} ==");
        let status = nextest.args(["--filterset", &tier]).args(filters).status()?;
        if status.code() == Some(NO_TESTS) && !args.is_empty() {
            continue;
        }
        has_run = true;
        if !status.success() {
            failed.push(name);
        }
    }
    ensure!(has_run, "no slow test matches {filters:?}");
    ensure!(failed.is_empty(), "failures in: {}; rerun a test with `cargo xtask slow NAME`", failed.join(", "));
    Ok(())
}

/// Returns a nextest filter for the nightly tests. The test harness doesn't list reasons, so they come from the source.
fn nightly_filter(workspace: &Workspace) -> Result<String> {
    let mut names = Vec::new();
    for file in workspace.files_ending(".rs") {
        names.extend(nightly_tests(&workspace.read(file)?).map(str::to_owned));
    }
    Ok(format!("test(/(^|::)({})$/)", names.join("|")))
}

fn nightly_tests(source: &str) -> impl Iterator<Item = &str> {
    source.split(NIGHTLY).skip(1).filter_map(|rest| Some(rest.split_once("fn ")?.1.split_once('(')?.0))
}

/// Builds the optimized `primer` and `primer-bench` binaries, and returns the path of the former.
fn build_optimized(workspace: &Workspace) -> Result<PathBuf> {
    let target = workspace.target_directory()?;
    let output = target.join("slow");
    // Naming a test makes cargo enable the same features as it does for the tests.
    let mut cargo = workspace.cargo(&["build", OPTIMIZE, "--bin=primer", "--bin=primer-bench", "--test=simulation"]);
    // Share the intermediate artifacts with `cargo test`, but don't replace the binaries that the quick tests run.
    build::run(cargo.env("CARGO_BUILD_BUILD_DIR", target).arg("--target-dir").arg(&output))?;
    Ok(output.join("debug/primer"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tests_marked_nightly_are_listed() {
        let source = "#[ignore = \"slow\"]\nfn short() {}\n#[ignore = \"nightly\"]\nfn sweep() {}\nfn plain() {}\n\
                      #[ignore = \"nightly, needs root\"]\nasync fn soak() {}\n";
        assert!(nightly_tests(source).eq(["sweep", "soak"]));
    }
}
