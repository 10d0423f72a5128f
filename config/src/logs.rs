//! Definitions of logs, `[logs.NAME]`.

use std::path::Path;

use primer::LogDefinition;
use primer_core::quantity;
use serde::{Deserialize, de::IntoDeserializer};
use toml::{Spanned, Table, Value, de::DeValue};

use crate::{
    problem::{Origin, Problems, line_of},
    queues::table_key,
};

const KEYS: [&str; 18] = [
    "bind",
    "age_max",
    "age_max_ms",
    "bytes_max",
    "messages_max",
    "copies",
    "replication",
    "sync",
    "when_blocked",
    "key",
    "by_key",
    "at_most_once",
    "deliveries_max",
    "lease",
    "lease_ms",
    "prefetch",
    "explicit_ack",
    "groups",
];

/// Definition of a log, and its place in the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogRule {
    pub(crate) definition: LogDefinition,
    /// Lines with the keys as they were given.
    pub(crate) given: Vec<String>,
    pub(crate) origin: Origin,
}

pub(crate) fn read(
    file: &Path,
    text: &str,
    table: &Spanned<DeValue<'_>>,
    problems: &mut Problems,
) -> Vec<(String, LogRule)> {
    let origin = |at: usize| Origin::file(file, line_of(text, at));
    let Some(logs) = table.get_ref().as_table().filter(|logs| logs.values().all(|log| log.get_ref().is_table())) else {
        problems.fault(
            &origin(table.span().start),
            "logs",
            "each log is a table, [logs.NAME]; the level of messages is in [log]",
        );
        return Vec::new();
    };
    let mut rules = Vec::new();
    for (name, fields) in logs {
        let at = name.span().start;
        let name = name.get_ref().as_ref();
        let mut all = Table::new();
        let mut given = Vec::new();
        for (field, value) in fields.get_ref().as_table().into_iter().flatten() {
            let value =
                Value::deserialize(value.clone().into_deserializer()).map_err(|error| error.message().to_owned());
            given.extend(value.as_ref().map(|value| format!("{} = {value}", field.get_ref())));
            match value.and_then(|value| read_field(field.get_ref(), value)) {
                Ok(one) => all.extend(one),
                Err(why) => problems.fault(
                    &origin(field.span().start),
                    format!("{}.{}", table_key("logs", name), field.get_ref()),
                    why,
                ),
            }
        }
        let mut definition = LogDefinition::deserialize(all).unwrap_or_default();
        definition.age_max.take_if(|_| given.iter().any(|line| line == r#"age_max = "never""#));
        match definition.check(name) {
            Ok(()) => rules.push((name.to_owned(), LogRule { definition, given, origin: origin(at) })),
            Err(error) => problems.fault(&origin(at), table_key("logs", name), error.why),
        }
    }
    rules
}

/// Checks one key, and returns it without units.
fn read_field(field: &str, value: Value) -> Result<Table, String> {
    let number = |number: u128| Value::Integer(number.try_into().unwrap_or(i64::MAX));
    let (field, value) = match (field, value) {
        ("age_max", Value::String(text)) if text == "never" => return Ok(Table::new()),
        ("age_max", Value::String(text)) => ("age_max_ms", number(quantity::time(&text)?.as_millis())),
        ("age_max", _) => return Err(r#"it is a time such as "7d" or "12h", or "never""#.to_owned()),
        ("lease", Value::String(text)) if text == "never" => return Ok(Table::new()),
        ("lease", Value::String(text)) => ("lease_ms", number(quantity::time(&text)?.as_millis())),
        ("lease", _) => return Err(r#"it is a time such as "30s" or "5m", or "never""#.to_owned()),
        ("bytes_max", Value::String(text)) => (field, number(quantity::size(&text)?.into())),
        (_, value) if KEYS.contains(&field) => (field, value),
        _ => return Err(format!("there is no such key; there are {}", KEYS.join(", "))),
    };
    let one = Table::from_iter([(field.to_owned(), value)]);
    let definition = LogDefinition::deserialize(one.clone()).map_err(|error| error.message().trim().to_owned())?;
    definition.check("log").map(|()| one).map_err(|error| error.why)
}
