//! `primer log-level`: shows or changes the log level of a running broker and its cluster.

use std::time::Duration;

use clap::Args;
use primer_broker::commands::logging::{GetLevel, LogLevels, SetLevel};

use crate::{
    control::{self, TargetArgs, missing_nodes},
    table::plain,
    units,
};

/// Options of `primer log-level`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct LogLevelArgs {
    /// New level: error, warn, info, debug, trace, or a filter such as primer_broker=debug. If omitted, show the
    /// current level.
    level: Option<String>,
    /// How long to keep the new level, such as 5m or 2h (maximum 1d).
    #[arg(long = "for", value_name = "TIME", value_parser = units::time, default_value = "10m")]
    duration: Duration,
    /// Only apply to this node instead of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(log: &LogLevelArgs) -> anyhow::Result<()> {
    let node = log.node.clone();
    let seconds = Some(log.duration.as_secs());
    match log.level.clone() {
        Some(level) => control::show(&log.target, &SetLevel { level, seconds, node }, describe),
        None => control::show(&log.target, &GetLevel { node }, describe),
    }
}

fn describe(all: &LogLevels) -> String {
    let rest = |seconds: Option<u64>| seconds.map_or_else(String::new, |seconds| format!(" for {seconds} s"));
    let mut lines = vec![format!("log level: {}{}\n", all.level, rest(all.seconds))];
    for (node, remote) in &all.other_nodes {
        lines.push(format!("node {}: {}{}\n", plain(node), remote.level, rest(remote.seconds)));
    }
    lines.push(missing_nodes(&all.missing));
    lines.concat()
}
