//! `primer log-level`: the log level of a running broker.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::{
    control::{self, Channel, Target},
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
    #[command(flatten)]
    target: Target,
}

pub(crate) fn run(log: &Level) -> anyhow::Result<()> {
    let (command, fields) = match &log.level {
        Some(level) => ("setLevel", json!({"level": level, "seconds": log.duration.as_secs()})),
        None => ("getLevel", json!({})),
    };
    control::tell(&log.target, &Channel { name: "logging", about: "the log" }, command, &fields, |data| {
        let rest = data["seconds"].as_u64().map_or_else(String::new, |seconds| format!(" for {seconds} s"));
        format!("the log level is {}{rest}\n", data["level"].as_str().unwrap_or_default())
    })
}
