//! The `primer-bench cluster` subcommand.

use std::process::ExitCode;

use clap::{Args, value_parser};
use primer_bench::{Stop, cluster::ScalingBenchmark};

use super::{Telling, find_primer, run_until_stopped};

/// Cluster benchmark options. The nodes run on this machine and store their data in the temporary directory.
#[derive(Debug, Args)]
pub(super) struct ClusterArguments {
    /// Cluster sizes to test.
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = value_parser!(u8).range(1..=30),
        default_value = "1,2,3,6,10")]
    nodes: Vec<u8>,
    /// Number of offline persistent sessions.
    #[arg(long, value_name = "N", default_value = "5000")]
    sessions: usize,
    /// Number of 1,000-byte messages to spread across 30 queues.
    #[arg(short = 'n', long, value_name = "N", default_value = "60000")]
    messages: usize,
    #[command(flatten)]
    telling: Telling,
}

pub(super) fn run(arguments: ClusterArguments) -> anyhow::Result<ExitCode> {
    let ClusterArguments { nodes, sessions, messages, telling } = arguments;
    let program = find_primer()?;
    let sizes = nodes.into_iter().map(usize::from).collect();
    let stop = Stop::default();
    let scaling = ScalingBenchmark { program, sizes, sessions, messages, progress: !telling.quiet, stop: stop.clone() };
    telling.result(&run_until_stopped(&stop, move || scaling.run())??, true)
}
