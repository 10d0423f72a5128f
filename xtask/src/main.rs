//! Workspace tasks. `cargo xtask check` runs the Rust lints.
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
mod interfaces;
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
cargo xtask check                run rustfmt, tidy, records, interfaces, conformance, deny, clippy and api
cargo xtask tidy                 check crate dependencies, module layers, file sizes, determinism and links
cargo xtask deny                 check dependencies for licences, sources, banned crates and advisories
cargo xtask embeddable           check that the primer crate needs no C compiler and has no MQTT dependency
cargo xtask api [--record]       compare the public and unstable APIs with their listings; --record updates them
cargo xtask records [--record]   compare the storage and wire records with their listing; --record updates it
cargo xtask interfaces           check that the documented names in xtask/frozen-interfaces.txt still exist
cargo xtask conformance          check that each normative MQTT statement has a test or a reason for having none
cargo xtask slow [--nightly] [NAME...]
                                 run the slow or the nightly tests; needs root and the tools from .ci/install
cargo xtask sim [--seeds N] [--from N] [--record]
                                 simulate brokers under faults; --record updates the known failures
cargo xtask sim --seed N         print the log of one seed, and the smallest schedule for each of its failures
cargo xtask perf [--record]      compare instructions per message with the recorded counts (needs valgrind)
cargo xtask package [--bin FILE] [--native FILE] [--out DIR]
                                 build a Debian package from FILE, or from a fresh release build
cargo xtask crates               package the crates, and build programs from those packages alone
cargo xtask release [--profile NAME] [--native FILE] [amd64] [arm64] [armhf]
                                 build a Debian package, static binary, image, wheel and SBOM for each architecture";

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
        ["interfaces"] => interfaces::check(&Workspace::find()?),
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
        _ => bail!("unknown task: {args:?}\n{HELP}"),
    }
}
