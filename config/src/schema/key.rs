//! Definitions of a key, of its option, and of a table.

use crate::{
    kind::{Given, Kind},
    value::Value,
};

/// Definition of a key.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// Name within the table.
    pub name: &'static str,
    /// Allowed values.
    pub kind: Kind,
    /// Default value.
    pub default: Default,
    /// Purpose of the key, in one or two sentences.
    pub doc: &'static str,
    /// Option of `primer serve` that sets the key.
    pub flag: Option<Flag>,
    /// Short name of the environment variable, in addition to the long name.
    pub variable: Option<&'static str>,
    /// True if a running broker applies a new value at a reload (SIGHUP).
    pub is_live: bool,
}

/// Default of a key.
#[derive(Debug, Clone, Copy)]
pub enum Default {
    /// A value, in the form used in a variable.
    Value(&'static str),
    /// No value.
    Nothing {
        /// Meaning of the missing value.
        means: &'static str,
        /// Example of a value, as TOML.
        example: &'static str,
    },
}

/// An option of `primer serve`.
#[derive(Debug, Clone, Copy)]
pub struct Flag {
    /// Long name without the dashes.
    pub long: &'static str,
    /// Single-letter name.
    pub short: Option<char>,
    /// Argument of the option.
    pub takes: Takes,
}

/// Argument of an option.
#[derive(Debug, Clone, Copy)]
pub enum Takes {
    /// A value; the help shows this name for the value.
    Value(&'static str),
    /// No argument: the option sets a fixed value.
    Nothing {
        /// The value, in the form used in a variable.
        value: &'static str,
        /// Description of the option.
        doc: &'static str,
    },
}

/// Table of the configuration file.
#[derive(Debug)]
pub struct Section {
    /// Name of the table.
    pub name: &'static str,
    /// Subject of the table.
    pub doc: &'static str,
    /// Keys of the table.
    pub keys: &'static [Key],
}

impl Key {
    pub(super) const fn new(name: &'static str, kind: Kind, default: Default, doc: &'static str) -> Self {
        Self { name, kind, default, doc, flag: None, variable: None, is_live: true }
    }

    /// Adds the option `--LONG NAME`, which sets the key.
    pub(super) const fn flag(mut self, long: &'static str, name: &'static str) -> Self {
        self.flag = Some(Flag { long, short: None, takes: Takes::Value(name) });
        self
    }

    /// Adds an option without argument that sets the key to `value`.
    pub(super) const fn switch_to(
        mut self,
        value: &'static str,
        long: &'static str,
        short: Option<char>,
        doc: &'static str,
    ) -> Self {
        self.flag = Some(Flag { long, short, takes: Takes::Nothing { value, doc } });
        self
    }

    pub(super) const fn variable(mut self, name: &'static str) -> Self {
        self.variable = Some(name);
        self
    }

    /// Marks a key whose value only the start of the broker takes.
    pub(super) const fn fixed(mut self) -> Self {
        self.is_live = false;
        self
    }

    /// Returns true if the value must not be shown. A variable may then name a file that contains the value.
    #[must_use]
    pub const fn is_secret(&self) -> bool {
        matches!(self.kind, Kind::Users | Kind::Secret | Kind::Password | Kind::Join)
    }

    /// Returns the default value; `None` if the key has no value by default.
    #[must_use]
    pub fn default_value(&self) -> Option<Value> {
        match self.default {
            Default::Value(text) => self.kind.read(Given::Word(text), "".as_ref()).ok(),
            Default::Nothing { .. } => None,
        }
    }
}
