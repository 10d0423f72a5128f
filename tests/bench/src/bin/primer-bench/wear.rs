//! The `primer-bench wear` subcommand.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use clap::Args;
use primer_bench::{
    Stop,
    compare::Contestant,
    wear::{WearBenchmark, WearRow},
};

use super::{Telling, named, run_until_stopped, seconds};

/// Flash wear options. Exits with status 1 if a run fails.
#[derive(Debug, Args)]
pub(super) struct WearArguments {
    /// Directory on the device to measure. Test files are removed afterward. Writes are counted for the whole device,
    /// so keep other programs idle.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Broker to test, and the shell command that starts it. It must listen on {port} and store its data in {dir}.
    /// `primer` and `mosquitto` (set to save after each change) need no command. Can be repeated.
    #[arg(long = "broker", value_name = "NAME[=COMMAND]", value_parser = contestant,
        default_values = ["primer", "mosquitto"])]
    brokers: Vec<Contestant>,
    /// Benchmarks to run: away, queue, log, retained, retained-q0, log-q0, online, rule, rule-q0, fifty, idle, single,
    /// single-log. The last two write at full speed.
    #[arg(long = "row", value_name = "ROW", value_delimiter = ',', value_parser = row,
        default_value = "away,queue,log,retained,retained-q0,online,rule-q0,fifty")]
    rows: Vec<WearRow>,
    /// Duration of each measurement in seconds.
    #[arg(short, long, value_parser = seconds, default_value = "30")]
    duration: Duration,
    #[command(flatten)]
    telling: Telling,
}

fn contestant(text: &str) -> Result<Contestant, String> {
    named(text, Contestant::primer_for_wear_test, Contestant::durable_mosquitto)
}

fn row(name: &str) -> Result<WearRow, String> {
    let found = WearRow::ALL.into_iter().find(|row| row.name == name);
    found.ok_or_else(|| format!("must be one of {}", WearRow::ALL.map(|row| row.name).join(", ")))
}

pub(super) fn run(arguments: WearArguments) -> anyhow::Result<ExitCode> {
    let WearArguments { directory, brokers: contestants, rows, duration, telling } = arguments;
    let progress = !telling.quiet;
    let stop = Stop::default();
    let wearing = WearBenchmark { contestants, rows, directory, duration, progress, stop: stop.clone() };
    let wears = run_until_stopped(&stop, move || wearing.run())??;
    telling.result(&wears, wears.is_clean())
}
