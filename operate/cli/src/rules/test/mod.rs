//! `primer rule test`: the dry run. Runs the scripts' rules locally on messages from a broker, a dump or standard
//! input. Outputs are counted and displayed, but nothing is published. Messages are processed one at a time, so only
//! the current message and the cases to show at the end are held in memory.

mod case;
mod cases;
mod dump;
mod history;
mod live;
mod stats;
mod stdin;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use anyhow::bail;
use clap::{ArgGroup, Args};
use primer_diagnostic::Diagnostic;
use primer_mapping::{
    Host, LookupTables, Ruleset,
    dry_run::{DryRun, DryRunInput},
};
use serde_json::{Map, Value};

use self::cases::Cases;
use super::check;
use crate::{
    control::{TargetArgs, write},
    units,
};

/// Options of `primer rule test`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
#[command(group(ArgGroup::new("source").required(true)))]
pub(crate) struct Test {
    /// Script files, or directories of .rhai files.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Replay the last N messages received by the running rules with the same IDs.
    #[arg(long, value_name = "N", group = "source", help_heading = "Messages",
        value_parser = clap::value_parser!(u64).range(1..))]
    last: Option<u64>,
    /// Replay the queued and retained messages in a dump from `primer backup --data`. Use `-` for standard input.
    #[arg(long, value_name = "DUMP", group = "source", help_heading = "Messages")]
    dump: Option<PathBuf>,
    /// Only replay messages from this queue in the dump.
    #[arg(long, value_name = "NAME", requires = "dump", help_heading = "Messages")]
    queue: Option<String>,
    /// Read messages from standard input, one JSON object per line: {"topic":"a/b","payload":...}.
    #[arg(long, group = "source", help_heading = "Messages")]
    stdin: bool,
    /// Treat each line of standard input as a raw payload published to this topic.
    #[arg(long, value_name = "TOPIC", requires = "stdin", help_heading = "Messages")]
    topic: Option<String>,
    /// Subscribe to live messages on the broker for this long (such as 30s or 5m).
    #[arg(long, value_name = "TIME", group = "source", value_parser = units::time, help_heading = "Messages")]
    live: Option<Duration>,
    /// Advance the clock by this much after the last message (such as 15m), to trigger silence rules and timers.
    #[arg(long, value_name = "TIME", value_parser = units::time)]
    then: Option<Duration>,
    /// Run only this rule.
    #[arg(long, value_name = "ID")]
    rule: Option<String>,
    /// Number of calls to show, starting with the first.
    #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 10)]
    cases: u64,
    /// Show all calls, as they happen.
    #[arg(long, conflicts_with = "cases")]
    all: bool,
    /// Show the variables at the end of each call, and the output of `print`.
    #[arg(long)]
    trace: bool,
    /// Directory of lookup tables. Defaults to the directory of the first FILE.
    #[arg(long, value_name = "DIR")]
    tables: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(test: &Test) -> anyhow::Result<ExitCode> {
    let files = check::read(&test.files)?;
    let host = Host::new().lookups(Arc::new(tables(test)?));
    let set = match Ruleset::load(&host, &files) {
        Ok(set) => set,
        Err(wrong) => {
            eprintln!("{wrong}\n");
            bail!("{}; no rules were run", check::sum(&wrong));
        }
    };
    check::warn(&set);
    if set.rules().is_empty() {
        bail!("no rules are defined in the given files");
    }
    if let Some(id) = &test.rule
        && set.rule(id).is_none()
    {
        let known: Vec<&str> = set.rules().iter().map(|rule| rule.id()).collect();
        bail!(
            Diagnostic::new(format!("rule {id:?} not found"))
                .with_hint(format!("available rules: {}", known.join(", ")))
        );
    }
    let shown = if test.all { u64::MAX } else { test.cases };
    let mut cases = Cases::new(shown, test.all, test.target.json);
    let mut run = DryRun::new(&set, test.rule.as_deref());
    let fed = feed(test, &set, &mut |given| {
        run.is_traced = test.trace && cases.wants_more();
        cases.of(|observe| run.take(&given, observe))
    });
    let fed = fed.and_then(|()| match test.then {
        Some(time) => {
            let end_unix_ms = run.now_unix_ms().saturating_add(units::millis(time));
            cases.of(|observe| run.pass_time(end_unix_ms, observe))
        }
        None => Ok(()),
    });
    // Show the results even on error, since the messages before an invalid line were processed.
    print(&run, &cases, test.target.json)?;
    fed?;
    let (calls, failures) =
        run.stats().fold((0, 0), |(calls, failures), (_, stats)| (calls + stats.calls, failures + stats.failed()));
    if calls == 0 {
        crate::report::warning("no messages matched any rule");
        return Ok(ExitCode::FAILURE);
    }
    Ok(if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Passes the messages of the selected source to `take`.
fn feed(test: &Test, set: &Ruleset, take: &mut dyn FnMut(DryRunInput<'_>) -> anyhow::Result<()>) -> anyhow::Result<()> {
    if let Some(last) = test.last {
        return history::feed(&test.target, set, test.rule.as_deref(), last, take);
    }
    if let Some(file) = &test.dump {
        return dump::feed(file, test.queue.as_deref(), take);
    }
    if let Some(time) = test.live {
        return live::feed(&test.target, set, test.rule.as_deref(), time, take);
    }
    stdin::feed(&mut std::io::stdin().lock(), test.topic.as_deref(), take)
}

/// Reads the lookup tables.
fn tables(test: &Test) -> anyhow::Result<LookupTables> {
    let script_directory = || {
        let first = test.files.first().map(PathBuf::as_path).unwrap_or(Path::new("."));
        let directory = if first.is_dir() { Some(first) } else { first.parent() };
        directory.filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new(".")).to_path_buf()
    };
    let lookups = LookupTables::in_directory(test.tables.clone().unwrap_or_else(script_directory));
    let mut wrong = Vec::new();
    for reload in lookups.reload_if_changed() {
        if let Err(error) = reload.result {
            wrong.push(
                Diagnostic::from(error).context(format!("failed to load lookup table {}", reload.file.display())),
            );
        }
    }
    if test.tables.is_some() && !wrong.is_empty() {
        let message = Vec::from_iter(wrong.iter().map(|error| error.message.as_str())).join("; ");
        bail!(Diagnostic { message, hint: wrong.into_iter().find_map(|error| error.hint) });
    }
    // The script directory may contain other files that are not tables.
    wrong.into_iter().for_each(crate::report::warning);
    Ok(lookups)
}

/// Prints the statistics, and the cases that are not printed yet.
fn print(run: &DryRun<'_>, cases: &Cases, is_json: bool) -> anyhow::Result<()> {
    if is_json {
        let rules: Map<String, Value> =
            run.stats().map(|(rule, stats)| (rule.id().to_owned(), stats.to_json(rule))).collect();
        let cases = cases.remaining_json();
        let seen = run.seen();
        return write(format!("{cases},\"messages\":{seen},\"rules\":{}}}\n", Value::Object(rules)).as_bytes());
    }
    let mut all: Vec<String> = run.stats().map(|(rule, stats)| stats::to_text(rule, stats)).collect();
    all.extend(Some(cases.to_text()).filter(|cases| !cases.is_empty()));
    write(all.join("\n").as_bytes())
}
