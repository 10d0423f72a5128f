//! `cargo xtask sim`: runs the whole-broker simulator (`tests/simulation`).

use std::{ops::Range, process::Command};

use anyhow::{Context, Result, bail};

use crate::{slow, workspace::Workspace};

/// The default for `--seeds`.
const SEEDS: u64 = 500;

/// Maximum number of seeds per process. Each seed leaks about 3 MB of memory.
const BATCH_SEEDS_MAX: u64 = 500;

#[derive(Debug)]
struct Options {
    /// A single seed to replay.
    seed: Option<u64>,
    from: u64,
    seeds: u64,
    rewrites_list: bool,
}

pub(crate) fn run(workspace: &Workspace, options: &[&str]) -> Result<()> {
    let Options { seed, from, seeds, rewrites_list } = Options::parse(options)?;
    if let Some(seed) = seed {
        if !simulator(workspace).env("PRIMER_SEED", seed.to_string()).status()?.success() {
            bail!("the simulator failed; see its output above");
        }
        return Ok(());
    }
    let mut failed = Vec::new();
    for batch in batches(from..from.saturating_add(seeds)) {
        let mut command = simulator(workspace);
        command.env("PRIMER_FIRST_SEED", batch.start.to_string());
        command.env("PRIMER_SEEDS", (batch.end - batch.start).to_string());
        if rewrites_list {
            command.env("PRIMER_RECORD", "1");
        }
        if !command.status()?.success() {
            failed.push(batch);
        }
    }
    if !failed.is_empty() {
        bail!("the simulator failed in seed ranges {failed:?}; see its output above");
    }
    Ok(())
}

fn simulator(workspace: &Workspace) -> Command {
    let mut command = workspace.cargo(&["test", slow::OPTIMIZE, "--test", "simulation"]);
    command.args(["--", "--include-ignored", "--nocapture", "sweep::seeds_keep"]);
    command
}

fn batches(mut seeds: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    std::iter::from_fn(move || {
        let batch = seeds.start..seeds.end.min(seeds.start.saturating_add(BATCH_SEEDS_MAX));
        seeds.start = batch.end;
        (!batch.is_empty()).then_some(batch)
    })
}

impl Options {
    fn parse(words: &[&str]) -> Result<Self> {
        let mut options = Self { seed: None, from: 0, seeds: SEEDS, rewrites_list: false };
        let mut words = words.iter();
        while let Some(option) = words.next() {
            let mut number = || {
                let number = words.next().and_then(|text| text.parse::<u64>().ok());
                number.with_context(|| format!("{option} requires a number"))
            };
            match *option {
                "--seed" => options.seed = Some(number()?),
                "--seeds" => options.seeds = number()?,
                "--from" => options.from = number()?,
                "--record" => options.rewrites_list = true,
                _ => bail!("unknown sim option {option}; valid options are --seed N, --seeds N, --from N and --record"),
            }
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_cover_each_seed_once() {
        assert!(batches(7..1100).eq([7..507, 507..1007, 1007..1100]));
    }
}
