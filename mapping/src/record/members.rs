//! Access to a record's fields, with validation of names, types and ranges.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use primer_core::queue::name;
use serde_json::{Map, Value, json};

/// Why a JSON value is not a valid message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The value is not an object.
    #[error("message must be a JSON object such as {{\"topic\":\"a/b\",\"payload\":\"21.5\"}}, got {0}")]
    NoObject(String),
    /// The object has unknown fields.
    #[error("unknown field {names}, expected one of: {}", allowed.join(", "))]
    Unknown {
        /// Names of the unknown fields.
        names: String,
        /// Names of the allowed fields.
        allowed: &'static [&'static str],
    },
    /// A required field is missing.
    #[error("missing field {0:?}")]
    Missing(&'static str),
    /// Two mutually exclusive fields are both present.
    #[error("fields {0:?} and {1:?} cannot be used together")]
    Conflict(&'static str, &'static str),
    /// A field is too long for an MQTT property.
    #[error("field {0:?} must be at most 65,535 bytes long")]
    TooLong(&'static str),
    /// A field has an invalid value.
    #[error("field {member:?} must be {allowed}, got {is}")]
    Bad {
        /// The field's name.
        member: &'static str,
        /// The offending value, truncated if it is long.
        is: String,
        /// Description of the allowed values.
        allowed: String,
    },
}

/// A JSON object that contains only allowed fields.
pub(super) struct RecordFields<'v>(&'v Map<String, Value>);

impl<'v> RecordFields<'v> {
    pub(super) fn of(value: &'v Value, allowed: &'static [&'static str]) -> Result<Self, RecordError> {
        let Value::Object(all) = value else { return Err(RecordError::NoObject(shown(value))) };
        let unknown: Vec<String> =
            all.keys().filter(|name| !allowed.contains(&&***name)).map(|name| format!("{name:?}")).collect();
        if unknown.is_empty() {
            return Ok(Self(all));
        }
        Err(RecordError::Unknown { names: unknown.join(", "), allowed })
    }

    pub(super) fn get(&self, name: &str) -> Option<&'v Value> {
        self.0.get(name)
    }

    pub(super) fn text(&self, name: &'static str) -> Result<Option<&'v str>, RecordError> {
        self.get(name).map(|value| value.as_str().ok_or_else(|| bad(name, value, "a string"))).transpose()
    }

    pub(super) fn number(&self, name: &'static str, least: u64, most: u64) -> Result<Option<u64>, RecordError> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let number = value.as_u64().filter(|number| (least..=most).contains(number));
        let allowed = || {
            if most == u64::MAX { "a non-negative integer".to_owned() } else { format!("between {least} and {most}") }
        };
        number.map(Some).ok_or_else(|| bad(name, value, allowed()))
    }

    pub(super) fn queue(&self, member: &'static str) -> Result<Option<Arc<str>>, RecordError> {
        let Some(queue) = self.text(member)? else { return Ok(None) };
        let wrong = |error| bad(member, &json!(queue), format!("a valid queue name ({error})"));
        name::check(queue).map(|()| Some(queue.into())).map_err(wrong)
    }

    pub(super) fn base64(&self, name: &'static str) -> Result<Option<Vec<u8>>, RecordError> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        STANDARD.decode(text).map(Some).map_err(|error| bad(name, &json!(text), format!("base64 ({error})")))
    }

    /// Returns a field's bytes, from either a string under `name` or base64 under `packed`.
    pub(super) fn bytes(&self, name: &'static str, packed: &'static str) -> Result<Option<Vec<u8>>, RecordError> {
        match (self.text(name)?, self.base64(packed)?) {
            (Some(_), Some(_)) => Err(RecordError::Conflict(name, packed)),
            (text, bytes) => Ok(bytes.or_else(|| text.map(|text| text.as_bytes().to_vec()))),
        }
    }
}

pub(super) fn bad(member: &'static str, is: &Value, allowed: impl Into<String>) -> RecordError {
    RecordError::Bad { member, is: shown(is), allowed: allowed.into() }
}

/// Formats a value for an error message, truncating it if it is long.
fn shown(value: &Value) -> String {
    const BYTES_MAX: usize = 100;
    let mut text = value.to_string();
    if text.len() > BYTES_MAX {
        text.truncate(text.floor_char_boundary(BYTES_MAX));
        text.push_str("...");
    }
    text
}
