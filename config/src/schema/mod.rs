//! Table of keys: the name, the allowed values and the default of each key.
//!
//! The table determines everything else: the values accepted, the options of `primer serve`, the names of variables,
//! `primer config explain`, and config/primer.toml.

mod http;
mod keys;
mod listeners;
mod login;

use crate::{
    kind::{Given, Kind},
    value::Value,
};

pub use self::{
    keys::SECTIONS,
    listeners::{LISTENER_KEYS, ListenerKey, Transport},
};

/// Prefix of all environment variables.
pub(crate) const VARIABLE_PREFIX: &str = "PRIMER_";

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
    /// A number of milliseconds, or a time with its unit.
    Milliseconds,
    /// No argument: the option sets a fixed value.
    Nothing {
        /// The value, in the form used in a variable.
        value: &'static str,
        /// Description of the option, if the description of the key does not fit.
        doc: Option<&'static str>,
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
    const fn new(name: &'static str, kind: Kind, default: Default, doc: &'static str) -> Self {
        Self { name, kind, default, doc, flag: None, variable: None, is_live: false }
    }

    /// Adds the option `--LONG NAME`, which sets the key.
    const fn flag(mut self, long: &'static str, name: &'static str) -> Self {
        self.flag = Some(Flag { long, short: None, takes: Takes::Value(name) });
        self
    }

    /// Adds an option without argument that sets the key to `true`.
    const fn switch(mut self, long: &'static str) -> Self {
        self.flag = Some(Flag { long, short: None, takes: Takes::Nothing { value: "true", doc: None } });
        self
    }

    /// Adds an option without argument that sets the key to `value`.
    const fn switch_to(
        mut self,
        value: &'static str,
        long: &'static str,
        short: Option<char>,
        doc: &'static str,
    ) -> Self {
        self.flag = Some(Flag { long, short, takes: Takes::Nothing { value, doc: Some(doc) } });
        self
    }

    const fn milliseconds(mut self, long: &'static str) -> Self {
        self.flag = Some(Flag { long, short: None, takes: Takes::Milliseconds });
        self
    }

    const fn variable(mut self, name: &'static str) -> Self {
        self.variable = Some(name);
        self
    }

    const fn live(mut self) -> Self {
        self.is_live = true;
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

/// Returns the key with a full name, such as `mqtt.max_qos` or `listeners.ssl.NAME.certfile`.
#[must_use]
pub fn find(name: &str) -> Option<&'static Key> {
    let (table, last) = name.rsplit_once('.')?;
    if let Some(section) = section(table) {
        return section.keys.iter().find(|key| key.name == last);
    }
    let (transport, listener) = table.strip_prefix("listeners.")?.split_once('.')?;
    let transport = Transport::named(transport).filter(|_| is_listener_name(listener))?;
    transport.keys().find(|key| key.name == last)
}

/// Returns the table with this name.
pub(crate) fn section(name: &str) -> Option<&'static Section> {
    SECTIONS.iter().find(|section| section.name == name)
}

/// Returns the full names and definitions of all keys except the keys of listeners.
pub(crate) fn named_keys() -> impl Iterator<Item = (String, &'static Key)> {
    SECTIONS.iter().flat_map(|section| section.keys.iter().map(|key| (format!("{}.{}", section.name, key.name), key)))
}

/// Returns the environment variable for the full name of a key, such as `PRIMER_MQTT__MAX_QOS`.
#[must_use]
pub fn variable_of(name: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", name.replace('.', "__").to_uppercase())
}

/// Returns true if a listener may have this name. The name becomes part of keys and variables.
pub(crate) fn is_listener_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 64
        && !name.contains("__")
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_default_and_each_example_is_allowed() {
        let listeners = LISTENER_KEYS.iter().map(|it| (format!("listeners.x.{}", it.key.name), &it.key));
        for (name, key) in named_keys().chain(listeners) {
            match key.default {
                Default::Value(text) => {
                    key.kind.read(Given::Word(text), "".as_ref()).unwrap_or_else(|why| panic!("{name}: {why}"));
                }
                Default::Nothing { example, .. } => {
                    let value = toml::de::DeValue::parse(example).unwrap_or_else(|why| panic!("{name}: {why}"));
                    let read = key.kind.read(Given::Toml(value.get_ref()), "".as_ref());
                    read.unwrap_or_else(|why| panic!("{name}: {why}"));
                }
            }
            assert!(key.doc.ends_with('.') && key.doc.len() <= 240, "{name}: {}", key.doc);
        }
    }

    #[test]
    fn a_key_is_found_by_its_whole_name() {
        assert_eq!(find("mqtt.max_qos").map(|key| key.name), Some("max_qos"));
        assert_eq!(find("listeners.ssl.main.certfile").map(|key| key.name), Some("certfile"));
        for name in ["mqtt", "mqtt.max", "listeners.tcp.main.certfile", "listeners.udp.main.bind", "listeners.tcp.bind"]
        {
            assert!(find(name).is_none(), "{name}");
        }
        assert_eq!(variable_of("listeners.tcp.default.bind"), "PRIMER_LISTENERS__TCP__DEFAULT__BIND");
    }

    #[test]
    fn options_and_variables_are_there_once() {
        let mut flags: Vec<_> = named_keys().filter_map(|(_, key)| key.flag.map(|flag| flag.long)).collect();
        let mut variables: Vec<_> = named_keys().map(|(name, _)| variable_of(&name)).collect();
        variables.extend(named_keys().filter_map(|(_, key)| key.variable.map(str::to_owned)));
        let count = (flags.len(), variables.len());
        flags.sort_unstable();
        flags.dedup();
        variables.sort_unstable();
        variables.dedup();
        assert_eq!((flags.len(), variables.len()), count);
    }
}
