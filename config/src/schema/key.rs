//! Description of a key, taken from a field, and the reading of its values.

use std::{fmt, path::Path};

use confique::{
    Config,
    meta::{Field, FieldKind, LeafKind},
};
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize, de::IntoDeserializer};
use toml::{Spanned, Table, Value, de::DeValue};

use super::{
    flags::{FLAGS, Flag},
    probe::{self, Form},
};
use crate::{
    problem::hinted,
    values::{quoted, split_example},
};

/// Key of the configuration.
#[derive(Debug)]
pub struct Key {
    /// Name within the table.
    pub name: &'static str,
    /// Purpose of the key, in one or two sentences.
    pub doc: String,
    /// Allowed values, worded as the end of a sentence.
    pub allowed: String,
    /// Default value.
    pub default: Default,
    /// Option of `primer serve` that sets the key.
    pub flag: Option<&'static Flag>,
    /// Short name of the environment variable, in addition to the long name.
    pub variable: Option<&'static str>,
    /// True if a running broker applies a new value at a reload (SIGHUP).
    pub is_live: bool,
    /// What a reload leaves as it is, if the new value does not apply to everything at once.
    pub reload_note: Option<&'static str>,
    pub(crate) form: Form,
    /// Name of the struct's field in its parent: a table, or a part of a listener.
    pub(super) parent: &'static str,
    /// Deserializes a layer that has this key, and serializes it again.
    round_trip: fn(Value) -> Result<Value, String>,
}

/// Default of a key.
#[derive(Debug, Clone)]
pub enum Default {
    /// A value.
    Value(Value),
    /// No value.
    Nothing {
        /// Meaning of the missing value.
        means: &'static str,
        /// Example of a value, as TOML.
        example: &'static str,
    },
}

/// Raw value given for a key.
#[derive(Debug, Clone, Copy)]
pub enum Given<'a> {
    /// Text of a variable or of the command line. The key determines the type.
    Word(&'a str),
    /// Typed value of a TOML file.
    Toml(&'a DeValue<'a>),
}

/// Value that a key allows.
#[derive(Clone, PartialEq)]
pub struct Checked {
    /// The value for a struct. It may be a secret.
    pub(crate) exact: Value,
    /// The value for a user: in its usual spelling, and without secrets.
    pub(crate) shown: Value,
}

/// Omits secrets.
impl fmt::Debug for Checked {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.shown)
    }
}

impl Key {
    /// Describes a field of the struct that is the field `parent` of `C`; `None` for a nested struct.
    pub(super) fn of<C: Config<Layer: Serialize>>(parent: &'static str, field: &Field) -> Option<Self> {
        let FieldKind::Leaf { env, kind } = field.kind else { return None };
        let accepted = probe::accepted::<C::Layer>(&[parent, field.name])?;
        let item = |start| field.doc.iter().find_map(|line| line.trim().strip_prefix("- ")?.strip_prefix(start));
        let default = match kind {
            LeafKind::Required { default } => Default::Value(Value::try_from(default?).ok()?),
            LeafKind::Optional => Default::Nothing {
                means: item("Not set: ").unwrap_or_default(),
                example: item("Example: ").unwrap_or_default().trim_matches('`'),
            },
        };
        Some(Self {
            name: field.name,
            doc: first_paragraph(field.doc),
            allowed: accepted.allowed,
            default,
            flag: FLAGS.iter().find(|flag| flag.key.split_once('.') == Some((parent, field.name))),
            variable: env,
            is_live: item("Needs a restart.").is_none(),
            reload_note: item("On reload: "),
            form: accepted.form,
            parent,
            round_trip: round_trip::<C::Layer>,
        })
    }

    /// Returns true if the value must not be shown. A variable may then name a file that contains the value.
    #[must_use]
    pub const fn is_secret(&self) -> bool {
        matches!(self.form, Form::Secret | Form::Secrets)
    }

    /// Checks a raw value. Relative paths are resolved against `folder`.
    ///
    /// # Errors
    /// The key does not allow the value. The message names the value and the allowed values.
    pub fn read(&self, given: Given<'_>, folder: &Path) -> Result<Checked, Diagnostic> {
        let value = match given {
            Given::Word(word) => self.of_word(word)?,
            Given::Toml(value) => self.of_toml(value)?,
        };
        // An invitation to a cluster, or a URL with a login, may have been pasted into another key.
        let is_misplaced_secret = value.to_string().contains('@');
        let got = (!self.is_secret() && !is_misplaced_secret).then(|| describe(&value));
        let is_path = matches!(self.form, Form::File | Form::Folder | Form::NewPath);
        if is_path && value.as_str().is_some_and(|path| path.starts_with(['~', '$'])) {
            let message = mismatch("must not start with `~` or `$`", got.as_deref()).message;
            return Err(hinted(message, "write out the full path; in a file, you can also use `${HOME}`"));
        }
        self.check(self.normalized(value, folder)).map_err(|requirement| mismatch(&requirement, got.as_deref()))
    }

    /// Returns the error for a value that does not have the type of the key.
    pub(crate) fn malformed(&self, got: &str) -> Diagnostic {
        mismatch(&format!("must be {}", self.allowed), Some(got))
    }

    /// Returns the default value, if the key has one.
    pub(crate) fn default_value(&self) -> Option<Checked> {
        let Default::Value(value) = &self.default else { return None };
        self.check(value.clone()).ok()
    }

    /// Returns a layer that has only this key.
    pub(crate) fn layer(&self, value: Value) -> Value {
        let table = Table::from_iter([(self.name.to_owned(), value)]);
        Table::from_iter([(self.parent.to_owned(), table.into())]).into()
    }

    /// Checks a value. The error states the requirement, without the value.
    pub(crate) fn check(&self, exact: Value) -> Result<Checked, String> {
        let malformed = || format!("must be {}", self.allowed);
        // serde's own messages for these types speak of Rust.
        let has_own_message = !matches!(self.form, Form::Boolean | Form::Word);
        let layer = (self.round_trip)(self.layer(exact.clone()));
        let layer = layer.map_err(|message| if has_own_message { message } else { malformed() })?;
        let shown = layer.get(self.parent).and_then(|table| table.get(self.name)).ok_or_else(malformed)?;
        Ok(Checked { exact, shown: shown.clone() })
    }

    /// Gives a word the type of the key. A word that does not fit stays a text, which the key then refuses.
    fn of_word(&self, word: &str) -> Result<Value, Diagnostic> {
        Ok(match self.form {
            Form::Boolean => match word.to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" | "1" => true.into(),
                "false" | "no" | "off" | "0" => false.into(),
                _ => word.into(),
            },
            Form::Integer => word.parse().map_or_else(|_| word.into(), Value::Integer),
            Form::List | Form::Files if is_array(word) => {
                let array =
                    DeValue::parse(word).map_err(|error| format!("invalid list {word:?}: {}", error.message()))?;
                self.of_toml(array.get_ref())?
            }
            Form::List => Vec::from_iter(word.split(',').map(str::trim).filter(|item| !item.is_empty())).into(),
            // A password may contain any character except a line break.
            Form::Secrets => Vec::from_iter(word.lines()).into(),
            _ => word.into(),
        })
    }

    fn of_toml(&self, value: &DeValue<'_>) -> Result<Value, Diagnostic> {
        match value {
            // 660 and 0o660 differ for a file mode, and a `Value` has no radix.
            DeValue::Integer(mode) if self.form == Form::Mode && mode.radix() == 8 => {
                Ok(format!("0{}", mode.as_str()).into())
            }
            _ => Value::deserialize(Spanned::new(0..0, value.clone()).into_deserializer())
                .map_err(|_| self.malformed("a number that is too large")),
        }
    }

    /// Spells words with `_`, and resolves relative paths.
    fn normalized(&self, value: Value, folder: &Path) -> Value {
        match (self.form, value) {
            (Form::Word, Value::String(word)) => word.replace('-', "_").into(),
            (Form::File | Form::Files | Form::Folder | Form::NewPath, paths) => resolved(paths, folder),
            (_, value) => value,
        }
    }
}

/// Appends the offending value to a requirement, and turns the requirement's example into a hint.
fn mismatch(requirement: &str, got: Option<&str>) -> Diagnostic {
    let (requirement, example) = split_example(requirement);
    Diagnostic {
        message: got.map_or_else(|| requirement.to_owned(), |got| format!("{requirement}, got {got}")),
        hint: example.map(|example| format!("use a value such as {example}")),
    }
}

pub(super) fn first_paragraph(doc: &[&str]) -> String {
    let lines = doc.iter().map(|line| line.trim()).take_while(|line| !line.is_empty() && !line.starts_with("- "));
    Vec::from_iter(lines).join(" ")
}

fn round_trip<L: Serialize + for<'de> Deserialize<'de>>(layer: Value) -> Result<Value, String> {
    let layer = L::deserialize(layer).map_err(|error| error.message().to_owned())?;
    Value::try_from(layer).map_err(|error| error.to_string())
}

/// Joins each text in a value to a folder.
fn resolved(paths: Value, folder: &Path) -> Value {
    match paths {
        Value::String(path) if !path.is_empty() => folder.join(path).to_string_lossy().into_owned().into(),
        Value::Array(items) => Vec::from_iter(items.into_iter().map(|item| resolved(item, folder))).into(),
        Value::Table(table) => Table::from_iter(table.into_iter().map(|(key, it)| (key, resolved(it, folder)))).into(),
        other => other,
    }
}

/// Returns true if the text is a TOML array and not an IPv6 address in brackets.
fn is_array(text: &str) -> bool {
    text.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with(['"', '\'', '{', ']']))
}

/// Names a refused value.
fn describe(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Datetime(_) => "a date".to_owned(),
        Value::Array(items) if !items.iter().all(Value::is_str) => "a list".to_owned(),
        Value::Table(_) => "a table".to_owned(),
        _ => value.to_string(),
    }
}
