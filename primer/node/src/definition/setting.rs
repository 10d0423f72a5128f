//! Settings of queues and logs. A setting is a field of a definition, and its doc comment describes it. Files, REST and
//! the command line all get its name, its syntax and its description from there.

use std::time::Duration;

use documented::DocumentedFields;
use primer_core::quantity;
use primer_diagnostic::Diagnostic;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error},
};
use serde_json::{Value, json};

/// Description of a setting.
#[derive(Debug, Clone)]
pub struct Setting {
    /// Name in files and in JSON. The option of the command line has dashes in place of underscores.
    pub name: &'static str,
    /// Meaning and values, in Markdown on one line.
    pub help: String,
    /// Default value; `null` if the description names it.
    pub default: Value,
}

/// Definition of a queue, a log or a bridge.
pub trait Settings: Default + Serialize + DeserializeOwned + DocumentedFields {
    /// Returns the descriptions of all settings, in the order of the fields.
    #[must_use]
    fn describe() -> Vec<Setting> {
        let defaults = json!(Self::default());
        let described = |(name, help): (&&'static str, &&str)| {
            Some(Setting { name, help: help.replace('\n', " "), default: defaults.get(name)?.clone() })
        };
        Self::FIELD_NAMES.iter().zip(Self::FIELD_DOCS).filter_map(described).collect()
    }

    /// Checks the name of a setting and the syntax of its value.
    ///
    /// # Errors
    /// The setting is unknown, or its value is invalid. The message does not repeat the name.
    fn check_setting(name: &str, value: &Value) -> Result<(), Diagnostic> {
        if Self::FIELD_NAMES.contains(&name) {
            return Self::deserialize(json!({ name: value })).map(drop).map_err(|error| error.to_string().into());
        }
        Err(Diagnostic::new("unknown setting").with_hint(format!("valid settings: {}", Self::FIELD_NAMES.join(", "))))
    }
}

impl<D: Default + Serialize + DeserializeOwned + DocumentedFields> Settings for D {}

/// Reads a number or a text with `parse`. The word `none` and `null` stand for no value.
fn read<'de, T, D: Deserializer<'de>>(
    from: D,
    none: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, D::Error> {
    let text = match Value::deserialize(from)? {
        Value::Null => return Ok(None),
        Value::String(text) if text == none => return Ok(None),
        Value::String(text) => text,
        other => other.to_string(),
    };
    parse(&text).map(Some).map_err(|why| D::Error::custom(format!("{why}, or `{none}`")))
}

fn write_time<S: Serializer>(time: Option<Duration>, none: &str, to: S) -> Result<S::Ok, S::Error> {
    // A program may set a time that is too long to be read again.
    let time = time.map(|time| time.min(quantity::TIME_MAX));
    to.serialize_str(&time.map_or_else(|| none.to_owned(), quantity::time_text))
}

fn count<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("invalid number {text:?}: expected a non-negative integer"))
}

/// Reads a size, or `unlimited` as the highest one.
pub(crate) fn size<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    Ok(read(from, "unlimited", quantity::size)?.unwrap_or(u64::MAX))
}

/// Reads a count, or `unlimited`.
pub(crate) fn optional_count<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    read(from, "unlimited", count)
}

/// Reads a count, or `unlimited` as the highest one. A number from a wider processor is no limit either.
pub(crate) fn count_or_max<'de, D: Deserializer<'de>>(from: D) -> Result<usize, D::Error> {
    Ok(optional_count(from)?.and_then(|count| count.try_into().ok()).unwrap_or(usize::MAX))
}

/// Reads a count, or `auto`.
pub(crate) fn count_or_auto<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    read(from, "auto", count)
}

/// Writes the highest size as `null`.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
pub(crate) fn write_size<S: Serializer>(size: &u64, to: S) -> Result<S::Ok, S::Error> {
    (*size < u64::MAX).then_some(size).serialize(to)
}

/// Writes the highest count as `null`.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
pub(crate) fn write_count<S: Serializer>(count: &usize, to: S) -> Result<S::Ok, S::Error> {
    (*count < usize::MAX).then_some(count).serialize(to)
}

/// A time; `never` is zero.
pub(crate) mod time {
    use super::{Deserializer, Duration, Serializer, quantity, read, write_time};

    pub(crate) fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
        write_time(Some(*time), "never", to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        Ok(read(from, "never", quantity::time)?.unwrap_or_default())
    }
}

/// A time, or `never`.
pub(crate) mod time_or_never {
    use super::{Deserializer, Duration, Serializer, quantity, read, write_time};

    #[expect(clippy::ref_option, reason = "serde calls it so")]
    pub(crate) fn serialize<S: Serializer>(time: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
        write_time(*time, "never", to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
        read(from, "never", quantity::time)
    }
}

/// A time, or `auto`.
pub(crate) mod time_or_auto {
    use super::{Deserializer, Duration, Serializer, quantity, read, write_time};

    #[expect(clippy::ref_option, reason = "serde calls it so")]
    pub(crate) fn serialize<S: Serializer>(time: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
        write_time(*time, "auto", to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
        read(from, "auto", quantity::time)
    }
}
