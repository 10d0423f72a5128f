//! `primer rule trace`: shows a broker's upcoming rule calls, step by step.

use std::{process::ExitCode, time::Duration};

use anyhow::bail;
use clap::Args;
use primer_core::topic::check_filter;
use primer_mapping::commands::TraceRules;

use super::call;
use crate::{
    control::{self, TargetArgs, print},
    units,
};

/// Maximum time in seconds for which the broker waits.
const SECONDS_MAX: u64 = 300;

/// Options of `primer rule trace`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct TraceRuleArgs {
    /// Rule ID. Defaults to all rules.
    rule: Option<String>,
    /// Trace only messages whose topic matches this filter.
    #[arg(short, long, value_name = "FILTER")]
    topic: Option<String>,
    /// Maximum number of calls, 1 to 100.
    #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 10,
        value_parser = clap::value_parser!(u8).range(1..=100))]
    calls: u8,
    /// How long to wait for calls (such as 30s or 2m), up to 5 minutes.
    #[arg(long, value_name = "TIME", value_parser = units::time, default_value = "30")]
    seconds: Duration,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(watch: &TraceRuleArgs) -> anyhow::Result<ExitCode> {
    let seconds = watch.seconds.as_millis().div_ceil(1000);
    let Some(seconds) = u64::try_from(seconds).ok().filter(|seconds| (1..=SECONDS_MAX).contains(seconds)) else {
        bail!("`--seconds` must be between 1 and {SECONDS_MAX}, got {seconds}");
    };
    if let Some(filter) = &watch.topic
        && let Err(why) = check_filter(filter)
    {
        bail!("invalid topic filter {filter:?}: {why}");
    }
    let request = TraceRules {
        rule: watch.rule.clone(),
        topic: watch.topic.clone(),
        calls: Some(watch.calls.into()),
        seconds: Some(seconds),
    };
    let traced = control::call(&watch.target, &request)?;
    print(&watch.target, &traced, |traced| {
        let calls = (1_u64..).zip(&traced.calls).map(|(number, traced_call)| call::shown(number, traced_call) + "\n");
        calls.chain([control::missing_nodes(&traced.missing)]).collect()
    })?;
    if traced.calls.is_empty() {
        crate::report::warning(format!("no matching rule calls within {seconds} s"));
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}
