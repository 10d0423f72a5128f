//! The configuration keys, declared by the structs in `tables` and `listeners`.
//!
//! Everything else is derived from those structs: accepted values, the `primer serve` help, environment variable names,
//! `primer config explain`, the reference in the book, and config/primer.toml.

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
    key::{CheckedValue, ConfigKey, KeyDefault, RawKeyValue},
    listeners::ListenerTransport,
};
use crate::address::ListenAddress;

/// A table in the configuration file.
#[derive(Debug)]
pub struct ConfigSection {
    /// The table's name, such as `mqtt`.
    pub name: &'static str,
    /// What the table configures.
    pub doc: String,
    /// The table's keys, in declaration order.
    pub keys: Vec<ConfigKey>,
}

static SECTIONS: LazyLock<Vec<ConfigSection>> = LazyLock::new(sections_from_meta::<tables::ConfigTables>);

static LISTENER_KEYS: LazyLock<BTreeMap<ListenerTransport, Vec<ConfigKey>>> =
    LazyLock::new(|| ListenerTransport::ALL.iter().map(|transport| (*transport, keys_of(*transport))).collect());

/// Returns all tables in display order, except those for listeners, queues, logs and bridges.
#[must_use]
pub fn sections() -> &'static [ConfigSection] {
    &SECTIONS
}

/// Returns the listener keys, grouped by the transports that they apply to.
#[must_use]
pub fn listener_sections() -> Vec<ConfigSection> {
    sections_from_meta::<listeners::ListenerTable>()
}

fn sections_from_meta<C: Config<Layer: Serialize>>() -> Vec<ConfigSection> {
    let sections = C::META.fields.iter().filter_map(|table| {
        let FieldKind::Nested { meta } = table.kind else { return None };
        let describe = |field| ConfigKey::of::<C>(table.name, field).expect("each key is optional or has a default");
        let keys = meta.fields.iter().map(describe).collect();
        Some(ConfigSection { name: table.name, doc: key::first_paragraph(meta.doc), keys })
    });
    sections.collect()
}

fn keys_of(transport: ListenerTransport) -> Vec<ConfigKey> {
    let parts = listener_sections().into_iter().filter(|part| transport.has(part.name));
    let mut keys = Vec::from_iter(parts.flat_map(|part| part.keys));
    let bind = keys.iter_mut().find(|key| key.name == "bind");
    if let Some((bind, port)) = bind.zip(transport.default_port()) {
        bind.default = KeyDefault::Value(ListenAddress::Local(port).to_string().into());
    }
    keys
}

/// Prefix of all environment variables.
pub(crate) const VARIABLE_PREFIX: &str = "PRIMER_";

/// Looks up a key by its full name, such as `mqtt.max_qos` or `listeners.ssl.NAME.certfile`.
#[must_use]
pub fn find(name: &str) -> Option<&'static ConfigKey> {
    let (table, last) = name.rsplit_once('.')?;
    if let Some(section) = section(table) {
        return section.keys.iter().find(|key| key.name == last);
    }
    let (transport, listener) = table.strip_prefix("listeners.")?.split_once('.')?;
    let transport = ListenerTransport::named(transport).filter(|_| is_listener_name(listener))?;
    transport.keys().find(|key| key.name == last)
}

/// Returns the table with this name.
pub(crate) fn section(name: &str) -> Option<&'static ConfigSection> {
    SECTIONS.iter().find(|section| section.name == name)
}

/// Returns the full name and definition of every key except listener keys.
pub(crate) fn named_keys() -> impl Iterator<Item = (String, &'static ConfigKey)> {
    SECTIONS.iter().flat_map(|section| section.keys.iter().map(|key| (format!("{}.{}", section.name, key.name), key)))
}

/// Returns the environment variable for a full key name, such as `PRIMER_MQTT__MAX_QOS`.
#[must_use]
pub fn env_var_name(name: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", name.replace('.', "__").to_uppercase())
}

/// Returns true if `name` is a valid listener name. It becomes part of key and environment variable names.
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
    fn all_defaults_and_examples_are_valid() {
        let listeners = LISTENER_KEYS.values().flatten().map(|key| (format!("listeners.x.{}", key.name), key));
        for (name, key) in named_keys().chain(listeners) {
            match key.default {
                KeyDefault::Value(_) => assert!(key.default_value().is_some(), "{name}"),
                KeyDefault::Nothing { example, means } => {
                    assert!(!means.is_empty(), "the doc comment for {name} is missing `- Not set: `");
                    let value = toml::de::DeValue::parse(example).unwrap_or_else(|why| panic!("{name}: {why}"));
                    let read = key.read(RawKeyValue::Toml(value.get_ref()), "".as_ref());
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
    fn find_requires_full_key_name() {
        assert_eq!(find("mqtt.max_qos").map(|key| key.name), Some("max_qos"));
        assert_eq!(find("listeners.ssl.main.certfile").map(|key| key.name), Some("certfile"));
        for name in ["mqtt", "mqtt.max", "listeners.tcp.main.certfile", "listeners.udp.main.bind", "listeners.tcp.bind"]
        {
            assert!(find(name).is_none(), "{name}");
        }
        assert_eq!(env_var_name("listeners.tcp.default.bind"), "PRIMER_LISTENERS__TCP__DEFAULT__BIND");
    }

    #[test]
    fn flags_and_environment_variables_are_unique() {
        let mut flags: Vec<_> = named_keys().filter_map(|(_, key)| key.flag.map(|flag| flag.long)).collect();
        let mut variables: Vec<_> = named_keys().map(|(name, _)| env_var_name(&name)).collect();
        variables.extend(named_keys().filter_map(|(_, key)| key.variable.map(str::to_owned)));
        assert_eq!(flags.len(), flags::FLAGS.len(), "every flag must map to a key");
        let count = (flags.len(), variables.len());
        flags.sort_unstable();
        flags.dedup();
        variables.sort_unstable();
        variables.dedup();
        assert_eq!((flags.len(), variables.len()), count);
    }
}
