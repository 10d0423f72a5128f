//! Human-readable output for a broker's rules, scripts and statistics.

use std::{collections::BTreeMap, fmt::Write as _};

use clap::Args;
use primer_mapping::{
    RuleStats,
    commands::{GetStats, ListRules, RuleList, RuleRow, RuleStatus, Script},
};
use serde::Serialize;

use super::micros;
use crate::{
    control::{self, TargetArgs, missing_nodes},
    table::{Align, TextTable, plain},
    units,
};

/// Options of `primer rule ls`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct ListRulesArgs {
    /// Show one node instead of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

/// Options of `primer rule stats`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct RuleStatsArgs {
    /// Rule ID. Defaults to all rules.
    rule: Option<String>,
    #[command(flatten)]
    scope: ListRulesArgs,
}

/// JSON of `primer rule stats`.
#[derive(Serialize)]
struct FlatStats<'f> {
    rules: BTreeMap<&'f str, FlatStatus<'f>>,
    missing: &'f [String],
}

/// Figures of a rule, with the counters among them.
#[derive(Serialize)]
struct FlatStatus<'f> {
    #[serde(flatten)]
    stats: &'f RuleStats,
    waiting: Option<u64>,
    is_resting: bool,
    last_failure: Option<&'f str>,
    missing_fields: &'f [primer_mapping::MissingField],
}

pub(super) fn rules(ListRulesArgs { node, target }: ListRulesArgs) -> anyhow::Result<()> {
    control::show(&target, &ListRules { node }, list_rules)
}

/// Returns the tables of all rules and scripts, with all warnings and errors.
fn list_rules(list: &RuleList) -> String {
    let mut shown = rules_table(&list.rules);
    if !list.scripts.is_empty() {
        shown.push('\n');
        shown.push_str(&scripts_table(&list.scripts));
    }
    if let Some(directory) = &list.directory {
        let _ = writeln!(shown, "\ndirectory: {}", plain(directory));
    }
    if !list.tables.is_empty() {
        let _ = writeln!(shown, "tables: {}", super::names(&list.tables));
    }
    for warning in &list.warnings {
        let _ = write!(shown, "\nwarning: {warning}\n");
    }
    for error in list.scripts.iter().filter_map(|script| script.error.as_ref()).chain(&list.table_errors) {
        let _ = write!(shown, "\nerror: {error}\n");
    }
    format!("{shown}{}", missing_nodes(&list.missing))
}

fn rules_table(rules: &[RuleRow]) -> String {
    if rules.is_empty() {
        return "no rules loaded\nhint: run `primer rule apply FILE`, or start the broker with `--rules DIR`\n"
            .to_owned();
    }
    let mut table = TextTable::new(&[
        ("RULE", Align::Left),
        ("STAGE", Align::Left),
        ("SOURCE", Align::Left),
        ("SCRIPT", Align::Left),
        ("CALLS", Align::Right),
        ("FAILED", Align::Right),
        ("WAITING", Align::Right),
    ]);
    for rule in rules {
        table.row(vec![
            plain(&rule.id),
            rule.stage.clone(),
            super::source(&rule.source, rule.silence_ms),
            format!("{}:{}", plain(&rule.script), rule.line),
            units::count(rule.status.stats.calls),
            failed(&rule.status.stats),
            waiting(&rule.status) + if rule.status.is_resting { " (suspended)" } else { "" },
        ]);
    }
    table.print(None)
}

fn scripts_table(scripts: &[Script]) -> String {
    let mut table = TextTable::new(&[
        ("SCRIPT", Align::Left),
        ("ACTIVE", Align::Right),
        ("FROM", Align::Left),
        ("AGE", Align::Right),
        ("VERSIONS", Align::Left),
    ]);
    for script in scripts {
        let active = script.versions.iter().find(|version| Some(version.version) == script.active);
        let numbers: Vec<String> = script.versions.iter().map(|version| version.version.to_string()).collect();
        table.row(vec![
            plain(&script.name),
            script.active.map_or_else(|| "-".to_owned(), |number| number.to_string()),
            active.map_or("-", |version| &version.from).to_owned(),
            units::age(active.map(|version| version.time)),
            numbers.join(" "),
        ]);
    }
    table.print(None)
}

/// Prints the statistics of rules.
pub(super) fn stats(RuleStatsArgs { rule, scope }: &RuleStatsArgs) -> anyhow::Result<()> {
    let all = control::call(&scope.target, &GetStats { rule: rule.clone(), node: scope.node.clone() })?;
    let flat = all.rules.iter().map(|(id, RuleStatus { waiting, is_resting, stats, last_failure, missing_fields })| {
        let last_failure = last_failure.as_deref();
        (&**id, FlatStatus { stats, waiting: *waiting, is_resting: *is_resting, last_failure, missing_fields })
    });
    control::print(&scope.target, &FlatStats { rules: flat.collect(), missing: &all.missing }, |_| {
        let text = match rule {
            None => status(&all.rules),
            Some(_) => all.rules.iter().map(|(id, status)| rule_details(id, status)).collect(),
        };
        format!("{text}{}", missing_nodes(&all.missing))
    })
}

fn status(rules: &BTreeMap<String, RuleStatus>) -> String {
    if rules.is_empty() {
        return rules_table(&[]);
    }
    let mut table = TextTable::new(&[
        ("RULE", Align::Left),
        ("CALLS", Align::Right),
        ("FAILED", Align::Right),
        ("DROPPED", Align::Right),
        ("DEAD", Align::Right),
        ("OUTPUTS", Align::Right),
        ("OPERATIONS", Align::Right),
        ("MEAN", Align::Right),
        ("MAX", Align::Right),
        ("WAITING", Align::Right),
    ]);
    for (id, status) in rules {
        let stats = &status.stats;
        let [operations, mean, max] = call_costs(stats).unwrap_or_else(|| ["-"; 3].map(str::to_owned));
        table.row(vec![
            plain(id),
            units::count(stats.calls),
            failed(stats),
            units::count(stats.dropped),
            units::count(stats.dead),
            units::count(stats.outputs),
            operations,
            mean,
            max,
            waiting(status),
        ]);
    }
    let missing = rules.iter().flat_map(|(id, status)| status.missing_fields.iter().map(move |field| (id, field)));
    let mut shown = table.print(None);
    shown.extend(missing.map(|(id, field)| format!("warning: rule {id:?}, {field}\n")));
    shown
}

/// Returns all statistics of one rule.
fn rule_details(rule: &str, status: &RuleStatus) -> String {
    let stats = &status.stats;
    let mut shown = format!("rule {}\n", plain(rule));
    let mut line = |name: &str, value: String| {
        let _ = writeln!(shown, "  {name:<17} {value}");
    };
    line("calls", units::count(stats.calls));
    line("ok", units::count(stats.ok));
    line("dropped", units::count(stats.dropped));
    line("retried", units::count(stats.retried));
    line("dead", units::count(stats.dead));
    line("refused", units::count(stats.refused));
    line("passed", units::count(stats.passed));
    line("outputs", units::count(stats.outputs));
    let rare = [
        ("outputs refused", stats.outputs_refused),
        ("commits failed", stats.commits_failed),
        ("while suspended", stats.rested),
    ];
    for (name, count) in rare.into_iter().filter(|(_, count)| *count > 0) {
        line(name, units::count(count));
    }
    for (reason, count) in stats.failures.iter().filter(|(_, count)| **count > 0) {
        line(&format!("failed: {}", reason.replace('_', " ")), units::count(*count));
    }
    if let Some([operations, mean, max]) = call_costs(stats) {
        line("operations/call", operations);
        line("mean time", mean);
        line("max time", max);
    }
    line("waiting", waiting(status));
    if let Some(failure) = &status.last_failure {
        line("last failure", plain(failure));
    }
    for field in &status.missing_fields {
        line("missing field", field.to_string());
    }
    shown
}

fn failed(stats: &RuleStats) -> String {
    units::count(stats.failures.values().sum())
}

/// Returns the mean operations, the mean time and the longest time of a call; `None` before the first call.
fn call_costs(stats: &RuleStats) -> Option<[String; 3]> {
    let mean = |sum: u64| sum as f64 / stats.calls as f64;
    let operations = units::count(mean(stats.operations).round() as u64);
    (stats.calls > 0).then(|| [operations, micros(mean(stats.micros)), micros(stats.micros_max as f64)])
}

fn waiting(status: &RuleStatus) -> String {
    status.waiting.map_or_else(|| "-".to_owned(), units::count)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn busy() -> RuleStatus {
        let failures = [("error".to_owned(), 1), ("fan_out".to_owned(), 0)].into();
        let stats = RuleStats {
            calls: 4,
            ok: 3,
            dead: 1,
            outputs: 3,
            operations: 401,
            micros: 120,
            micros_max: 1500,
            failures,
            ..RuleStats::default()
        };
        RuleStatus {
            waiting: Some(1200),
            is_resting: false,
            stats,
            last_failure: Some("3:5: error: no".to_owned()),
            missing_fields: Vec::new(),
        }
    }

    #[test]
    fn list_shows_rules_scripts_and_warnings() {
        let data = json!({
            "rules": [{"id": "units", "stage": "queued", "source": "yard/+", "script": "u.rhai", "line": 8,
                "on_error": "Retry", "timeout_ms": 9, "targets": [], "is_resting": false,
                "stats": busy().stats, "waiting": null}],
            "scripts": [{"name": "u.rhai", "active": 2, "error": "u.rhai:1:1: no", "versions": [
                {"version": 1, "from": "applied", "time": 0, "bytes": 9},
                {"version": 2, "from": "file", "time": u64::MAX, "bytes": 9}]}],
            "tables": ["devices"], "table_errors": [], "warnings": ["two rules see it"], "directory": "rules",
        });
        let shown = list_rules(&from_value(data).unwrap());
        let lines: Vec<String> =
            shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines[1], "units queued yard/+ u.rhai:8 4 1 -");
        assert_eq!(lines[4], "u.rhai 2 file 0 ms 1 2");
        for line in ["directory: rules", "tables: devices", "warning: two rules see it", "error: u.rhai:1:1: no"] {
            assert!(lines.iter().any(|known| known == line), "missing {line:?} in {shown}");
        }
        assert!(list_rules(&RuleList::default()).contains("primer rule apply"));
    }

    #[test]
    fn stats_show_per_call_averages() {
        let new = RuleStatus { waiting: None, stats: RuleStats::default(), ..busy() };
        let all = status(&[("units".to_owned(), busy()), ("new".to_owned(), new)].into());
        let lines: Vec<String> =
            all.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines[1..], ["new 0 0 0 0 0 - - - -", "units 4 1 0 1 3 100 30 µs 1.5 ms 1,200"]);
        let shown = rule_details("units", &busy());
        assert!(shown.contains("failed: error     1\n") && !shown.contains("fan out"), "{shown}");
        assert!(shown.contains("last failure      3:5: error: no\n"), "{shown}");
    }
}
