//! Table of keys: the name, the allowed values and the default of each key.
//!
//! The table determines everything else: the values accepted, the options of `primer serve`, the names of variables,
//! `primer config explain`, and config/primer.toml.

mod devices;
mod http;
mod key;
mod keys;
mod listeners;
mod login;

pub use self::{
    key::{Default, Flag, Key, Section, Takes},
    keys::SECTIONS,
    listeners::{LISTENER_KEYS, ListenerKey, Transport},
};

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
    use crate::kind::Given;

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
                    if matches!(&*name, "cluster.join" | "cluster.secret") {
                        assert!(read.unwrap_err().contains("published example"), "{name}");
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
        let count = (flags.len(), variables.len());
        flags.sort_unstable();
        flags.dedup();
        variables.sort_unstable();
        variables.dedup();
        assert_eq!((flags.len(), variables.len()), count);
    }
}
