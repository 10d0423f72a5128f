//! Tables that define queues and logs.

use std::path::Path;

use primer::frontend::definitions::DefinitionSettings;
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, de::IntoDeserializer};
use serde_json::{Map, Value};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use crate::problem::{Problems, ValueOrigin, line_of};

/// A table in a configuration file, such as `[queues.jobs]`.
pub(crate) struct DefinitionTable<'t> {
    pub(crate) file: &'t Path,
    /// The contents of the whole file.
    pub(crate) text: &'t str,
    /// Full name of the table.
    pub(crate) name: String,
    /// Offset of the name in the text.
    pub(crate) at: usize,
    pub(crate) settings: &'t DeTable<'t>,
}

impl DefinitionTable<'_> {
    /// Builds the definition from the valid settings, and reports each invalid one.
    pub(crate) fn read<D: DefinitionSettings>(&self, problems: &mut Problems) -> D {
        let mut valid = Map::new();
        for (name, value) in self.settings {
            let name = name.get_ref().as_ref();
            match toml_to_json(value).and_then(|value| D::check_setting(name, &value).map(|()| value)) {
                Ok(value) => drop(valid.insert(name.to_owned(), value)),
                Err(why) => self.report(name, why, problems),
            }
        }
        D::deserialize(Value::Object(valid)).unwrap_or_default()
    }

    /// Reports an error at the setting's line, or at the table's line if the setting is absent.
    pub(crate) fn report(&self, setting: &str, why: impl Into<Diagnostic>, problems: &mut Problems) {
        let given = self.settings.keys().find(|key| **key.get_ref() == *setting);
        let at = given.map_or(self.at, |key| key.span().start);
        problems.fault(&ValueOrigin::file(self.file, line_of(self.text, at)), format!("{}.{setting}", self.name), why);
    }
}

pub(crate) fn toml_to_json(value: &Spanned<DeValue<'_>>) -> Result<Value, Diagnostic> {
    Value::deserialize(value.clone().into_deserializer()).map_err(|error| error.message().into())
}

/// Formats a definition's settings as TOML lines.
pub(crate) fn lines(definition: &impl DefinitionSettings) -> Vec<String> {
    let settings = serde_json::json!(definition);
    let as_toml = |(name, value): (&String, &Value)| Some(format!("{name} = {}", toml::Value::try_from(value).ok()?));
    settings.as_object().into_iter().flatten().filter_map(as_toml).collect()
}
