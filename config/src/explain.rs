//! Describes the effective configuration, either as individual keys with their origins or as a whole TOML file.

use primer::frontend::definitions::DefinitionKind;
use primer_core::quantity::{size_text, time_text};
use primer_diagnostic::Diagnostic;
use std::fmt::Write;

use primer_broker::options::MEMORY_PER_BUDGET_BYTE;

use crate::{
    Settings, bridges, definitions,
    effective::EffectiveEntry,
    layers::variables::escape,
    mosquitto,
    problem::{ValueOrigin, did_you_mean, hinted},
    queues::{key_of, table_key},
    schema::{FlagArgument, KeyDefault, ListenerTransport, env_var_name},
    site,
    suggestion::nearest,
};

/// Describes one key. Returns `None` if no key or table has this name.
///
/// A table name, such as `mqtt`, yields one line per key. A mosquitto option yields the keys that replace it, and the
/// last segment of a name yields all keys that end with it.
#[must_use]
pub fn key(settings: &Settings, name: &str) -> Option<String> {
    if let Some(entry) = settings.effective.get(name) {
        return Some(about(settings, name, entry));
    }
    let below = format!("{name}.");
    let text = lines(settings, |key, _| {
        key.starts_with(&below) || key == name || key.starts_with("logs.") && name.starts_with(&format!("{key}."))
    });
    if !text.is_empty() {
        return Some(text);
    }
    if let Some(keys) = mosquitto::keys_of(name).filter(|keys| !keys.is_empty()) {
        let head = format!("mosquitto's {name} corresponds to {}\n", keys.join(" and "));
        let entries =
            keys.iter().filter_map(|key| settings.effective.get(key).map(|entry| about(settings, key, entry)));
        return Some(entries.fold(head, |text, about| text + &about));
    }
    let end = format!(".{name}");
    let ending: Vec<_> = settings.effective.entries().filter(|(full_name, _)| full_name.ends_with(&end)).collect();
    match ending.as_slice() {
        [] => None,
        // A bare `certfile` refers to a listener's.
        [_] if ["certfile", "keyfile"].contains(&name) => None,
        [(full_name, entry)] => Some(about(settings, full_name, entry)),
        _ => Some(lines(settings, |key, _| key.ends_with(&end))),
    }
}

/// Returns the error for a name that is neither a key nor a table.
#[must_use]
pub fn unknown(settings: &Settings, name: &str) -> Diagnostic {
    let names: Vec<String> = settings.effective.entries().map(|(name, _)| name).collect();
    if name.split('.').next() == Some("bridges") {
        return hinted("unknown bridge or bridge setting", "see docs/reference/bridges.md for all bridge settings");
    }
    if let Some(why) = mosquitto::unsupported_reason(name) {
        return hinted("this mosquitto option has no equivalent setting", why);
    }
    let having = ListenerTransport::ALL.iter().filter(|transport| transport.keys().any(|key| key.name == name));
    let kinds = Vec::from_iter(having.map(|transport| format!("listeners.{}.NAME.{name}", transport.name())));
    if !kinds.is_empty() {
        return hinted("no configured listener has this setting", format!("it is available as {}", kinds.join(", ")));
    }
    let last = name.rsplit('.').next().unwrap_or(name);
    let by_last = names.iter().find(|known| known.ends_with(&format!(".{last}"))).map(String::as_str);
    match nearest(name, names.iter().map(String::as_str)).or(by_last) {
        Some(meant) => did_you_mean("unknown setting", meant),
        None => hinted("unknown setting", "run `primer config explain --all` to list all settings"),
    }
}

/// Returns one line per key with its value and origin. Lists all keys if `is_all` is set, and otherwise only those that
/// were configured.
#[must_use]
pub fn overview(settings: &Settings, is_all: bool) -> String {
    lines(settings, |_, origin| is_all || *origin != ValueOrigin::Default)
}

/// Returns the effective configuration as a TOML file, complete except for passwords.
#[must_use]
pub fn show(settings: &Settings) -> String {
    let mut text = String::new();
    let mut last = String::new();
    for (name, entry) in settings.effective.entries() {
        let (table, key) = name.rsplit_once('.').unwrap_or(("", &name));
        if table != last {
            let gap = if text.is_empty() { "" } else { "\n" };
            let _ = writeln!(text, "{gap}[{table}]");
            table.clone_into(&mut last);
        }
        let _ = match (entry.to_toml(), &entry.key.default) {
            (Some(value), _) => writeln!(text, "{key} = {value}"),
            (None, KeyDefault::Nothing { means, .. }) => writeln!(text, "# {key} is not set: {means}"),
            (None, KeyDefault::Value(_)) => Ok(()),
        };
    }
    let redacted = settings.effective.definitions.iter().map(|(key, defined)| {
        let bridge = settings.bridges.iter().find(|(name, _)| *key == DefinitionKind::Bridge.key(name));
        let value = bridge.map_or_else(|| defined.redacted(), |(_, it)| it.without_secrets().to_keys().into());
        (key.clone(), site::escape(key, &value))
    });
    let note = "# Run `primer export` to list all definitions, including those created with commands.";
    format!("{}{}\n{note}\n", escape(&text), site::to_toml(&Vec::from_iter(redacted)))
}

/// Returns the full name, value and origin of every bridge key.
fn bridge_keys(settings: &Settings) -> Vec<(String, String, ValueOrigin)> {
    let mut all = Vec::new();
    for (name, rule) in &settings.effective.bridges {
        let shown = rule.definition.without_secrets();
        let Ok(serde_json::Value::Object(mut keys)) = serde_json::to_value(&shown) else { continue };
        keys.extend(shown.to_keys());
        let unset = keys.iter().filter(|(_, value)| value.is_null()).map(|(key, _)| (key.as_str(), "-".to_owned()));
        for (key, value) in bridges::pairs(&keys).into_iter().chain(unset) {
            let origin = rule.places.get(key).cloned().unwrap_or_default();
            all.push((format!("{}.{key}", table_key("bridges", name)), value, origin));
        }
    }
    all
}

fn lines(settings: &Settings, is_wanted: impl Fn(&str, &ValueOrigin) -> bool) -> String {
    let keys = settings.effective.entries().map(|(name, entry)| {
        let value = entry.to_toml().unwrap_or_else(|| "-".to_owned());
        (name, value, entry.origin.clone())
    });
    let logs = settings.effective.logs.iter().map(|(name, rule)| {
        (
            table_key("logs", name),
            format!("{{ {} }}", definitions::lines(&rule.definition).join(", ")),
            rule.origin.clone(),
        )
    });
    let queues = settings.effective.queues().map(|rule| {
        (
            key_of(&rule.pattern),
            format!("{{ {} }}", definitions::lines(&rule.definition).join(", ")),
            rule.origin.clone(),
        )
    });
    let mut text = String::new();
    let all = keys.chain(queues).chain(logs).chain(bridge_keys(settings));
    for (name, value, origin) in all.filter(|(name, _, origin)| is_wanted(name, origin)) {
        let _ = writeln!(text, "{name} = {value}  # {origin}");
    }
    text
}

fn about(settings: &Settings, name: &str, entry: &EffectiveEntry) -> String {
    let key = entry.key;
    let mut text = String::new();
    let _ = match entry.to_toml() {
        Some(value) => writeln!(text, "{name} = {value}"),
        None => writeln!(text, "{name} is not set{}", effective_value_note(settings, name)),
    };
    let mut line = |what: &str, message: &str| {
        let _ = writeln!(text, "  {what:<9} {message}");
    };
    line("from", &entry.origin.to_string());
    line(
        "default",
        &match &key.default {
            KeyDefault::Nothing { means, .. } => (*means).to_owned(),
            KeyDefault::Value(value) => value.to_string(),
        },
    );
    line("allowed", &key.allowed);
    if let Some(flag) = key.flag {
        line(
            "option",
            &match flag.argument {
                FlagArgument::Value(value) => format!("--{} {value}", flag.long),
                FlagArgument::Nothing { value, .. } => format!("--{} (sets it to {value})", flag.long),
            },
        );
    }
    let long = env_var_name(name);
    let mut variables = key.variable.map_or_else(|| long.clone(), |short| format!("{long}, {short}"));
    if key.is_secret() {
        let _ = write!(variables, " (append _FILE to read from a file with one value per line)");
    }
    line("variable", &variables);
    let reload = if key.is_live { "changes apply on reload" } else { "changes require a restart" };
    line("reload", &key.reload_note.map_or_else(|| reload.to_owned(), |note| format!("{reload}; {note}")));
    let _ = writeln!(text, "  {}", key.doc);
    text
}

/// Describes the effective value on this machine for a key that is not set.
fn effective_value_note(settings: &Settings, name: &str) -> String {
    let broker = &settings.broker;
    let size = |bytes: usize| format!(" (effective value: {})", size_text(bytes as u64));
    match name {
        "node.memory_limit" => size(broker.node.memory_bytes_max * MEMORY_PER_BUDGET_BYTE),
        "mqtt.max_packet_size" => size(broker.protocol.packet_bytes_max as usize),
        "rules.memory_limit" => size(settings.rule_limits.memory_bytes),
        "storage.disk_limit" => broker
            .data
            .as_ref()
            .map_or_else(String::new, |data| format!(" (effective value: {})", size_text(data.store.budget_bytes))),
        "access.allow_anonymous" => format!(" (effective value: {})", settings.access.allow_anonymous),
        "mqtt.max_session_expiry" if broker.protocol.session_expiry_max_s != u32::MAX => {
            let time = std::time::Duration::from_secs(broker.protocol.session_expiry_max_s.into());
            format!(" (effective value: {})", time_text(time))
        }
        _ => String::new(),
    }
}
