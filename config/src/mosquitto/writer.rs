//! Builds a primer.toml from keys with valid values.

use std::{
    collections::BTreeMap,
    fmt::Write,
    path::{Path, PathBuf},
};

use primer_bridge::BridgeDefinition;
use toml::de::DeValue;

use super::{reader::Line, report::Report};
use crate::{
    bridges,
    problem::Origin,
    schema::{self, Given, Transport},
    values::quoted,
};

/// A primer.toml under construction.
#[derive(Debug, Default)]
pub(super) struct Written {
    keys: BTreeMap<String, String>,
    listeners: Vec<WrittenListener>,
    pub(super) bridges: Vec<(String, BridgeDefinition)>,
    /// Path of the `mosquitto.db`, if the configuration has persistence.
    pub(super) database: Option<PathBuf>,
}

/// A listener: transport, name, and keys with their values.
type WrittenListener = (Transport, String, Vec<(String, String)>);

impl Written {
    /// Writes a key of the broker if the value is valid; reports a fault otherwise.
    pub(super) fn key(&mut self, name: &str, value: &str, line: &Line, report: &mut Report) {
        if is_allowed(name, value, line.key(), &line.origin, report) {
            self.keys.insert(name.to_owned(), value.to_owned());
        }
    }

    /// Writes a key that no line of the mosquitto.conf sets.
    pub(super) fn set(&mut self, name: &str, value: String) {
        self.keys.insert(name.to_owned(), value);
    }

    /// Adds a listener and returns its name, which is unique for the transport.
    pub(super) fn listener(&mut self, transport: Transport, base: &str) -> String {
        let is_taken = |name: &str| self.listeners.iter().any(|(other, taken, _)| *other == transport && taken == name);
        let numbered = (2..).map(|number| format!("{base}-{number}"));
        let name = std::iter::once(base.to_owned()).chain(numbered).find(|name| !is_taken(name)).unwrap_or_default();
        self.listeners.push((transport, name.clone(), Vec::new()));
        name
    }

    /// Writes a key of a listener if the value is valid; reports a fault otherwise.
    pub(super) fn of_listener(
        &mut self,
        transport: Transport,
        name: &str,
        key: &str,
        value: &str,
        origin: &Origin,
        report: &mut Report,
    ) {
        let whole = format!("listeners.{}.{name}.{key}", transport.name());
        if !is_allowed(&whole, value, key, origin, report) {
            return;
        }
        let keys = self.listeners.iter_mut().find(|(other, taken, _)| *other == transport && taken == name);
        if let Some((_, _, keys)) = keys {
            // The last value of a repeated option applies.
            keys.retain(|(there, _)| there != key);
            keys.push((key.to_owned(), value.to_owned()));
        }
    }

    /// Returns the value of a key of the broker, as TOML.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.keys.get(key).map(String::as_str)
    }

    pub(super) fn get_mut(&mut self, key: &str) -> Option<&mut String> {
        self.keys.get_mut(key)
    }

    /// Returns the transport and the keys of each listener.
    pub(super) fn listeners_mut(&mut self) -> impl Iterator<Item = (Transport, &mut Vec<(String, String)>)> {
        self.listeners.iter_mut().map(|(transport, _, keys)| (*transport, keys))
    }

    /// Adds a socket through which root and the broker's own user may give commands regardless of the ACL file.
    pub(super) fn operators_socket(&mut self, path: &str) {
        if self.listeners.is_empty() {
            // Without explicit listeners, Primer has a default listener. This socket would replace the default.
            self.add_listener(Transport::Tcp, "default", [("bind", quoted("localhost:1883"))]);
        }
        let keys = [("bind", quoted(path)), ("mode", quoted("0600")), ("operators", "true".to_owned())];
        self.add_listener(Transport::Unix, "operators", keys);
    }

    fn add_listener<const N: usize>(&mut self, transport: Transport, base: &str, keys: [(&str, String); N]) {
        let _ = self.listener(transport, base);
        if let Some((_, _, written)) = self.listeners.last_mut() {
            written.extend(keys.map(|(key, value)| (key.to_owned(), value)));
        }
    }

    pub(super) fn to_toml(&self) -> String {
        let mut text = String::new();
        for section in schema::sections() {
            let keys: Vec<_> = section
                .keys
                .iter()
                .filter_map(|key| self.keys.get(&format!("{}.{}", section.name, key.name)).map(|it| (key.name, it)))
                .collect();
            if !keys.is_empty() {
                let _ = writeln!(text, "\n[{}]", section.name);
            }
            for (name, value) in keys {
                let _ = writeln!(text, "{name} = {value}");
            }
        }
        for (transport, name, keys) in &self.listeners {
            let _ = writeln!(text, "\n[listeners.{}.{name}]", transport.name());
            for (name, value) in keys {
                let _ = writeln!(text, "{name} = {value}");
            }
        }
        let mut text = crate::layers::variables::escape(&text);
        for (name, definition) in &self.bridges {
            let _ = write!(text, "\n{}", bridges::to_toml(name, definition));
        }
        text
    }
}

/// Returns true if a key accepts a value, given as TOML; reports a fault otherwise.
fn is_allowed(name: &str, value: &str, word: &str, origin: &Origin, report: &mut Report) -> bool {
    let Some(key) = schema::find(name) else { return false };
    let read = match DeValue::parse(value) {
        Ok(value) => key.read(Given::Toml(value.get_ref()), Path::new("")).map(drop),
        Err(_) => Err(key.malformed(&quoted(value))),
    };
    read.map_err(|says| report.fault(origin, word, says)).is_ok()
}
