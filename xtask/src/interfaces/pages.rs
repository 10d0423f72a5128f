//! Finds names in the book. Tests keep the pages for commands, settings, metrics and rules equal to the code.

use super::{Names, code_spans, split_list};

/// Returns the code span at the start of a table row or list item, and the rest of the line.
fn entry(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("| `").or_else(|| line.strip_prefix("- `"))?.split_once('`')
}

/// Adds the commands, their options, and the number of their positional arguments.
pub(super) fn add_commands(names: &mut Names, page: &str) {
    // The shared options precede the first command.
    let mut command = "primer";
    let mut arguments = 0;
    for line in page.lines() {
        if line.starts_with("##") {
            command = line.trim_start_matches(['#', ' ']);
            arguments = 0;
            names.add_owner(command);
        } else if let Some((usage, _)) = entry(line) {
            if usage.starts_with('-') {
                let options = usage.split([' ', ',', '[', '=', '.']).filter(|word| word.starts_with('-'));
                options.for_each(|option| names.add(command, option, ""));
            } else {
                arguments += 1;
                names.add(command, &format!("argument {arguments}"), "");
            }
        }
    }
}

/// Adds the configuration keys. Their environment variables are derived from them.
pub(super) fn add_settings(names: &mut Names, page: &str) {
    let mut table = "";
    for line in page.lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            table = heading.trim_matches('`');
        } else if let Some((key, _)) = entry(line) {
            names.add(table, key, "");
        }
    }
}

pub(super) fn add_metrics(names: &mut Names, page: &str) {
    page.lines().filter_map(entry).for_each(|(metric, _)| names.add_owner(metric));
}

/// Adds the functions with their numbers of arguments, the properties, and the options of `rule`.
pub(super) fn add_rule_functions(names: &mut Names, page: &str) {
    for line in page.lines() {
        let Some((usage, rest)) = entry(line) else { continue };
        if line.starts_with('|') {
            names.add("rule()", usage, "");
        } else if let Some((function, parameters)) = usage.split_once('(') {
            let count = split_list(parameters.trim_end_matches(')')).count();
            names.add(&format!("{function}()"), function, &format!("arity {count}"));
        } else if rest.starts_with(':') {
            names.add_owner(usage);
        }
    }
}

/// Adds the topics that start with `$`. No generated page lists them, so this relies on the hand-written pages.
pub(super) fn add_topics(names: &mut Names, page: &str) {
    let spans = page.lines().flat_map(code_spans);
    spans.filter(|span| span.starts_with('$')).for_each(|topic| names.add_owner(topic));
}
