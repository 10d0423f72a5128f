//! The effective configuration, which holds each key's highest-priority value and its origin.

use std::{collections::BTreeMap, net::SocketAddr};

use confique::{Config, Layer};
use serde::Deserialize;
use toml::Value;

use crate::{
    address::ListenAddress,
    bridges::BridgeRule,
    layers::{Layers, Shortcuts},
    limits::LISTENERS_MAX,
    logs::LogRule,
    problem::{Problems, ValueOrigin},
    queues::QueueRule,
    schema::{self, CheckedValue, ConfigKey, ListenerTransport, listeners, named_keys, tables::ConfigTables},
    site::{self, SiteDefinitions},
};

/// The listener that `-p` and `--bind` configure.
const DEFAULT_LISTENER: (ListenerTransport, &str) = (ListenerTransport::Tcp, "default");

/// A key's effective value.
#[derive(Debug, Clone)]
pub struct EffectiveEntry {
    /// The key's schema definition.
    pub key: &'static ConfigKey,
    /// Where the value came from.
    pub origin: ValueOrigin,
    pub(crate) value: Option<CheckedValue>,
}

impl EffectiveEntry {
    /// Returns the value as TOML with secrets redacted, or `None` if the key has no value.
    #[must_use]
    pub fn to_toml(&self) -> Option<String> {
        self.value.as_ref().map(|value| value.shown.to_string())
    }

    /// Returns true if both values are equivalent, however they are spelled.
    pub(crate) fn has_value(&self, other: Option<&CheckedValue>) -> bool {
        let [own, other] = [self.value.as_ref(), other]
            .map(|value| value.map(|value| if self.key.is_secret() { &value.exact } else { &value.shown }));
        own == other
    }
}

/// An enabled listener.
pub(crate) struct EffectiveListener {
    pub(crate) transport: ListenerTransport,
    pub(crate) name: String,
    /// Where the listener is first mentioned.
    pub(crate) origin: ValueOrigin,
    pub(crate) keys: listeners::ListenerTable,
}

impl EffectiveListener {
    /// Returns the full name of one of the listener's keys.
    pub(crate) fn key(&self, name: &str) -> String {
        format!("{}.{name}", table_of(self.transport, &self.name))
    }

    /// Returns the addresses to listen on. Empty for a Unix socket.
    pub(crate) fn addresses(&self) -> &[ListenAddress] {
        self.keys.network.bind.as_deref().map_or(&[], Vec::as_slice)
    }
}

/// The effective values of all keys, including those of every listener and queue.
#[derive(Debug, Clone)]
pub struct EffectiveConfig {
    entries: BTreeMap<String, EffectiveEntry>,
    /// The listeners, each with the location where it is first mentioned.
    listeners: BTreeMap<(ListenerTransport, String), ValueOrigin>,
    queues: BTreeMap<String, QueueRule>,
    pub(crate) logs: BTreeMap<String, LogRule>,
    pub(crate) bridges: BTreeMap<String, BridgeRule>,
    /// All definitions, in the form in which they are applied.
    pub definitions: SiteDefinitions,
}

impl EffectiveConfig {
    /// Merges the layers. Later layers override earlier layers.
    pub(crate) fn new(layers: Layers, problems: &mut Problems) -> Self {
        let anonymous = layers.settings.iter().rfind(|setting| setting.name == "access.allow_anonymous");
        let allows_anonymous = anonymous.is_some_and(|setting| setting.value.exact == Value::Boolean(true));
        let mut effective = Self {
            definitions: site::definitions(&layers, !allows_anonymous),
            entries: BTreeMap::new(),
            listeners: BTreeMap::new(),
            queues: BTreeMap::new(),
            logs: layers.logs.iter().cloned().collect(),
            bridges: layers.bridges.iter().cloned().collect(),
        };
        for (name, key) in named_keys() {
            effective.add(name, key);
        }
        for (transport, name, origin) in layers.listeners {
            effective.add_listener(transport, &name, &origin);
        }
        for setting in layers.settings {
            if let Some((transport, name)) = listener_for_key(&setting.name) {
                effective.add_listener(transport, name, &setting.origin);
            }
            let entry = EffectiveEntry { key: setting.key, value: Some(setting.value), origin: setting.origin };
            effective.entries.insert(setting.name, entry);
        }
        if effective.listeners.len() > LISTENERS_MAX {
            let message = format!("at most {LISTENERS_MAX} listeners are allowed, got {}", effective.listeners.len());
            problems.fault(&ValueOrigin::Default, "listeners", message);
        }
        effective.default_listener(&layers.shortcuts);
        effective.queues.extend(layers.queues.into_iter().map(|rule| (rule.pattern.clone(), rule)));
        effective
    }

    /// Looks up a key's entry by its full name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&EffectiveEntry> {
        self.entries.get(name)
    }

    /// Returns all entries with their full names, in table order and followed by the listeners' keys.
    pub fn entries(&self) -> impl Iterator<Item = (String, &EffectiveEntry)> {
        let per_listener_keys = self.listeners().flat_map(|(transport, name)| listener_keys(transport, name));
        let named = named_keys().map(|(name, _)| name);
        named.chain(per_listener_keys).filter_map(|name| self.entries.get(&name).map(|entry| (name, entry)))
    }

    /// Returns all listeners, including disabled ones.
    pub fn listeners(&self) -> impl Iterator<Item = (ListenerTransport, &str)> {
        self.listeners.keys().map(|(transport, name)| (*transport, name.as_str()))
    }

    /// Returns the queue rules, sorted by pattern.
    pub fn queues(&self) -> impl Iterator<Item = &QueueRule> {
        self.queues.values()
    }

    /// Returns the location of a bridge's key, or of the bridge itself if the key is not set.
    #[must_use]
    pub fn bridge_origin(&self, bridge: &str, key: &str) -> ValueOrigin {
        self.bridges.get(bridge).map(|rule| rule.places.get(key).unwrap_or(&rule.origin).clone()).unwrap_or_default()
    }

    /// Returns the origin of a key's value, for use in error messages.
    pub(crate) fn origin(&self, name: &str) -> ValueOrigin {
        debug_assert!(schema::find(name).is_some(), "unknown key {name}");
        self.get(name).map_or(ValueOrigin::Default, |entry| entry.origin.clone())
    }

    pub(crate) fn tables(&self) -> ConfigTables {
        self.load(named_keys().map(|(name, _)| name))
    }

    pub(crate) fn enabled_listeners(&self) -> Vec<EffectiveListener> {
        let all = self.listeners().map(|(transport, name)| self.listener(transport, name));
        all.filter(|listener| listener.keys.common.enabled).collect()
    }

    fn listener(&self, transport: ListenerTransport, name: &str) -> EffectiveListener {
        let origin = self.listeners.get(&(transport, name.to_owned())).cloned().unwrap_or_default();
        EffectiveListener { transport, name: name.to_owned(), origin, keys: self.load(listener_keys(transport, name)) }
    }

    /// Fills a struct with the values of its keys.
    fn load<C: Config>(&self, names: impl Iterator<Item = String>) -> C {
        let mut merged = C::Layer::default_values();
        for entry in names.filter_map(|name| self.get(&name)) {
            let Some(value) = &entry.value else { continue };
            let layer = C::Layer::deserialize(entry.key.layer(value.exact.clone()));
            merged = layer.expect("the value was already validated as the same type").with_fallback(merged);
        }
        C::from_layer(merged).expect("each key is optional or has a default")
    }

    fn add(&mut self, name: String, key: &'static ConfigKey) {
        let default = || EffectiveEntry { key, value: key.default_value(), origin: ValueOrigin::Default };
        self.entries.entry(name).or_insert_with(default);
    }

    fn add_listener(&mut self, transport: ListenerTransport, name: &str, origin: &ValueOrigin) {
        let listener = (transport, name.to_owned());
        if self.listeners.contains_key(&listener) {
            return;
        }
        self.listeners.insert(listener, origin.clone());
        for (full_name, key) in listener_keys(transport, name).zip(transport.keys()) {
            self.add(full_name, key);
        }
    }

    /// Adds `tcp.default` if there is no other listener or if `-p` or `--bind` was passed, and applies those options.
    fn default_listener(&mut self, shortcuts: &Shortcuts) {
        let (transport, name) = DEFAULT_LISTENER;
        let flag_origin = shortcuts.bind.as_ref().map(|(_, origin)| origin);
        let flag_origin = flag_origin.or(shortcuts.port.as_ref().map(|(_, origin)| origin));
        if flag_origin.is_some() || self.listeners.is_empty() {
            self.add_listener(transport, name, flag_origin.unwrap_or(&ValueOrigin::Default));
        }
        let Some(origin) = flag_origin else { return };
        let listener = self.listener(transport, name);
        let before = listener.addresses();
        let port = shortcuts.port.as_ref().map(|(port, _)| *port);
        let port = port.or(before.first().map(|address| address.port())).unwrap_or_default();
        let addresses: Vec<String> = match &shortcuts.bind {
            Some((addresses, _)) => addresses.iter().map(|ip| SocketAddr::new(*ip, port).to_string()).collect(),
            None => before.iter().map(|address| address.with_port(port).to_string()).collect(),
        };
        self.change(&listener.key("bind"), addresses.into(), origin);
        self.change(&listener.key("enabled"), true.into(), origin);
    }

    /// Sets a key, unless it already has that value.
    fn change(&mut self, name: &str, value: Value, origin: &ValueOrigin) {
        let Some(entry) = self.entries.get_mut(name) else { return };
        let value = entry.key.check(value).ok();
        if !entry.has_value(value.as_ref()) {
            entry.value = value;
            entry.origin = origin.clone();
        }
    }
}

/// Returns the name of a listener's table.
pub(crate) fn table_of(transport: ListenerTransport, name: &str) -> String {
    format!("listeners.{}.{name}", transport.name())
}

/// Returns the full names of a listener's keys.
pub(crate) fn listener_keys(transport: ListenerTransport, name: &str) -> impl Iterator<Item = String> + use<> {
    let table = table_of(transport, name);
    transport.keys().map(move |key| format!("{table}.{}", key.name))
}

/// Returns the listener that a key belongs to.
fn listener_for_key(name: &str) -> Option<(ListenerTransport, &str)> {
    let mut parts = name.strip_prefix("listeners.")?.split('.');
    schema::find(name)?;
    Some((ListenerTransport::named(parts.next()?)?, parts.next()?))
}
