//! Builds a primer.toml from validated keys.

use std::{
    collections::BTreeMap,
    fmt::Write,
    path::{Path, PathBuf},
};

use primer_bridge::BridgeDefinition;
use toml::de::DeValue;

use super::{reader::OptionLine, report::ImportReport};
use crate::{
    bridges,
    problem::ValueOrigin,
    schema::{self, ListenerTransport, RawKeyValue},
    values::quoted,
};

/// A primer.toml under construction.
#[derive(Debug, Default)]
pub(super) struct ConfigWriter {
    keys: BTreeMap<String, String>,
    listeners: Vec<WrittenListener>,
    pub(super) bridges: Vec<(String, BridgeDefinition)>,
    /// Path of the `mosquitto.db`, if persistence is enabled.
    pub(super) database: Option<PathBuf>,
}

/// A listener: transport, name, and keys with their values.
type WrittenListener = (ListenerTransport, String, Vec<(String, String)>);

impl ConfigWriter {
    /// Sets a global key, or reports an error if the value is invalid.
    pub(super) fn key(&mut self, name: &str, value: &str, line: &OptionLine, report: &mut ImportReport) {
        if is_allowed(name, value, line.key(), &line.origin, report) {
            self.keys.insert(name.to_owned(), value.to_owned());
        }
    }

    /// Sets a key that has no corresponding line in the mosquitto.conf.
    pub(super) fn set(&mut self, name: &str, value: String) {
        self.keys.insert(name.to_owned(), value);
    }

    /// Adds a listener and returns its name, which is unique for the transport.
    pub(super) fn listener(&mut self, transport: ListenerTransport, base: &str) -> String {
        let is_taken = |name: &str| self.listeners.iter().any(|(other, taken, _)| *other == transport && taken == name);
        let numbered = (2..).map(|number| format!("{base}-{number}"));
        let name = std::iter::once(base.to_owned()).chain(numbered).find(|name| !is_taken(name)).unwrap_or_default();
        self.listeners.push((transport, name.clone(), Vec::new()));
        name
    }

    /// Sets a listener key, or reports an error if the value is invalid.
    pub(super) fn set_listener_key(
        &mut self,
        transport: ListenerTransport,
        name: &str,
        key: &str,
        value: &str,
        origin: &ValueOrigin,
        report: &mut ImportReport,
    ) {
        let full_name = format!("listeners.{}.{name}.{key}", transport.name());
        if !is_allowed(&full_name, value, key, origin, report) {
            return;
        }
        let keys = self.listeners.iter_mut().find(|(other, taken, _)| *other == transport && taken == name);
        if let Some((_, _, keys)) = keys {
            // If an option is repeated, the last value wins.
            keys.retain(|(there, _)| there != key);
            keys.push((key.to_owned(), value.to_owned()));
        }
    }

    /// Returns a global key's value as TOML.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.keys.get(key).map(String::as_str)
    }

    pub(super) fn get_mut(&mut self, key: &str) -> Option<&mut String> {
        self.keys.get_mut(key)
    }

    /// Returns each listener's transport and keys.
    pub(super) fn listeners_mut(&mut self) -> impl Iterator<Item = (ListenerTransport, &mut Vec<(String, String)>)> {
        self.listeners.iter_mut().map(|(transport, _, keys)| (*transport, keys))
    }

    /// Adds a socket on which root and the broker's own user can run commands regardless of the ACL file.
    pub(super) fn add_operator_socket(&mut self, path: &str) {
        if self.listeners.is_empty() {
            // The default listener only exists when no others are configured, so adding this socket would remove it.
            self.add_listener(ListenerTransport::Tcp, "default", [("bind", quoted("localhost:1883"))]);
        }
        let keys = [("bind", quoted(path)), ("mode", quoted("0600")), ("operators", "true".to_owned())];
        self.add_listener(ListenerTransport::Unix, "operators", keys);
    }

    fn add_listener<const N: usize>(&mut self, transport: ListenerTransport, base: &str, keys: [(&str, String); N]) {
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

/// Returns true if the key accepts the TOML value, and reports an error otherwise.
fn is_allowed(name: &str, value: &str, word: &str, origin: &ValueOrigin, report: &mut ImportReport) -> bool {
    let Some(key) = schema::find(name) else { return false };
    let read = match DeValue::parse(value) {
        Ok(value) => key.read(RawKeyValue::Toml(value.get_ref()), Path::new("")).map(drop),
        Err(_) => Err(key.malformed(&quoted(value))),
    };
    read.map_err(|message| report.fault(origin, word, message)).is_ok()
}
