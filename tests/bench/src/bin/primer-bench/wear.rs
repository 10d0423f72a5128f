//! Options of `primer-bench wear`.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use clap::Args;
use primer_bench::{
    Stop,
    compare::Contestant,
    wear::{WearRow, Wearing},
};

use super::{Telling, named, run_until_stopped, seconds};

/// Options of a measurement of wear. The exit code is 1 if a run has failed.
#[derive(Debug, Args)]
pub(super) struct WearArguments {
    /// Folder on the card to measure. No files stay behind. The counters cover the whole card, so other programs should
    /// be quiet.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Broker to test, with the shell command that starts it. The broker listens on {port} and keeps its data in {dir}.
    /// `primer` and `mosquitto` (set to save after each change) need no command. Repeatable.
    #[arg(long = "broker", value_name = "NAME[=COMMAND]", value_parser = contestant,
        default_values = ["primer", "mosquitto"])]
    brokers: Vec<Contestant>,
    /// Rows to run: away, queue, log, retained, retained-q0, log-q0, online, rule, rule-q0, fifty, idle, single,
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
    named(text, Contestant::wearing_primer, Contestant::durable_mosquitto)
}

fn row(name: &str) -> Result<WearRow, String> {
    let found = WearRow::ALL.into_iter().find(|row| row.name == name);
    found.ok_or_else(|| format!("expected one of {}", WearRow::ALL.map(|row| row.name).join(", ")))
}

pub(super) fn run(arguments: WearArguments) -> anyhow::Result<ExitCode> {
    let WearArguments { directory, brokers: contestants, rows, duration, telling } = arguments;
    let progress = !telling.quiet;
    let stop = Stop::default();
    let wearing = Wearing { contestants, rows, directory, duration, progress, stop: stop.clone() };
    let wears = run_until_stopped(&stop, move || wearing.run())??;
    telling.result(&wears, wears.is_clean())
}
