//! `primer rule check`: reads and compiles scripts locally.

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, bail};
use clap::Args;
use primer_diagnostic::Diagnostic;
use primer_mapping::{Host, LoadError, LoadErrors, Rule, RuleStage, Ruleset, SCRIPT_BYTES_MAX};
use serde_json::{Value, json};

use crate::{
    control::write,
    table::{Align, TextTable, plain},
    units,
};

/// Options of `primer rule check`.
#[derive(Debug, Args)]
pub(crate) struct CheckRuleArgs {
    /// Script files, or directories of .rhai files. All scripts are checked together.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(check: &CheckRuleArgs) -> anyhow::Result<ExitCode> {
    let files = read(&check.files)?;
    let checked = Ruleset::load(&Host::new(), &files);
    if check.json {
        write(format!("{}\n", json(&checked)).as_bytes())?;
    }
    match checked {
        Ok(rules) if check.json => drop(rules),
        Ok(rules) => {
            warn(&rules);
            write(table(&rules).as_bytes())?;
        }
        Err(wrong) => {
            if !check.json {
                eprintln!("{wrong}\n\nerror: {}", sum(&wrong));
            }
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the warnings of a set of rules.
pub(super) fn warn(rules: &Ruleset) {
    rules.warnings().iter().for_each(|warning| crate::report::warning(warning.to_string()));
}

/// Returns the number of errors in words: `found 2 errors`.
pub(super) fn sum(LoadErrors(wrong): &LoadErrors) -> String {
    match wrong.len() {
        1 => "found 1 error".to_owned(),
        count => format!("found {count} errors"),
    }
}

/// Reads files, and the scripts in directories. Returns the name and the text of each file.
pub(super) fn read(paths: &[PathBuf]) -> anyhow::Result<Vec<(String, String)>> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let cannot = || format!("failed to read directory {}", path.display());
        let mut found = Vec::new();
        for entry in path.read_dir().with_context(cannot)? {
            let file = entry.with_context(cannot)?.path();
            if file.extension().is_some_and(|extension| extension == "rhai") {
                found.push(file);
            }
        }
        if found.is_empty() {
            bail!("no .rhai files found in {}", path.display());
        }
        found.sort_unstable();
        files.extend(found);
    }
    files.sort_unstable();
    files.dedup();
    files.iter().map(|file| read_script(file).with_context(|| format!("failed to read {}", file.display()))).collect()
}

pub(super) fn script_too_large() -> Diagnostic {
    Diagnostic::new(format!("script exceeds the maximum size of {SCRIPT_BYTES_MAX} bytes"))
        .with_hint("split it into several scripts")
}

fn read_script(path: &Path) -> anyhow::Result<(String, String)> {
    let mut text = Vec::new();
    File::open(path)?.take(SCRIPT_BYTES_MAX as u64 + 1).read_to_end(&mut text)?;
    if text.len() > SCRIPT_BYTES_MAX {
        bail!(script_too_large());
    }
    let text = String::from_utf8(text).map_err(|error| {
        let good = error.utf8_error().valid_up_to();
        let line = error.as_bytes().iter().take(good).filter(|byte| **byte == b'\n').count() + 1;
        Diagnostic::new(format!("line {line} is not valid UTF-8")).with_hint("save the file with UTF-8 encoding")
    })?;
    Ok((path.to_string_lossy().into_owned(), text))
}

fn json(checked: &Result<Ruleset, LoadErrors>) -> Value {
    let errors_json = |errors: &[LoadError]| -> Vec<Value> {
        let error_json = |error: &LoadError| {
            let LoadError { file, line, column, message, hint, text } = error;
            json!({"file": file, "line": line, "column": column, "message": message, "hint": hint, "text": text})
        };
        errors.iter().map(error_json).collect()
    };
    match checked {
        Err(LoadErrors(wrong)) => json!({"rules": [], "errors": errors_json(wrong), "warnings": []}),
        Ok(set) => {
            let rules = set.rules().iter().map(|rule| {
                let limits = rule.limits();
                json!({
                    "id": rule.id(),
                    "source": rule.source().to_string(),
                    "silence_ms": silence_ms(rule),
                    "stage": stage(rule.stage()),
                    "script": rule.file(),
                    "line": rule.line(),
                    "timeout_ms": units::millis(limits.timeout),
                })
            });
            json!({"rules": rules.collect::<Vec<Value>>(), "errors": [], "warnings": errors_json(set.warnings())})
        }
    }
}

fn table(set: &Ruleset) -> String {
    if set.rules().is_empty() {
        return "no errors, but no rules are defined\nexample: rule(\"id\", \"topic/filter\", |msg| { ... });\n"
            .to_owned();
    }
    let mut table = TextTable::new(&[
        ("RULE", Align::Left),
        ("STAGE", Align::Left),
        ("SOURCE", Align::Left),
        ("TIMEOUT", Align::Right),
        ("SCRIPT", Align::Left),
    ]);
    for rule in set.rules() {
        let limits = rule.limits();
        table.row(vec![
            plain(rule.id()),
            stage(rule.stage()).to_owned(),
            super::source(&rule.source().to_string(), silence_ms(rule)),
            units::span(units::millis(limits.timeout)),
            format!("{}:{}", plain(rule.file()), rule.line()),
        ]);
    }
    table.print(None)
}

fn silence_ms(rule: &Rule) -> Option<u64> {
    rule.silence().map(|silence| units::millis(silence.after))
}

pub(super) const fn stage(stage: RuleStage) -> &'static str {
    match stage {
        RuleStage::Queued => "queued",
        RuleStage::Ingress => "ingress",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_output_lists_rules_limits_and_errors() {
        let script = "rule(\"a\", \"x/+\", #{ stage: \"ingress\", timeout: 5 }, |msg| { ok });";
        let set = Ruleset::load(&Host::new(), &[("f.rhai", script)]);
        let data = json(&set);
        assert_eq!((&data["rules"][0]["stage"], &data["rules"][0]["timeout_ms"]), (&json!("ingress"), &json!(5)));
        let lines = table(&set.unwrap());
        assert!(lines.ends_with("a     ingress  x/+        5 ms  f.rhai:1\n"), "{lines}");
        assert!(table(&Ruleset::default()).contains("no rule"));
        let wrong = Ruleset::load(&Host::new(), &[("f.rhai", "rule(\"a\", \"x/+\", |msg| { jsn(msg) });")]);
        let errors = &json(&wrong)["errors"];
        assert_eq!((&errors[0]["file"], &errors[0]["line"]), (&json!("f.rhai"), &json!(1)), "{errors}");
        assert_eq!(sum(&wrong.unwrap_err()), "found 1 error");
    }
}
