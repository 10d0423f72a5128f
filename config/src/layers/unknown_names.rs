//! Errors for unknown names, with suggestions.

use primer_diagnostic::Diagnostic;

use crate::{
    mosquitto,
    problem::{did_you_mean, hinted},
    schema::{ListenerTransport, env_var_name, named_keys, section, sections},
    suggestion::nearest,
};

/// Returns the error for an unknown table.
pub(super) fn table(name: &str) -> Diagnostic {
    let known = sections().iter().map(|section| section.name).chain([
        "listeners",
        "queues",
        "logs",
        "bridges",
        "users",
        "groups",
        "acl",
        "require",
        "include",
    ]);
    let in_other_table = named_keys().find(|(full_name, _)| full_name.ends_with(&format!(".{name}")));
    match (nearest(name, known), in_other_table) {
        (Some(suggestion), _) => did_you_mean("unknown table", suggestion),
        (None, Some((full_name, _))) => did_you_mean("unknown setting", full_name),
        (None, None) => {
            // mosquitto options, such as `port`, may correspond to a listener key.
            if let Some([first, ..]) = mosquitto::keys_of(name) {
                return did_you_mean("unknown setting", first);
            }
            let names: Vec<&str> = sections().iter().map(|section| section.name).collect();
            hinted(
                "unknown table",
                format!(
                    "valid tables are {}, acl, groups, require, users, bridges, logs, listeners and queues",
                    names.join(", ")
                ),
            )
        }
    }
}

/// Returns the error for an unknown key in a table.
pub(super) fn key(table: &str, name: &str) -> Diagnostic {
    if name == "include" {
        return hinted("only valid at the top level", "move this line above the first table");
    }
    let own = section(table).map_or(&[][..], |section| &section.keys);
    if let Some(suggestion) = nearest(name, own.iter().map(|key| key.name)) {
        return did_you_mean("unknown setting", format!("{table}.{suggestion}"));
    }
    let named: Vec<_> = named_keys().map(|(full_name, key)| (full_name, key.name)).collect();
    let suggestion = nearest(name, named.iter().map(|(_, last)| *last));
    let full_name = suggestion.and_then(|suggestion| named.iter().find(|(_, last)| *last == suggestion));
    match full_name {
        Some((full_name, _)) => did_you_mean("unknown setting", full_name),
        None => {
            let names: Vec<&str> = own.iter().map(|key| key.name).collect();
            hinted("unknown setting", format!("valid settings in [{table}] are {}", names.join(", ")))
        }
    }
}

/// Returns the error for an unknown fully qualified key.
pub(super) fn full_name(name: &str) -> Diagnostic {
    match name.split('.').collect::<Vec<_>>()[..] {
        ["listeners", kind, listener, last] => {
            ListenerTransport::named(kind).map_or_else(|| transport(kind), |known| listener_key(known, listener, last))
        }
        ["queues" | "logs" | "bridges", ..] => hinted(
            "queues, logs and bridges cannot be configured with `--set`",
            "define them in the configuration file, or create them while the broker is running",
        ),
        [first, last] if section(first).is_some() => key(first, last),
        _ => table(name.split('.').next().unwrap_or_default()),
    }
}

/// Returns the error for an unknown listener type.
pub(super) fn transport(name: &str) -> Diagnostic {
    match nearest(name, ListenerTransport::ALL.iter().map(|transport| transport.name())) {
        Some(suggestion) => did_you_mean("unknown listener type", format!("listeners.{suggestion}")),
        None => hinted("unknown listener type", "use tcp, ssl (TLS), ws, wss or unix, as in [listeners.tcp.NAME]"),
    }
}

/// Returns the error for an unknown listener key.
pub(super) fn listener_key(transport: ListenerTransport, listener: &str, name: &str) -> Diagnostic {
    let place = |transport: ListenerTransport| format!("listeners.{}.{listener}", transport.name());
    if let Some(suggestion) = nearest(name, transport.keys().map(|key| key.name)) {
        return did_you_mean("unknown setting", format!("{}.{suggestion}", place(transport)));
    }
    let encrypted = if transport == ListenerTransport::Ws { ListenerTransport::Wss } else { ListenerTransport::Ssl };
    for (other, what) in
        [(encrypted, "TLS"), (ListenerTransport::Ws, "WebSocket"), (ListenerTransport::Unix, "Unix sockets")]
    {
        if other.keys().any(|key| key.name == name) {
            let own = transport.name();
            let other = place(other);
            return hinted(format!("not supported by {own} listeners"), format!("for {what}, use [{other}]"));
        }
    }
    let names: Vec<&str> = transport.keys().map(|key| key.name).collect();
    hinted("unknown setting", format!("valid settings in [{}] are {}", place(transport), names.join(", ")))
}

/// Returns the error for an unknown environment variable.
pub(super) fn variable(name: &str) -> Diagnostic {
    let known: Vec<String> = named_keys().map(|(full_name, _)| env_var_name(&full_name)).collect();
    let listeners = ListenerTransport::ALL.iter().flat_map(|transport| {
        let between = name.strip_prefix("PRIMER_LISTENERS__").and_then(|rest| rest.split("__").nth(1));
        let of = env_var_name(&format!("listeners.{}.{}", transport.name(), between.unwrap_or("default")));
        transport.keys().map(move |key| format!("{of}__{}", key.name.to_uppercase()))
    });
    let known: Vec<String> = known.into_iter().chain(listeners).collect();
    match nearest_variable(name, &known) {
        Some(suggestion) => did_you_mean("unknown environment variable", suggestion),
        None => hinted("unknown environment variable", "run `primer config explain --all` to list all settings"),
    }
}

/// Returns the closest known variable. [`nearest`] expects the known words to be lowercase.
fn nearest_variable<'a>(name: &str, known: &'a [String]) -> Option<&'a String> {
    let lower: Vec<String> = known.iter().map(|name| name.to_lowercase()).collect();
    let suggestion = nearest(name, lower.iter().map(String::as_str))?;
    known.iter().find(|name| name.eq_ignore_ascii_case(suggestion))
}
