//! Messages for unknown names, with suggestions.

use primer_core::renamed_settings;

use crate::{
    mosquitto,
    schema::{Transport, named_keys, section, sections, variable_of},
    suggestion::nearest,
};

/// Returns the message for an unknown table.
pub(super) fn table(name: &str) -> String {
    let known =
        sections().iter().map(|section| section.name).chain(["listeners", "queues", "logs", "bridges", "include"]);
    let of_another = named_keys().find(|(whole, _)| whole.ends_with(&format!(".{name}")));
    match (nearest(name, known), of_another) {
        (Some(meant), _) => format!("there is no such table; did you mean `{meant}`?"),
        (None, Some((whole, _))) => format!("there is no such key here; did you mean `{whole}`?"),
        (None, None) => {
            // Options of mosquitto, such as `port`, may correspond to a key of listeners.
            if let Some([first, ..]) = mosquitto::keys_of(name) {
                return format!("there is no such key here; did you mean `{first}`?");
            }
            let names: Vec<&str> = sections().iter().map(|section| section.name).collect();
            format!("there is no such table; there are {}, bridges, logs, listeners and queues", names.join(", "))
        }
    }
}

/// Returns the message for an unknown key of a table.
pub(super) fn key(table: &str, name: &str) -> String {
    if let Some(new) = renamed_settings::setting(name) {
        return format!("this key is now called `{new}`");
    }
    let own = section(table).map_or(&[][..], |section| &section.keys);
    if let Some(meant) = nearest(name, own.iter().map(|key| key.name)) {
        return format!("there is no such key; did you mean `{table}.{meant}`?");
    }
    let named: Vec<_> = named_keys().map(|(whole, key)| (whole, key.name)).collect();
    let meant = nearest(name, named.iter().map(|(_, last)| *last));
    let whole = meant.and_then(|meant| named.iter().find(|(_, last)| *last == meant));
    match whole {
        Some((whole, _)) => format!("there is no such key here; did you mean `{whole}`?"),
        None => {
            let names: Vec<&str> = own.iter().map(|key| key.name).collect();
            format!("there is no such key; [{table}] has {}", names.join(", "))
        }
    }
}

/// Returns the message for an unknown key that is given with its tables.
pub(super) fn full_name(name: &str) -> String {
    match name.split('.').collect::<Vec<_>>()[..] {
        ["listeners", kind, listener, last] => {
            Transport::named(kind).map_or_else(|| transport(kind), |known| listener_key(known, listener, last))
        }
        ["queues" | "logs" | "bridges", ..] => {
            "queues, logs and bridges are defined in a file, or by their commands".into()
        }
        [first, last] if section(first).is_some() => key(first, last),
        _ => table(name.split('.').next().unwrap_or_default()),
    }
}

/// Returns the message for an unknown kind of listener.
pub(super) fn transport(name: &str) -> String {
    match nearest(name, Transport::ALL.iter().map(|transport| transport.name())) {
        Some(meant) => format!("there are no such listeners; did you mean `listeners.{meant}`?"),
        None => {
            "there are no such listeners; there are tcp, ssl (TLS), ws, wss and unix: [listeners.tcp.NAME]".to_owned()
        }
    }
}

/// Returns the message for an unknown key of a listener.
pub(super) fn listener_key(transport: Transport, listener: &str, name: &str) -> String {
    let place = |transport: Transport| format!("listeners.{}.{listener}", transport.name());
    if let Some(meant) = nearest(name, transport.keys().map(|key| key.name)) {
        return format!("there is no such key; did you mean `{}.{meant}`?", place(transport));
    }
    let encrypted = if transport == Transport::Ws { Transport::Wss } else { Transport::Ssl };
    for (other, what) in [(encrypted, "TLS"), (Transport::Ws, "WebSocket"), (Transport::Unix, "a Unix socket")] {
        if other.keys().any(|key| key.name == name) {
            let own = transport.name();
            let other = place(other);
            return format!("a listener of `{own}` has no {name}: it is for {what}, [{other}]");
        }
    }
    let names: Vec<&str> = transport.keys().map(|key| key.name).collect();
    format!("there is no such key; [{}] has {}", place(transport), names.join(", "))
}

/// Returns the message for an unknown variable.
pub(super) fn variable(name: &str) -> String {
    let known: Vec<String> = named_keys().map(|(whole, _)| variable_of(&whole)).collect();
    let listeners = Transport::ALL.iter().flat_map(|transport| {
        let between = name.strip_prefix("PRIMER_LISTENERS__").and_then(|rest| rest.split("__").nth(1));
        let of = variable_of(&format!("listeners.{}.{}", transport.name(), between.unwrap_or("default")));
        transport.keys().map(move |key| format!("{of}__{}", key.name.to_uppercase()))
    });
    let known: Vec<String> = known.into_iter().chain(listeners).collect();
    match nearest_variable(name, &known) {
        Some(meant) => format!("there is no such variable; did you mean {meant}?"),
        None => "there is no such variable; `primer config explain --all` lists all keys".to_owned(),
    }
}

/// Returns the nearest known variable. [`nearest`] expects known words in lower case.
fn nearest_variable<'a>(name: &str, known: &'a [String]) -> Option<&'a String> {
    let lower: Vec<String> = known.iter().map(|name| name.to_lowercase()).collect();
    let meant = nearest(name, lower.iter().map(String::as_str))?;
    known.iter().find(|name| name.eq_ignore_ascii_case(meant))
}
