//! Queue definitions by name pattern (`[queues."PATTERN"]`), read from the configuration file or a separate file.

use std::path::Path;

use primer::Definition;
use primer_core::queue::name;
use toml::{Spanned, de::DeValue};

use crate::{
    definitions::DefinitionTable,
    problem::{Problems, ValueOrigin, line_of},
    values::quoted,
};

/// Definition for the queues whose names match a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueRule {
    /// A queue name or name pattern.
    pub pattern: String,
    /// Definition applied to matching queues.
    pub definition: Definition,
    /// Where the rule is defined.
    pub origin: ValueOrigin,
}

/// Reads a file's `queues` table, skipping invalid definitions.
pub(crate) fn read(file: &Path, text: &str, table: &Spanned<DeValue<'_>>, problems: &mut Problems) -> Vec<QueueRule> {
    let origin = |at: usize| ValueOrigin::file(file, line_of(text, at));
    let Some(values) = table.get_ref().as_table() else {
        problems.fault(&origin(table.span().start), "queues", "must be a table, such as [queues.NAME]");
        return Vec::new();
    };
    let mut rules = Vec::new();
    for (pattern, value) in values {
        let at = pattern.span().start;
        let pattern = pattern.get_ref().as_ref();
        let key = key_of(pattern);
        if let Err(why) = name::check_pattern(pattern) {
            problems.fault(&origin(at), &key, format!("invalid queue name or pattern: {why}"));
            continue;
        }
        let Some(fields) = value.get_ref().as_table() else {
            problems.fault(&origin(at), &key, format!("must be a table, such as [{key}]"));
            continue;
        };
        let table = DefinitionTable { file, text, name: key, at, settings: fields };
        let definition = table.read::<Definition>(problems);
        match definition.check() {
            Ok(()) => rules.push(QueueRule { pattern: pattern.to_owned(), definition, origin: origin(at) }),
            Err(error) => table.report(error.field, error.why, problems),
        }
    }
    rules
}

/// Returns the key for a pattern, quoted if TOML requires it.
pub(crate) fn key_of(pattern: &str) -> String {
    table_key("queues", pattern)
}

/// Returns the full name of a table in a section.
pub(crate) fn table_key(section: &str, pattern: &str) -> String {
    let is_bare = !pattern.is_empty() && pattern.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    if is_bare { format!("{section}.{pattern}") } else { format!("{section}.{}", quoted(pattern)) }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::{Flags, QueueRule, testing::FakeMachine};

    use super::*;

    fn read(text: &str) -> Result<Vec<QueueRule>, String> {
        let flags = Flags { queues: Some("q.toml".into()), ..Flags::default() };
        let settings = FakeMachine::default().file("q.toml", text).load(&flags).map_err(|faults| faults.to_string())?;
        Ok(settings.effective.queues().cloned().collect())
    }

    #[test]
    fn sample_file_is_valid_and_shows_defaults() {
        let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("queues.toml")).unwrap();
        let queues = read(&text).unwrap();
        let of = |wanted: &str| queues.iter().find(|rule| rule.pattern == wanted).map(|rule| rule.definition.clone());
        assert_eq!(of("#"), Some(Definition::default()));
        assert_eq!(of("$dead/#"), Some(Definition::dead_letters()));
        assert_eq!(of("jobs").map(|jobs| jobs.max_deliveries), Some(5));
        assert_eq!(queues.len(), 5);
        let serde_json::Value::Object(fields) = serde_json::to_value(Definition::default()).unwrap() else {
            panic!("a definition must serialize to an object");
        };
        for field in fields.keys() {
            assert!(text.contains(&format!("{field} =")), "the sample is missing {field}");
        }
    }

    #[test]
    fn errors_show_line_number_and_allowed_values() {
        for (text, words) in [
            (
                "[queues.a]\nmax_messages = 7\noverflow = \"drop\"",
                &["q.toml:3", "drop_oldest", "queues.a.overflow"][..],
            ),
            ("[queues.a]\nmesages_max = 7", &["q.toml:2", "a.mesages_max", "max_messages"]),
            ("[queues.a]\n\nmax_messages = \"many\"", &["q.toml:3", "many", "a.max_messages"]),
            ("[queues.a]\nttl_ms = \"1h\"", &["q.toml:2", "queues.a.ttl_ms: unknown setting"]),
            ("[queues.a]\nttl = 5\npriority = 10", &["q.toml:3: queues.a.priority: must be between 0 and 9, got 10"]),
            ("[queues.a]\nbind = [\"x/#/y\"]", &["q.toml:2", "x/#/y"]),
            ("\n[queues.\"a//b\"]", &["q.toml:2: queues.\"a//b\": ", "contain \"//\""]),
            ("[queue.a]", &["q.toml:1: queue: ", "[queues.NAME]"]),
            ("[queues.a]\nmax_messages = ", &["q.toml:2"]),
            ("[queues.a]\n[queues.a]", &["q.toml:2", "duplicate"]),
            ("[queues.a]\nmax_messages = -1", &["q.toml:2", "-1"]),
        ] {
            let why = read(text).unwrap_err();
            assert!(words.iter().all(|word| why.contains(word)), "{text}: {why}");
        }
        assert!(read("").unwrap().is_empty());
    }
}
