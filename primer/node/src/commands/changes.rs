//! Changes to a queue's or log's definition, as accepted by the create and update commands.

use std::collections::BTreeMap;

use primer_diagnostic::{Context, Diagnostic};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::definition::setting::DefinitionSettings;

/// Settings to change, with their new values. Omitted settings are left unchanged.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DefinitionChanges(pub BTreeMap<String, Value>);

impl DefinitionChanges {
    /// Returns the changed definition. `null` returns a setting to its default.
    pub(crate) fn apply<D: DefinitionSettings>(self, base: &D) -> Result<D, Diagnostic> {
        let mut all = json!(base);
        let defaults = json!(D::default());
        for (name, value) in self.0 {
            let value = match value {
                Value::Null => defaults[&name].clone(),
                _ if name == "groups" => merged(all.get(&name), value),
                _ => value,
            };
            D::check_setting(&name, &value).with_context(|| format!("`{name}`"))?;
            all[name] = value;
        }
        D::deserialize(all).context("invalid `definition`")
    }
}

/// Merges the settings of some groups into those of all groups. As in a JSON merge patch (RFC 7396), `null` removes a
/// setting or a whole group.
fn merged(known: Option<&Value>, changes: Value) -> Value {
    let Value::Object(changes) = changes else { return changes };
    let mut all = known.and_then(Value::as_object).cloned().unwrap_or_default();
    for (name, change) in changes {
        let value = merged(all.get(&name), change);
        if value.is_null() || value.as_object().is_some_and(Map::is_empty) {
            all.remove(&name);
        } else {
            all.insert(name, value);
        }
    }
    Value::Object(all)
}
