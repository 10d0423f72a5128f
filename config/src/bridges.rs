//! Reads `[bridges.NAME]` definitions, reporting the line of each error, and writes them as TOML.

use std::{collections::BTreeMap, path::Path};

use primer::frontend::definitions::DefinitionKind;
use primer_bridge::{BridgeDefinition, Lazy, Mapping};
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use toml::{Spanned, de::DeValue};

use crate::{
    definitions::toml_to_json,
    problem::{Problems, ValueOrigin, did_you_mean, hinted, line_of},
    queues::table_key,
    site,
    suggestion::nearest,
};

/// Keys that hold a list of mappings.
pub(crate) const DIRECTIONS: [&str; 2] = ["out", "in"];

/// Keys that are written first. The rest follow in alphabetical order.
const LEADING: [&str; 4] = ["enabled", "address", "topic", "to"];

/// Operator-friendly replacements for the type names in serde's errors.
const TYPES: [(&str, &str); 9] = [
    ("expected usize", "expected a non-negative integer"),
    ("expected u16", "expected an integer from 0 to 65535"),
    ("expected u8", "expected a small non-negative integer"),
    ("expected f64", "expected a number"),
    ("expected a boolean", "expected true or false"),
    ("expected a sequence", "expected a list"),
    ("expected path string", "expected a quoted path"),
    ("expected struct Lazy", r#"expected a table such as { messages = 10, age = "5m", idle = "60s" }"#),
    ("unknown variant", "unknown value"),
];

/// A bridge definition and its location in the configuration.
#[derive(Debug, Clone)]
pub(crate) struct BridgeRule {
    pub(crate) definition: BridgeDefinition,
    pub(crate) origin: ValueOrigin,
    /// Locations of the keys that were set, and of mappings such as `out[0]`.
    pub(crate) places: BTreeMap<String, ValueOrigin>,
}

struct BridgeReader<'r> {
    file: &'r Path,
    text: &'r str,
    /// Full name of the table.
    table: String,
    places: BTreeMap<String, ValueOrigin>,
    problems: &'r mut Problems,
}

/// Reads a file's `bridges` table. Bridges with errors are skipped.
pub(crate) fn read(
    file: &Path,
    text: &str,
    table: &Spanned<DeValue<'_>>,
    problems: &mut Problems,
) -> Vec<(String, BridgeRule)> {
    let origin = |at: usize| ValueOrigin::file(file, line_of(text, at));
    let Some(bridges) = table.get_ref().as_table().filter(|all| all.values().all(|bridge| bridge.get_ref().is_table()))
    else {
        problems.fault(&origin(table.span().start), "bridges", "each bridge must be a table, such as [bridges.NAME]");
        return Vec::new();
    };
    let mut rules = Vec::new();
    for (name, fields) in bridges {
        let origin = origin(name.span().start);
        let name = name.get_ref().as_ref();
        let reader = BridgeReader { file, text, table: table_key("bridges", name), places: BTreeMap::new(), problems };
        rules.extend(reader.read(name, fields.get_ref(), origin).map(|rule| (name.to_owned(), rule)));
    }
    rules
}

impl BridgeReader<'_> {
    fn read(mut self, name: &str, fields: &DeValue<'_>, origin: ValueOrigin) -> Option<BridgeRule> {
        let faults = self.problems.faults.len();
        let mut all = Map::new();
        for (key, value) in fields.as_table()? {
            let place = self.origin(key.span().start);
            let key = key.get_ref().as_ref();
            let read = if DIRECTIONS.contains(&key) {
                self.mappings(key, value.get_ref())
            } else {
                toml_to_json(value).and_then(|value| check_key(key, &value).map(|()| value))
            };
            match read {
                Ok(value) => all.extend([(key.to_owned(), value)]),
                Err(why) => self.problems.fault(&place, format!("{}.{key}", self.table), why),
            }
            self.places.insert(key.to_owned(), place);
        }
        if self.problems.faults.len() > faults {
            return None;
        }
        let mut definition = BridgeDefinition::deserialize(Value::Object(all))
            .map_err(|error| self.problems.fault(&origin, &self.table, error.to_string()))
            .ok()?;
        if let Err(error) = definition.check(name) {
            let place = error.mapping.map_or_else(|| error.key.to_owned(), |at| format!("{}[{at}]", error.key));
            let key = if error.key == "name" { self.table } else { format!("{}.{}", self.table, error.key) };
            self.problems.fault(
                self.places.get(&place).unwrap_or(&origin),
                key,
                Diagnostic { message: error.why, hint: error.hint },
            );
            return None;
        }
        definition.resolve_files(self.file.parent().unwrap_or(Path::new("")));
        Some(BridgeRule { definition, origin, places: self.places })
    }

    /// Reads the mappings for one direction, and reports errors in their keys.
    fn mappings(&mut self, direction: &str, list: &DeValue<'_>) -> Result<Value, Diagnostic> {
        let table = format!("{}.{direction}", self.table);
        let mut all = Vec::new();
        let wrong = || {
            hinted(
                "must be an array of tables",
                format!("define each mapping as [[{table}]] with `topic = \"FILTER\"`"),
            )
        };
        for (index, mapping) in list.as_array().ok_or_else(wrong)?.iter().enumerate() {
            let fields = mapping.get_ref().as_table().ok_or_else(wrong)?;
            let place = self.origin(mapping.span().start);
            let faults = self.problems.faults.len();
            let mut entry = Map::new();
            for (key, value) in fields {
                let place = self.origin(key.span().start);
                let key = key.get_ref().as_ref();
                match toml_to_json(value).and_then(|value| check_mapping_key(key, &value).map(|()| value)) {
                    Ok(value) => entry.extend([(key.to_owned(), value)]),
                    Err(why) => self.problems.fault(&place, format!("{table}.{key}"), why),
                }
            }
            if !entry.contains_key("topic") && self.problems.faults.len() == faults {
                let message = hinted("missing required setting", "add a topic filter, such as `topic = \"sensors/#\"`");
                self.problems.fault(&place, format!("{table}.topic"), message);
            }
            self.places.insert(format!("{direction}[{index}]"), place);
            all.push(Value::Object(entry));
        }
        Ok(all.into())
    }

    fn origin(&self, at: usize) -> ValueOrigin {
        ValueOrigin::file(self.file, line_of(self.text, at))
    }
}

/// Validates the name of a bridge setting and the type of its value.
///
/// # Errors
/// The error lists the allowed keys or values, and never includes a secret.
pub fn check_key(key: &str, value: &Value) -> Result<(), Diagnostic> {
    check_name(key, &BridgeDefinition::default()).map_err(|why| {
        let is_mapping_key = blank_mapping().is_some_and(|blank| check_name(key, &blank).is_ok());
        if is_mapping_key {
            hinted("only valid in a mapping", "move the setting into an `out` or `in` mapping")
        } else {
            why
        }
    })?;
    if let Some(fields) = value.as_object().filter(|_| key == "lazy") {
        fields.keys().try_for_each(|key| check_name(key, &Lazy::default()).map_err(|why| why.context(key)))?;
    }
    match (BridgeDefinition::deserialize(json!({key: value})), key) {
        (Ok(_), _) => Ok(()),
        (Err(_), "password" | "sas_key") => Err("must be a quoted string".into()),
        (Err(_), "headers") => Err(r#"must be a table of strings, such as { Authorization = "Token ..." }"#.into()),
        (Err(error), _) => Err(humanize_serde_error(&error)),
    }
}

fn check_mapping_key(key: &str, value: &Value) -> Result<(), Diagnostic> {
    check_name(key, &blank_mapping()).map_err(|why| match check_name(key, &BridgeDefinition::default()) {
        Ok(()) => hinted("not valid in a mapping", "this is a bridge setting; move it above the first mapping"),
        Err(_) => why,
    })?;
    let mut mapping = json!({"topic": ""});
    mapping[key] = value.clone();
    Mapping::deserialize(mapping).map(drop).map_err(|error| humanize_serde_error(&error))
}

fn blank_mapping() -> Option<Mapping> {
    Mapping::deserialize(json!({"topic": ""})).ok()
}

/// Checks that `example` has a field named `key`.
fn check_name(key: &str, example: &impl Serialize) -> Result<(), Diagnostic> {
    let fields = serde_json::to_value(example).unwrap_or_default();
    let known: Vec<&str> = fields.as_object().into_iter().flat_map(Map::keys).map(String::as_str).collect();
    if known.contains(&key) {
        return Ok(());
    }
    // In mosquitto, many of these keys have a prefix.
    let bare = key.trim_start_matches("bridge_").trim_start_matches("remote_");
    Err(match nearest(bare, known.iter().copied()) {
        Some(meant) => did_you_mean("unknown setting", meant),
        None => hinted("unknown setting", format!("valid settings are {}", known.join(", "))),
    })
}

fn humanize_serde_error(error: &serde_json::Error) -> Diagnostic {
    TYPES.iter().fold(error.to_string(), |text, (name, words)| text.replace(name, words)).into()
}

/// Formats the keys that differ from their defaults as TOML tables, including the secrets in `definition`.
#[must_use]
pub fn to_toml(name: &str, definition: &BridgeDefinition) -> String {
    let key = DefinitionKind::Bridge.key(name);
    let value = site::escape(&key, &definition.to_keys().into());
    site::to_toml(&[(key, value)]).trim_start().to_owned()
}

/// Returns each key with its value as TOML, omitting keys that have no value.
pub(crate) fn pairs(keys: &Map<String, Value>) -> Vec<(&str, String)> {
    let shown = |key: &str, value: &Value| {
        let single = value.as_array().filter(|all| key == "address" && all.len() == 1).and_then(|all| all.first());
        site::format_value(key, single.unwrap_or(value))
    };
    let mut all: Vec<_> = keys.iter().filter_map(|(key, value)| Some((key.as_str(), shown(key, value)?))).collect();
    all.sort_by_key(|(key, _)| (LEADING.iter().position(|first| first == key).unwrap_or(LEADING.len()), *key));
    all
}

#[cfg(test)]
#[path = "bridges_tests.rs"]
mod tests;
