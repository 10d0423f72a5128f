//! Reads `[logs.NAME]` definitions.

use std::path::Path;

use primer::LogDefinition;
use toml::{Spanned, de::DeValue};

use crate::{
    definitions::DefinitionTable,
    problem::{Problems, ValueOrigin, hinted, line_of},
    queues::table_key,
};

/// A log definition and its location in the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogRule {
    pub(crate) definition: LogDefinition,
    pub(crate) origin: ValueOrigin,
}

pub(crate) fn read(
    file: &Path,
    text: &str,
    table: &Spanned<DeValue<'_>>,
    problems: &mut Problems,
) -> Vec<(String, LogRule)> {
    let origin = |at: usize| ValueOrigin::file(file, line_of(text, at));
    let Some(logs) = table.get_ref().as_table().filter(|logs| logs.values().all(|log| log.get_ref().is_table())) else {
        problems.fault(
            &origin(table.span().start),
            "logs",
            hinted("each log must be a table, such as [logs.NAME]", "to configure logging, use [log] instead"),
        );
        return Vec::new();
    };
    let mut rules = Vec::new();
    for (name, fields) in logs {
        let at = name.span().start;
        let name = name.get_ref().as_ref();
        let Some(settings) = fields.get_ref().as_table() else { continue };
        let table = DefinitionTable { file, text, name: table_key("logs", name), at, settings };
        let definition = table.read::<LogDefinition>(problems);
        match definition.check(name) {
            Ok(()) => rules.push((name.to_owned(), LogRule { definition, origin: origin(at) })),
            Err(error) => table.report(error.field, error.why, problems),
        }
    }
    rules
}
