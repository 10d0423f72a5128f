//! Queue and log settings. A setting is a field of a definition, described by its doc comment. Files, REST and the
//! command line all take its name, syntax and description from there.

use std::time::Duration;

use documented::DocumentedFields;
use primer_core::quantity;
use primer_diagnostic::Diagnostic;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error},
};
use serde_json::{Value, json};

/// Describes a setting.
#[derive(Debug, Clone)]
pub struct SettingInfo {
    /// The name used in files and JSON. The command-line option uses dashes instead of underscores.
    pub name: &'static str,
    /// The setting's meaning and allowed values, as a single line of Markdown.
    pub help: String,
    /// The default value, or `null` if the description explains it.
    pub default: Value,
}

/// The definition of a queue, log or bridge.
pub trait DefinitionSettings: Default + Serialize + DeserializeOwned + DocumentedFields {
    /// Describes all settings, in field order.
    #[must_use]
    fn describe() -> Vec<SettingInfo> {
        let defaults = json!(Self::default());
        let described = |(name, help): (&&'static str, &&str)| {
            Some(SettingInfo { name, help: help.replace('\n', " "), default: defaults.get(name)?.clone() })
        };
        Self::FIELD_NAMES.iter().zip(Self::FIELD_DOCS).filter_map(described).collect()
    }

    /// Checks a setting's name and the syntax of its value.
    ///
    /// # Errors
    /// Fails if the setting is unknown or its value is invalid. The message does not include the name.
    fn check_setting(name: &str, value: &Value) -> Result<(), Diagnostic> {
        if Self::FIELD_NAMES.contains(&name) {
            return Self::deserialize(json!({ name: value })).map(drop).map_err(|error| error.to_string().into());
        }
        Err(Diagnostic::new("unknown setting").with_hint(format!("valid settings: {}", Self::FIELD_NAMES.join(", "))))
    }
}

impl<D: Default + Serialize + DeserializeOwned + DocumentedFields> DefinitionSettings for D {}

/// Deserializes a number or string using `parse`. Both `null` and the keyword given in `none` mean no value.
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
    // An application may set a duration that is too long to be parsed back.
    let time = time.map(|time| time.min(quantity::TIME_MAX));
    to.serialize_str(&time.map_or_else(|| none.to_owned(), quantity::time_text))
}

fn count<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("invalid number {text:?}: expected a non-negative integer"))
}

/// Deserializes a size, mapping `unlimited` to the maximum.
pub(crate) fn size<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    Ok(read(from, "unlimited", quantity::size)?.unwrap_or(u64::MAX))
}

/// Deserializes a count or `unlimited`.
pub(crate) fn optional_count<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    read(from, "unlimited", count)
}

/// Deserializes a count, mapping `unlimited` to the maximum. A count too large for this platform is also treated as
/// unlimited.
pub(crate) fn count_or_max<'de, D: Deserializer<'de>>(from: D) -> Result<usize, D::Error> {
    Ok(optional_count(from)?.and_then(|count| count.try_into().ok()).unwrap_or(usize::MAX))
}

/// Deserializes a count or `auto`.
pub(crate) fn count_or_auto<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    read(from, "auto", count)
}

/// Serializes the maximum size as `null`.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
pub(crate) fn write_size<S: Serializer>(size: &u64, to: S) -> Result<S::Ok, S::Error> {
    (*size < u64::MAX).then_some(size).serialize(to)
}

/// Serializes the maximum count as `null`.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
pub(crate) fn write_count<S: Serializer>(count: &usize, to: S) -> Result<S::Ok, S::Error> {
    (*count < usize::MAX).then_some(count).serialize(to)
}

/// A duration, where `never` means zero.
pub(crate) mod time {
    use super::{Deserializer, Duration, Serializer, quantity, read, write_time};

    pub(crate) fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
        write_time(Some(*time), "never", to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        Ok(read(from, "never", quantity::time)?.unwrap_or_default())
    }
}

/// A duration or `never`.
pub(crate) mod time_or_never {
    use super::{Deserializer, Duration, Serializer, quantity, read, write_time};

    #[expect(clippy::ref_option, reason = "serde requires this signature")]
    pub(crate) fn serialize<S: Serializer>(time: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
        write_time(*time, "never", to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
        read(from, "never", quantity::time)
    }
}

/// A duration or `auto`.
pub(crate) mod time_or_auto {
    use super::{Deserializer, Duration, Serializer, quantity, read, write_time};

    #[expect(clippy::ref_option, reason = "serde requires this signature")]
    pub(crate) fn serialize<S: Serializer>(time: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
        write_time(*time, "auto", to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
        read(from, "auto", quantity::time)
    }
}
