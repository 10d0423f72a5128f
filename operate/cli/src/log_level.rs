//! `primer log-level`: the log level of a running broker and its cluster.

use std::time::Duration;

use clap::Args;
use primer_broker::commands::logging::{GetLevel, LogLevels, SetLevel};

use crate::{
    control::{self, Target, missing_nodes},
    table::plain,
    units,
};

/// Options of `primer log-level`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Level {
    /// error, warn, info, debug, trace, or a filter such as primer_broker=debug.
    level: Option<String>,
    /// Time until the configured level returns: seconds, or 5m, 2h; a day at most.
    #[arg(long = "for", value_name = "TIME", value_parser = units::time, default_value = "10m")]
    duration: Duration,
    /// Name of one node, in place of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(crate) fn run(log: &Level) -> anyhow::Result<()> {
    let node = log.node.clone();
    let seconds = Some(log.duration.as_secs());
    match log.level.clone() {
        Some(level) => control::show(&log.target, &SetLevel { level, seconds, node }, describe),
        None => control::show(&log.target, &GetLevel { node }, describe),
    }
}

fn describe(all: &LogLevels) -> String {
    let rest = |seconds: Option<u64>| seconds.map_or_else(String::new, |seconds| format!(" for {seconds} s"));
    let mut lines = vec![format!("the log level is {}{}\n", all.level, rest(all.seconds))];
    for (node, one) in &all.other_nodes {
        lines.push(format!("at {}: {}{}\n", plain(node), one.level, rest(one.seconds)));
    }
    lines.push(missing_nodes(&all.missing));
    lines.concat()
}
