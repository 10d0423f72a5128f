//! Workspace tasks. `cargo xtask check` is the gate for all changes.
//!
//! `check` runs all steps and stops at the first failure. Each step can also run alone. This crate is not shipped.

#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod advisories;
mod api;
mod book;
mod build;
mod check;
mod conformance;
mod crates;
mod embeddable;
mod licences;
mod package;
mod perf;
mod records;
mod release;
mod rust_source;
mod sim;
mod slow;
mod tidy;
mod workspace;

use std::process::ExitCode;

use anyhow::{Result, bail};

use crate::workspace::Workspace;

const HELP: &str = "\
cargo xtask check                the gate: formatting, tidy, records, conformance, deny, clippy, the quick tests, the API
cargo xtask tidy                 edges between crates, layers of modules, sizes of files, replay of seeds, links
cargo xtask deny                 licences, sources and banned crates of the dependencies, and known faults
cargo xtask embeddable           the crate primer needs no C compiler and has no MQTT in its tree
cargo xtask api [--record]       the public and unstable APIs of primer match their listings; --record writes them
cargo xtask records [--record]   the records of the store and the wire are as listed; --record writes the listing
cargo xtask conformance          each normative statement of MQTT has a test, or a reason why not
cargo xtask slow [NAME...]       the tests that `cargo test` ignores; needs root, and the tools of .ci/install
cargo xtask sim [--seeds N] [--from N] [--record]
                                 whole brokers with faults, in the simulator; --record updates the known failures
cargo xtask sim --seed N         the story of one seed, and the smallest schedule for each of its failures
cargo xtask perf [--record]      instructions a message on the main paths, beside the recorded ones (needs valgrind)
cargo xtask package [--bin FILE] [--native FILE] [--out DIR]
                                 a package for Debian: of FILE, or of a program that it builds as it is shipped
cargo xtask crates               the packages of the crates, and programs that are built from them alone
cargo xtask release [--profile NAME] [--native FILE] [amd64] [arm64] [armhf]
                                 a Debian package, static binary, image, wheel and SBOM for each architecture";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &[String]) -> Result<()> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["check"] => check::run(&Workspace::find()?),
        ["tidy"] => tidy::run(&Workspace::find()?),
        ["conformance"] => conformance::run(&Workspace::find()?),
        ["slow", ref filters @ ..] => slow::run(&Workspace::find()?, filters),
        ["embeddable"] => embeddable::check(&Workspace::find()?),
        ["api"] => api::check(&Workspace::find()?),
        ["api", "--record"] => api::record(&Workspace::find()?),
        ["records"] => records::check(&Workspace::find()?),
        ["records", "--record"] => records::record(&Workspace::find()?),
        ["sim", ref options @ ..] => sim::run(&Workspace::find()?, options),
        ["perf"] => perf::run(&Workspace::find()?, perf::Mode::Compare),
        ["perf", "--record"] => perf::run(&Workspace::find()?, perf::Mode::Record),
        ["package", ref options @ ..] => package::run(&Workspace::find()?, options),
        ["crates"] => crates::run(&Workspace::find()?),
        ["release", ref options @ ..] => release::run(&Workspace::find()?, options),
        ["book-links"] => book::preprocess(),
        ["book-links", "supports", _renderer] => Ok(()),
        ["deny"] => check::deny(&Workspace::find()?),
        ["help" | "--help" | "-h"] => {
            println!("{HELP}");
            Ok(())
        }
        _ => bail!("no such task: {args:?}\n{HELP}"),
    }
}
