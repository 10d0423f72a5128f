//! `primer rule`: commands for mapping rules. `check` and `test` run the rules locally and usually don't need a broker.
//! The other commands send requests to a running broker.

mod call;
mod check;
mod diff;
mod script;
mod show;
mod state;
mod test;
mod trace;

use std::process::ExitCode;

use clap::{Args, Subcommand};

use crate::{confirmation::DestructiveArgs, control::TargetArgs, table::plain, units};

/// Commands of `primer rule`.
#[derive(Debug, Subcommand)]
pub(crate) enum RuleCommand {
    /// Check scripts for syntax errors, unknown functions, invalid options and message loops. Runs offline.
    Check(check::CheckRuleArgs),
    /// Dry-run scripts against sample or real messages and show what the rules would do.
    Test(Box<test::Test>),
    /// List rules and scripts.
    Ls(show::ListRulesArgs),
    /// Print a script's source.
    Show(script::ShowRuleArgs),
    /// Upload and activate a script. If it has errors, the current version stays active.
    Apply(script::ApplyRuleArgs),
    /// Roll a script back to an earlier version.
    Rollback(script::Rollback),
    /// Delete a script and its rules. Unprocessed messages stay in their queues.
    Rm(DestructiveArgs<script::RemoveRuleArgs>),
    /// Reload the rules directory. Exits with status 1 if any script has errors.
    Reload(RuleTargetArgs),
    /// Show call counts, failures, outputs and timing for each rule.
    Stats(show::RuleStatsArgs),
    /// Trace upcoming rule calls, including their variables and outputs.
    Trace(trace::TraceRuleArgs),
    /// Show or reset a rule's stored state.
    State(DestructiveArgs<state::StateArgs>),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct RuleTargetArgs {
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(rules: RuleCommand) -> anyhow::Result<ExitCode> {
    match rules {
        RuleCommand::Check(check) => return check::run(&check),
        RuleCommand::Test(test) => return test::run(&test),
        RuleCommand::Ls(ls) => show::rules(ls)?,
        RuleCommand::Show(show) => script::show(&show)?,
        RuleCommand::Apply(apply) => script::apply(&apply)?,
        RuleCommand::Rollback(rollback) => script::rollback(&rollback)?,
        RuleCommand::Rm(rm) => script::rm(rm)?,
        RuleCommand::Reload(RuleTargetArgs { target }) => return script::reload(&target),
        RuleCommand::Stats(stats) => show::stats(&stats)?,
        RuleCommand::Trace(watch) => return trace::run(&watch),
        RuleCommand::State(arguments) => state::run(arguments)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a list of names: `a`, `a, b`, or `none`.
fn names(all: &[String]) -> String {
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}

/// Returns the source of a rule for people: `sensors/+/temp`, or `sensors/+/temp silent for 10 m`.
fn source(source: &str, silence_ms: Option<u64>) -> String {
    let silence = silence_ms.map_or_else(String::new, |ms| format!(" silent for {}", units::span(ms)));
    format!("{}{silence}", plain(source))
}

/// Formats a number of microseconds: `85 µs`, `1.2 ms`, `3.4 s`.
fn micros(micros: f64) -> String {
    match micros {
        ..9.95 => format!("{micros:.1} µs"),
        ..999.5 => format!("{micros:.0} µs"),
        ..999_500.0 => format!("{:.1} ms", micros / 1e3),
        _ => format!("{:.1} s", micros / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_use_appropriate_unit() {
        for (number, wanted) in
            [(0.44, "0.4 µs"), (12.3, "12 µs"), (999.4, "999 µs"), (1234.0, "1.2 ms"), (2_500_000.0, "2.5 s")]
        {
            assert_eq!(micros(number), wanted);
        }
    }

    #[test]
    fn names_are_comma_separated_or_none() {
        assert_eq!(names(&["x".to_owned(), "y".to_owned()]), "x, y");
        assert_eq!(names(&[]), "none");
    }
}
