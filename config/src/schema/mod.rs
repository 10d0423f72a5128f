//! Keys of the configuration. The structs in `tables` and `listeners` declare them.
//!
//! Everything else is derived from those structs: the values accepted, the help of `primer serve`, the names of
//! variables, `primer config explain`, the reference in the book, and config/primer.toml.

mod flags;
mod key;
pub(crate) mod listeners;
mod probe;
pub(crate) mod tables;

use std::{collections::BTreeMap, sync::LazyLock};

use confique::{Config, meta::FieldKind};
use serde::Serialize;

pub(crate) use self::probe::Form;
pub use self::{
    flags::{Flag, FlagArgument},
    key::{Checked, Default, Given, Key},
    listeners::Transport,
};
use crate::address::Address;

/// Table of the configuration file.
#[derive(Debug)]
pub struct Section {
    /// Name of the table.
    pub name: &'static str,
    /// Subject of the table.
    pub doc: String,
    /// Keys of the table.
    pub keys: Vec<Key>,
}

static SECTIONS: LazyLock<Vec<Section>> = LazyLock::new(sections_of::<tables::Tables>);

static LISTENER_KEYS: LazyLock<BTreeMap<Transport, Vec<Key>>> =
    LazyLock::new(|| Transport::ALL.iter().map(|transport| (*transport, keys_of(*transport))).collect());

/// Returns all tables except those of listeners, queues, logs and bridges, in the order in which they are shown.
#[must_use]
pub fn sections() -> &'static [Section] {
    &SECTIONS
}

/// Returns the keys of listeners, in groups that the same transports have.
#[must_use]
pub fn listener_sections() -> Vec<Section> {
    sections_of::<listeners::Listener>()
}

fn sections_of<C: Config<Layer: Serialize>>() -> Vec<Section> {
    let sections = C::META.fields.iter().filter_map(|table| {
        let FieldKind::Nested { meta } = table.kind else { return None };
        let describe = |field| Key::of::<C>(table.name, field).expect("a key is optional or has a default");
        let keys = meta.fields.iter().map(describe).collect();
        Some(Section { name: table.name, doc: key::first_paragraph(meta.doc), keys })
    });
    sections.collect()
}

fn keys_of(transport: Transport) -> Vec<Key> {
    let parts = listener_sections().into_iter().filter(|part| transport.has(part.name));
    let mut keys = Vec::from_iter(parts.flat_map(|part| part.keys));
    let bind = keys.iter_mut().find(|key| key.name == "bind");
    if let Some((bind, port)) = bind.zip(transport.default_port()) {
        bind.default = Default::Value(Address::Local(port).to_string().into());
    }
    keys
}

/// Prefix of all environment variables.
pub(crate) const VARIABLE_PREFIX: &str = "PRIMER_";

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
        let listeners = LISTENER_KEYS.values().flatten().map(|key| (format!("listeners.x.{}", key.name), key));
        for (name, key) in named_keys().chain(listeners) {
            match key.default {
                Default::Value(_) => assert!(key.default_value().is_some(), "{name}"),
                Default::Nothing { example, means } => {
                    assert!(!means.is_empty(), "the comment of {name} lacks `- Not set: `");
                    let value = toml::de::DeValue::parse(example).unwrap_or_else(|why| panic!("{name}: {why}"));
                    let read = key.read(Given::Toml(value.get_ref()), "".as_ref());
                    if matches!(&*name, "cluster.join" | "cluster.secret") {
                        assert!(read.unwrap_err().message.contains("example from the documentation"), "{name}");
                    } else {
                        read.unwrap_or_else(|why| panic!("{name}: {why}"));
                    }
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
        assert_eq!(flags.len(), flags::FLAGS.len(), "each option has its key");
        let count = (flags.len(), variables.len());
        flags.sort_unstable();
        flags.dedup();
        variables.sort_unstable();
        variables.dedup();
        assert_eq!((flags.len(), variables.len()), count);
    }
}
