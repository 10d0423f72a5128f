//! `primer log-level`: the log level of a running broker.

use std::time::Duration;

use clap::Args;
use primer_admin::logging::{GetLevel, LogLevel};

use crate::{
    control::{self, Target},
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
    let present = match log.level.clone() {
        Some(level) => control::call(&log.target, &LogLevel { level, seconds: Some(log.duration.as_secs()) }),
        None => control::call(&log.target, &GetLevel {}),
    }?;
    control::print(&log.target, &present, |LogLevel { level, seconds }| {
        let rest = seconds.map_or_else(String::new, |seconds| format!(" for {seconds} s"));
        format!("the log level is {level}{rest}\n")
    })
}
