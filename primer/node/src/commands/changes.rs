//! Changes to the definition of a queue or a log, as the commands that create and update them take these.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};

/// Fields of a definition with their new values. The other fields stay as they are.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DefinitionChanges(BTreeMap<String, Value>);

impl DefinitionChanges {
    /// Sets a field, if there is a value.
    pub fn set(&mut self, field: &str, value: Option<impl Serialize>) {
        self.0.extend(value.map(|value| (field.to_owned(), json!(value))));
    }

    /// Returns true if no field is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the changed definition. Each field is also read alone, so that an error names the field.
    pub(crate) fn apply<D: Serialize + DeserializeOwned>(self, base: &D) -> Result<D, String> {
        let mut all = json!(base).as_object().cloned().unwrap_or_default();
        for (field, value) in self.0 {
            if !all.contains_key(&field) {
                let known: Vec<&str> = all.keys().map(String::as_str).collect();
                return Err(format!("a definition has no field `{field}`: it has {}", known.join(", ")));
            }
            let value = if field == "groups" { merged(all.get(&field), value) } else { value };
            let alone = json!({ &field: value });
            serde_json::from_value::<D>(alone).map_err(|error| format!("`definition.{field}`: {error}"))?;
            all.insert(field, value);
        }
        serde_json::from_value(Value::Object(all)).map_err(|error| format!("`definition`: {error}"))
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
