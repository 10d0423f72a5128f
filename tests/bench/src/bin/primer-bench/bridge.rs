//! Options of `primer-bench bridge`.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use primer_bench::{
    Stop,
    bridge::{BridgeRow, Bridging},
    compare::Contestant,
};

use super::{Telling, named, run_until_stopped, seconds};

/// Options of a comparison of bridges. The exit code is 1 if an edge has lost messages or a run has failed.
#[derive(Debug, Args)]
pub(super) struct BridgeArguments {
    /// Edge to test, with the shell command that starts it. The edge listens on {port}, bridges `bench/#` at QoS 1 to
    /// port {remote} of 127.0.0.1, and keeps its data in {dir} if {durable} is `true`. `primer` and
    /// `mosquitto` need no command. Repeatable; ratios are relative to the first edge.
    #[arg(long = "broker", value_name = "NAME[=COMMAND]", value_parser = contestant,
        default_values = ["primer", "mosquitto"])]
    brokers: Vec<Contestant>,
    /// Rows to run.
    #[arg(long = "row", value_name = "ROW", value_delimiter = ',', value_parser = row,
        default_value = "live,durable,drain,far,sensors")]
    rows: Vec<BridgeRow>,
    /// Messages of `live` and `durable`, 1 to 1,000,000; `far` has 60,000 at most.
    #[arg(short = 'n', long, default_value_t = 300_000)]
    messages: u64,
    /// Messages of `drain`, 1 to 1,000,000, of 200 bytes each.
    #[arg(long, value_name = "N", default_value_t = 750_000)]
    backlog: u64,
    /// Duration of `sensors` in seconds.
    #[arg(short, long, value_parser = seconds, default_value = "60")]
    duration: Duration,
    /// Seconds without arrivals at the remote after which missing messages count as lost.
    #[arg(long, value_parser = seconds, default_value = "10")]
    patience: Duration,
    #[command(flatten)]
    telling: Telling,
}

fn contestant(text: &str) -> Result<Contestant, String> {
    named(text, Contestant::bridging_primer, Contestant::bridging_mosquitto)
}

fn row(name: &str) -> Result<BridgeRow, String> {
    let found = BridgeRow::ALL.into_iter().find_map(|(known, row)| (known == name).then_some(row));
    found.ok_or_else(|| format!("expected one of {}", BridgeRow::ALL.map(|(name, _)| name).join(", ")))
}

pub(super) fn run(arguments: BridgeArguments) -> anyhow::Result<ExitCode> {
    let BridgeArguments { brokers: contestants, rows, messages, backlog, duration, patience, telling } = arguments;
    let progress = !telling.quiet;
    let stop = Stop::default();
    let bridging = Bridging { contestants, rows, messages, backlog, duration, patience, progress, stop: stop.clone() };
    let crossings = run_until_stopped(&stop, move || bridging.run())??;
    telling.result(&crossings, crossings.is_clean())
}
