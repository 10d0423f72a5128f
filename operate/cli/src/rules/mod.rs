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

use crate::{confirmation::Destructive, control::Target, table::plain, units};

/// Commands of `primer rule`.
#[derive(Debug, Subcommand)]
pub(crate) enum Rules {
    /// Check scripts for syntax errors, unknown functions, invalid options and message loops. Runs offline.
    Check(check::Check),
    /// Dry-run scripts against sample or real messages and show what the rules would do.
    Test(Box<test::Test>),
    /// List rules and scripts.
    Ls(show::Ls),
    /// Print a script's source.
    Show(script::Show),
    /// Upload and activate a script. If it has errors, the current version stays active.
    Apply(script::Apply),
    /// Roll a script back to an earlier version.
    Rollback(script::Rollback),
    /// Delete a script and its rules. Unprocessed messages stay in their queues.
    Rm(Destructive<script::Rm>),
    /// Reload the rules directory. Exits with status 1 if any script has errors.
    Reload(Plain),
    /// Show call counts, failures, outputs and timing for each rule.
    Stats(show::Stats),
    /// Trace upcoming rule calls, including their variables and outputs.
    Trace(trace::Watch),
    /// Show or reset a rule's stored state.
    State(Destructive<state::StateArgs>),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Plain {
    #[command(flatten)]
    target: Target,
}

pub(crate) fn run(rules: Rules) -> anyhow::Result<ExitCode> {
    match rules {
        Rules::Check(check) => return check::run(&check),
        Rules::Test(test) => return test::run(&test),
        Rules::Ls(ls) => show::rules(ls)?,
        Rules::Show(show) => script::show(&show)?,
        Rules::Apply(apply) => script::apply(&apply)?,
        Rules::Rollback(rollback) => script::rollback(&rollback)?,
        Rules::Rm(rm) => script::rm(rm)?,
        Rules::Reload(Plain { target }) => return script::reload(&target),
        Rules::Stats(stats) => show::stats(&stats)?,
        Rules::Trace(watch) => return trace::run(&watch),
        Rules::State(look) => state::run(look)?,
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
