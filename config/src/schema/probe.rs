//! Asks the type of a field what it accepts. serde has no reflection, but a type tells a deserializer what it expects.

use std::iter;

use serde::{
    Deserialize, Deserializer,
    de::{self, Expected, IntoDeserializer, Visitor, value::MapDeserializer},
    forward_to_deserialize_any,
};

use crate::values::quoted;

/// Form of a value, as far as the layers treat values differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Boolean,
    Integer,
    /// One of a few words, in which `-` is accepted for `_`.
    Word,
    Text,
    /// List, which a variable gives with commas or as TOML.
    List,
    /// Text that no message may show.
    Secret,
    /// List of secrets, which a variable gives by line.
    Secrets,
    /// Path of an existing file.
    File,
    /// List of tables, whose values are paths of existing files.
    Files,
    /// Path of an existing folder.
    Folder,
    /// Path that need not exist.
    NewPath,
    /// Permissions of a file, in octal.
    Mode,
}

impl Form {
    /// Forms that a newtype announces by its name.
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

/// Values that a field accepts. As an error, it ends the deserialization at that field.
#[derive(Debug, thiserror::Error)]
#[error("{allowed}")]
pub(super) struct Accepted {
    pub(super) form: Form,
    /// Allowed values, worded as the end of a sentence.
    pub(super) allowed: String,
}

impl de::Error for Accepted {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self { form: Form::Text, allowed: message.to_string() }
    }
}

/// Returns what the field of `T` at a path of nested structs accepts; `None` if there is no such field.
pub(super) fn accepted<T: for<'de> Deserialize<'de>>(path: &[&'static str]) -> Option<Accepted> {
    T::deserialize(Probe(path)).err()
}

/// Deserializer that has only the field at a path.
struct Probe<'p>(&'p [&'static str]);

impl IntoDeserializer<'_, Accepted> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Accepted;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Accepted> {
        match self.0 {
            [field, rest @ ..] => visitor.visit_map(MapDeserializer::new(iter::once((*field, Probe(rest))))),
            [] => self.deserialize_newtype_struct(Form::Text.name(), visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Accepted> {
        visitor.visit_some(self)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Accepted> {
        Err(Accepted { form: Form::Boolean, allowed: "true or false".to_owned() })
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, words: &[&str], _: V) -> Result<V::Value, Accepted> {
        let mut words = Vec::from_iter(words.iter().map(|word| quoted(word)));
        let last = words.pop().unwrap_or_default();
        Err(Accepted { form: Form::Word, allowed: format!("{} or {last}", words.join(", ")) })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &str, visitor: V) -> Result<V::Value, Accepted> {
        let form = Form::NAMED.into_iter().find(|form| form.name() == name).unwrap_or(Form::Text);
        Err(Accepted { form, allowed: (&visitor as &dyn Expected).to_string() })
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct
        map struct identifier ignored_any
    }
}
