//! Discovers what a field's type accepts. serde has no reflection, but a type does tell the deserializer what it
//! expects.

use std::iter;

use serde::{
    Deserialize, Deserializer,
    de::{self, Expected, IntoDeserializer, Visitor, value::MapDeserializer},
    forward_to_deserialize_any,
};

use crate::values::quoted;

/// The kinds of value that the configuration layers treat differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Boolean,
    Integer,
    /// One of a fixed set of keywords, in which `-` is accepted for `_`.
    Word,
    Text,
    /// A list. In an environment variable, it is comma-separated or written as TOML.
    List,
    /// A string that must never appear in messages.
    Secret,
    /// A list of secrets. In an environment variable, there is one per line.
    Secrets,
    /// Path of an existing file.
    File,
    /// A list of tables whose values are paths of existing files.
    Files,
    /// Path of an existing directory.
    Folder,
    /// Path that need not exist.
    NewPath,
    /// File permissions, in octal.
    Mode,
}

impl Form {
    /// Forms that a newtype identifies through its name.
    const NAMED: [Self; 10] = [
        Self::Integer,
        Self::Text,
        Self::List,
        Self::Secret,
        Self::Secrets,
        Self::File,
        Self::Files,
        Self::Folder,
        Self::NewPath,
        Self::Mode,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Boolean => "Boolean",
            Self::Integer => "Integer",
            Self::Word => "Word",
            Self::Text => "Text",
            Self::List => "List",
            Self::Secret => "Secret",
            Self::Secrets => "Secrets",
            Self::File => "File",
            Self::Files => "Files",
            Self::Folder => "Folder",
            Self::NewPath => "NewPath",
            Self::Mode => "Mode",
        }
    }
}

/// The values that a field accepts. Returned as an error to stop deserialization at that field.
#[derive(Debug, thiserror::Error)]
#[error("{allowed}")]
pub(super) struct AcceptedValues {
    pub(super) form: Form,
    /// The allowed values, phrased to complete the sentence "must be ...".
    pub(super) allowed: String,
}

impl de::Error for AcceptedValues {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self { form: Form::Text, allowed: message.to_string() }
    }
}

/// Returns the values accepted by the nested field of `T` at `path`, or `None` if there is no such field.
pub(super) fn accepted<T: for<'de> Deserialize<'de>>(path: &[&'static str]) -> Option<AcceptedValues> {
    T::deserialize(FieldProbe(path)).err()
}

/// A deserializer that yields only the field at the given path.
struct FieldProbe<'p>(&'p [&'static str]);

impl IntoDeserializer<'_, AcceptedValues> for FieldProbe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for FieldProbe<'_> {
    type Error = AcceptedValues;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, AcceptedValues> {
        match self.0 {
            [field, rest @ ..] => visitor.visit_map(MapDeserializer::new(iter::once((*field, FieldProbe(rest))))),
            [] => self.deserialize_newtype_struct(Form::Text.name(), visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, AcceptedValues> {
        visitor.visit_some(self)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, _: V) -> Result<V::Value, AcceptedValues> {
        Err(AcceptedValues { form: Form::Boolean, allowed: "true or false".to_owned() })
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, words: &[&str], _: V) -> Result<V::Value, AcceptedValues> {
        let mut words = Vec::from_iter(words.iter().map(|word| quoted(word)));
        let last = words.pop().unwrap_or_default();
        Err(AcceptedValues { form: Form::Word, allowed: format!("{} or {last}", words.join(", ")) })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &str, visitor: V) -> Result<V::Value, AcceptedValues> {
        let form = Form::NAMED.into_iter().find(|form| form.name() == name).unwrap_or(Form::Text);
        Err(AcceptedValues { form, allowed: (&visitor as &dyn Expected).to_string() })
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct
        map struct identifier ignored_any
    }
}
