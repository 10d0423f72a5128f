//! Key metadata derived from struct fields, and parsing of key values.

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

/// A configuration key.
#[derive(Debug)]
pub struct ConfigKey {
    /// Name within the table.
    pub name: &'static str,
    /// Purpose of the key, in one or two sentences.
    pub doc: String,
    /// The allowed values, phrased to complete the sentence "must be ...".
    pub allowed: String,
    /// Default value.
    pub default: KeyDefault,
    /// The `primer serve` option that sets the key, if any.
    pub flag: Option<&'static Flag>,
    /// Short alias for the key's environment variable, if any.
    pub variable: Option<&'static str>,
    /// True if a running broker applies a new value on reload (SIGHUP).
    pub is_live: bool,
    /// Describes what a reload leaves unchanged, if the new value does not take effect everywhere immediately.
    pub reload_note: Option<&'static str>,
    pub(crate) form: Form,
    /// Name of the parent field that holds this key's struct: a table, or a part of a listener.
    pub(super) parent: &'static str,
    /// Deserializes a layer containing this key, then serializes it again.
    round_trip: fn(Value) -> Result<Value, String>,
}

/// A key's default.
#[derive(Debug, Clone)]
pub enum KeyDefault {
    /// The key defaults to this value.
    Value(Value),
    /// The key is unset by default.
    Nothing {
        /// What it means to leave the key unset.
        means: &'static str,
        /// An example value, as TOML.
        example: &'static str,
    },
}

/// The raw value provided for a key.
#[derive(Debug, Clone, Copy)]
pub enum RawKeyValue<'a> {
    /// A string from an environment variable or the command line. The key determines its type.
    Word(&'a str),
    /// A typed value from a TOML file.
    Toml(&'a DeValue<'a>),
}

/// A value that has been validated for its key.
#[derive(Clone, PartialEq)]
pub struct CheckedValue {
    /// The value to deserialize into a struct. May be a secret.
    pub(crate) exact: Value,
    /// The value to display, in canonical form and with secrets hidden.
    pub(crate) shown: Value,
}

/// Omits secrets.
impl fmt::Debug for CheckedValue {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.shown)
    }
}

impl ConfigKey {
    /// Describes a field of the struct stored in `C`'s `parent` field. Returns `None` for a nested struct.
    pub(super) fn of<C: Config<Layer: Serialize>>(parent: &'static str, field: &Field) -> Option<Self> {
        let FieldKind::Leaf { env, kind } = field.kind else { return None };
        let accepted = probe::accepted::<C::Layer>(&[parent, field.name])?;
        let item = |start| field.doc.iter().find_map(|line| line.trim().strip_prefix("- ")?.strip_prefix(start));
        let default = match kind {
            LeafKind::Required { default } => KeyDefault::Value(Value::try_from(default?).ok()?),
            LeafKind::Optional => KeyDefault::Nothing {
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

    /// Returns true if the value must not be displayed. For such keys, an environment variable may name a file that
    /// contains the value.
    #[must_use]
    pub const fn is_secret(&self) -> bool {
        matches!(self.form, Form::Secret | Form::Secrets)
    }

    /// Validates a raw value. Relative paths are resolved against `folder`.
    ///
    /// # Errors
    /// Fails if the value is invalid for the key. The message shows the value and what is allowed.
    pub fn read(&self, given: RawKeyValue<'_>, folder: &Path) -> Result<CheckedValue, Diagnostic> {
        let value = match given {
            RawKeyValue::Word(word) => self.value_from_str(word)?,
            RawKeyValue::Toml(value) => self.value_from_toml(value)?,
        };
        // A cluster invitation or a URL with credentials may have been pasted into the wrong key.
        let is_misplaced_secret = value.to_string().contains('@');
        let got = (!self.is_secret() && !is_misplaced_secret).then(|| describe(&value));
        let is_path = matches!(self.form, Form::File | Form::Folder | Form::NewPath);
        if is_path && value.as_str().is_some_and(|path| path.starts_with(['~', '$'])) {
            let message = mismatch("must not start with `~` or `$`", got.as_deref()).message;
            return Err(hinted(message, "write out the full path; in a file, you can also use `${HOME}`"));
        }
        self.check(self.normalized(value, folder)).map_err(|requirement| mismatch(&requirement, got.as_deref()))
    }

    /// Returns the error for a value of the wrong type.
    pub(crate) fn malformed(&self, got: &str) -> Diagnostic {
        mismatch(&format!("must be {}", self.allowed), Some(got))
    }

    /// Returns the default value, if the key has one.
    pub(crate) fn default_value(&self) -> Option<CheckedValue> {
        let KeyDefault::Value(value) = &self.default else { return None };
        self.check(value.clone()).ok()
    }

    /// Returns a layer that contains only this key.
    pub(crate) fn layer(&self, value: Value) -> Value {
        let table = Table::from_iter([(self.name.to_owned(), value)]);
        Table::from_iter([(self.parent.to_owned(), table.into())]).into()
    }

    /// Validates a value. The error states the requirement but omits the value.
    pub(crate) fn check(&self, exact: Value) -> Result<CheckedValue, String> {
        let malformed = || format!("must be {}", self.allowed);
        // serde's own messages for these types use Rust terminology.
        let has_own_message = !matches!(self.form, Form::Boolean | Form::Word);
        let layer = (self.round_trip)(self.layer(exact.clone()));
        let layer = layer.map_err(|message| if has_own_message { message } else { malformed() })?;
        let shown = layer.get(self.parent).and_then(|table| table.get(self.name)).ok_or_else(malformed)?;
        Ok(CheckedValue { exact, shown: shown.clone() })
    }

    /// Converts a string to the key's type. If it doesn't parse, it stays a string, which validation then rejects.
    fn value_from_str(&self, word: &str) -> Result<Value, Diagnostic> {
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
                self.value_from_toml(array.get_ref())?
            }
            Form::List => Vec::from_iter(word.split(',').map(str::trim).filter(|item| !item.is_empty())).into(),
            // A password may contain any character except a line break.
            Form::Secrets => Vec::from_iter(word.lines()).into(),
            _ => word.into(),
        })
    }

    fn value_from_toml(&self, value: &DeValue<'_>) -> Result<Value, Diagnostic> {
        match value {
            // 660 and 0o660 differ for a file mode, and a `Value` has no radix.
            DeValue::Integer(mode) if self.form == Form::Mode && mode.radix() == 8 => {
                Ok(format!("0{}", mode.as_str()).into())
            }
            _ => Value::deserialize(Spanned::new(0..0, value.clone()).into_deserializer())
                .map_err(|_| self.malformed("a number that is too large")),
        }
    }

    /// Replaces `-` with `_` in keywords, and resolves relative paths.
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

/// Resolves every string in a value against `folder`.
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

/// Describes a rejected value for an error message.
fn describe(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Datetime(_) => "a date".to_owned(),
        Value::Array(items) if !items.iter().all(Value::is_str) => "a list".to_owned(),
        Value::Table(_) => "a table".to_owned(),
        _ => value.to_string(),
    }
}
