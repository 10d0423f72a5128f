//! The `primer-bench bridge` subcommand.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use primer_bench::{
    Stop,
    bridge::{BridgeComparison, BridgeRow},
    compare::Contestant,
};

use super::{Telling, named, run_until_stopped, seconds};

/// Bridge comparison options. Exits with status 1 if a broker loses messages or a run fails.
#[derive(Debug, Args)]
pub(super) struct BridgeArguments {
    /// Edge broker to test, and the shell command that starts it. It must listen on {port}, bridge `bench/#` at QoS 1
    /// to 127.0.0.1:{remote}, and store its data in {dir} if {durable} is `true`. `primer` and `mosquitto` need no
    /// command. Can be repeated; ratios are relative to the first broker.
    #[arg(long = "broker", value_name = "NAME[=COMMAND]", value_parser = contestant,
        default_values = ["primer", "mosquitto"])]
    brokers: Vec<Contestant>,
    /// Benchmarks to run.
    #[arg(long = "row", value_name = "ROW", value_delimiter = ',', value_parser = row,
        default_value = "live,durable,drain,far,sensors")]
    rows: Vec<BridgeRow>,
    /// Number of messages for `live` and `durable`, 1 to 1,000,000. `far` is capped at 60,000.
    #[arg(short = 'n', long, default_value_t = 300_000)]
    messages: u64,
    /// Number of 200-byte messages for `drain`, 1 to 1,000,000.
    #[arg(long, value_name = "N", default_value_t = 750_000)]
    backlog: u64,
    /// Duration of `sensors` in seconds.
    #[arg(short, long, value_parser = seconds, default_value = "60")]
    duration: Duration,
    /// Seconds to wait for more messages at the remote before counting missing ones as lost.
    #[arg(long, value_parser = seconds, default_value = "10")]
    patience: Duration,
    #[command(flatten)]
    telling: Telling,
}

fn contestant(text: &str) -> Result<Contestant, String> {
    named(text, Contestant::primer_as_edge, Contestant::mosquitto_as_edge)
}

fn row(name: &str) -> Result<BridgeRow, String> {
    let found = BridgeRow::ALL.into_iter().find_map(|(known, row)| (known == name).then_some(row));
    found.ok_or_else(|| format!("must be one of {}", BridgeRow::ALL.map(|(name, _)| name).join(", ")))
}

pub(super) fn run(arguments: BridgeArguments) -> anyhow::Result<ExitCode> {
    let BridgeArguments { brokers: contestants, rows, messages, backlog, duration, patience, telling } = arguments;
    let progress = !telling.quiet;
    let stop = Stop::default();
    let bridging =
        BridgeComparison { contestants, rows, messages, backlog, duration, patience, progress, stop: stop.clone() };
    let crossings = run_until_stopped(&stop, move || bridging.run())??;
    telling.result(&crossings, crossings.is_clean())
}
