//! Typed access to the fields of one command. Errors name a field that is missing, invalid or unknown, and the allowed
//! values.

use std::{ops::RangeInclusive, sync::Arc};

use serde_json::{Map, Value};

/// Rights of the client that has sent a command.
pub trait Caller: Send + Sync + std::fmt::Debug {
    /// Returns true if the client may read messages of this topic.
    fn may_read(&self, topic: &str) -> bool;
}

/// Fields of one command. [`finish`](Self::finish) refuses fields that no call has read.
#[derive(Debug)]
pub struct Fields {
    pub(crate) left: Map<String, Value>,
    known: Vec<&'static str>,
    /// `None` for a caller that may read all topics.
    pub(crate) caller: Option<Arc<dyn Caller>>,
}

impl Fields {
    /// Wraps the fields of a command without its name.
    #[must_use]
    pub const fn new(left: Map<String, Value>) -> Self {
        Self { left, known: Vec::new(), caller: None }
    }

    pub(crate) fn of_caller(self, caller: Option<Arc<dyn Caller>>) -> Self {
        Self { caller, ..self }
    }

    /// Takes a field of any type; `null` counts as missing.
    pub fn any(&mut self, name: &'static str) -> Option<Value> {
        self.known.push(name);
        self.left.remove(name).filter(|value| !value.is_null())
    }

    /// Takes a required string.
    ///
    /// # Errors
    /// Fails if the field is missing or not a string.
    pub fn text(&mut self, name: &'static str) -> Result<String, String> {
        self.text_if_any(name)?.ok_or_else(|| format!("`{name}` is missing: a text"))
    }

    /// Takes an optional string.
    ///
    /// # Errors
    /// Fails if the field is not a string.
    pub fn text_if_any(&mut self, name: &'static str) -> Result<Option<String>, String> {
        match self.any(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(other) => Err(format!("`{name}` is to be a text, and is {other}")),
        }
    }

    /// Takes an optional whole number within `range`.
    ///
    /// # Errors
    /// Fails if the field is not a whole number within `range`.
    pub fn number_if_any(&mut self, name: &'static str, range: &RangeInclusive<u64>) -> Result<Option<u64>, String> {
        let Some(given) = self.any(name) else { return Ok(None) };
        match given.as_u64().filter(|number| range.contains(number)) {
            Some(number) => Ok(Some(number)),
            None if *range.end() == u64::MAX => {
                Err(format!("`{name}` is to be a whole number, {} at least, and is {given}", range.start()))
            }
            None => Err(format!("`{name}` is to be {} to {}, and is {given}", range.start(), range.end())),
        }
    }

    /// Takes an optional count from 1 to `max`, with a default.
    ///
    /// # Errors
    /// Fails if the field is not a whole number in this range.
    pub fn count(&mut self, name: &'static str, default: usize, max: usize) -> Result<usize, String> {
        let given = self.number_if_any(name, &(1..=max as u64))?;
        Ok(given.and_then(|given| usize::try_from(given).ok()).unwrap_or(default))
    }

    /// Takes an object; empty if the field is missing.
    ///
    /// # Errors
    /// Fails if the field is not an object.
    pub fn object(&mut self, name: &'static str) -> Result<Map<String, Value>, String> {
        match self.any(name) {
            None => Ok(Map::new()),
            Some(Value::Object(object)) => Ok(object),
            Some(other) => Err(format!("`{name}` is to be an object, and is {other}")),
        }
    }

    /// Takes a boolean; false if the field is missing.
    ///
    /// # Errors
    /// Fails if the field is not a boolean.
    pub fn flag(&mut self, name: &'static str) -> Result<bool, String> {
        match self.any(name) {
            None => Ok(false),
            Some(Value::Bool(flag)) => Ok(flag),
            Some(other) => Err(format!("`{name}` is to be true or false, and is {other}")),
        }
    }

    /// Checks that all fields have been read.
    ///
    /// # Errors
    /// Fails if a field is left. The error names this field and the known fields.
    pub fn finish(self) -> Result<(), String> {
        let Some(unknown) = self.left.keys().next() else { return Ok(()) };
        let known: Vec<String> = self.known.iter().map(|name| format!("`{name}`")).collect();
        let allowed = if known.is_empty() { "it has none".to_owned() } else { format!("it has {}", known.join(", ")) };
        Err(format!("there is no field `{unknown}` in this command: {allowed}"))
    }
}
