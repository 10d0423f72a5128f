//! Converts the options of a mosquitto.conf into keys of Primer.

use std::path::Path;

use super::{
    bridge,
    listener::Listener,
    reader::Line,
    report::{
        Report,
        ReportSection::{Lost, Other},
    },
    words,
    written::Written,
};
use crate::value::quoted;

/// Allowance for packet contents other than the payload; `message_size_limit` bounds only the payload.
const BESIDE_PAYLOAD_BYTES: u64 = 64 << 10;

/// Options of a listener. Before the first `listener` line, these options apply to the listener of `port`.
const OF_LISTENERS: &[&str] = &[
    "port",
    "bind_address",
    "protocol",
    "socket_domain",
    "certfile",
    "keyfile",
    "cafile",
    "capath",
    "crlfile",
    "require_certificate",
    "use_identity_as_username",
    "use_subject_as_username",
    "use_username_as_clientid",
    "tls_version",
    "ciphers",
    "ciphers_tls1.3",
    "dhparamfile",
    "tls_engine",
    "tls_engine_kpass_sha1",
    "tls_keyform",
    "websockets_origin",
    "websockets_headers_size",
    "max_connections",
    "max_qos",
    "maximum_qos",
    "max_topic_alias",
    "mount_point",
    "bind_interface",
    "http_dir",
    "psk_hint",
    "accept_protocol_versions",
    "enable_proxy_protocol",
    "proxy_protocol_v2_require_tls",
    "listener_allow_anonymous",
    "disable_client_cert_date_checks",
    "max_topic_alias_broker",
    "listener_auto_id_prefix",
];

/// Options for access control. With `per_listener_settings`, these options apply to the preceding listener.
const OF_ACCESS: &[&str] = &["allow_anonymous", "password_file", "acl_file", "psk_file"];

/// Options whose value is copied unchanged, with their keys.
const PLAIN: &[(&str, &str)] = &[("max_keepalive", "mqtt.max_keep_alive"), ("sys_interval", "sys.interval")];

/// Boolean options, with their keys.
const SWITCHES: &[(&str, &str)] =
    &[("queue_qos0_messages", "sessions.queue_qos0"), ("retain_available", "mqtt.retain_available")];

/// Writes the options that have a counterpart, and adds notes about the other options.
pub(super) fn convert(lines: &[Line], report: &mut Report) -> Written {
    let mut written = Written::default();
    for line in lines.iter().filter(|line| !words::is_known(&line.word)) {
        report.fault(&line.origin, line.key(), words::unknown(&line.word));
    }
    let is_own = lines.iter().rev().find(|line| line.word == "per_listener_settings");
    let is_own = is_own.and_then(|line| boolean(line, report)).is_some_and(|value| value == "true");
    let (global, listeners) = parted(lines, is_own);
    for line in global.iter().filter(|line| !words::is_of_bridge(&line.word) && words::is_known(&line.word)) {
        whole(line, &mut written, report);
    }
    storage(&global, &mut written, report);
    log_level(&global, &mut written, report);
    let said: Vec<&Listener> = listeners.iter().filter(|listener| listener.is_said()).collect();
    access(&global, &listeners, &said, is_own, &mut written, report);
    written.bridges = bridge::convert(&global, written.get("access.acl_file").is_some(), report);
    shared(&listeners, "max_qos", "mqtt.max_qos", &mut written, report);
    shared(&listeners, "max_topic_alias", "mqtt.topic_alias_maximum", &mut written, report);
    let has_plugin = lines.iter().any(|line| words::is_of_plugin(&line.word));
    for listener in &said {
        listener.write(is_own, has_plugin, &mut written, report);
    }
    // Without an explicit listener, the options of listeners apply to the default listener on this machine.
    for line in listeners.iter().filter(|listener| !listener.is_said()).flat_map(|listener| &listener.lines) {
        match line.word.as_str() {
            "max_qos" | "max_topic_alias" => {}
            "max_connections" if line.value == "-1" => {}
            "max_connections" => written.key("mqtt.max_connections", &line.value, line, report),
            word => match words::reason(word) {
                Some((group, why)) => line.note(group, report, why),
                None => line.note(Lost, report, "it is an option of listeners, and no listener precedes it"),
            },
        }
    }
    written
}

/// Separates the options of the broker from the options of each listener. The first listener is the listener of `port`.
fn parted(lines: &[Line], is_own: bool) -> (Vec<Line>, Vec<Listener>) {
    let mut global = Vec::new();
    let mut listeners = vec![Listener::default()];
    for line in lines {
        // A listener option after a bridge applies to the listener before the bridge.
        let is_listener_s =
            OF_LISTENERS.contains(&line.word.as_str()) || is_own && OF_ACCESS.contains(&line.word.as_str());
        let mut line = line.clone();
        if line.word == "maximum_qos" {
            "max_qos".clone_into(&mut line.word);
        }
        if line.word == "listener" {
            listeners.push(Listener { begun: Some(line), lines: Vec::new() });
        } else if let Some(listener) = listeners.last_mut().filter(|_| is_listener_s) {
            listener.lines.push(line);
        } else {
            global.push(line);
        }
    }
    (global, listeners)
}

/// Converts one option of the broker.
fn whole(line: &Line, written: &mut Written, report: &mut Report) {
    if let Some((_, key)) = PLAIN.iter().find(|(word, _)| *word == line.word) {
        return written.key(key, &line.value, line, report);
    }
    if let Some((_, key)) = SWITCHES.iter().find(|(word, _)| *word == line.word) {
        if let Some(value) = boolean(line, report) {
            written.key(key, &value, line, report);
        }
        return;
    }
    let is_zero = line.value == "0";
    match line.word.as_str() {
        // Other functions convert these options together with related options.
        "per_listener_settings"
        | "persistence"
        | "retained_persistence"
        | "persistence_location"
        | "log_type"
        | "allow_anonymous"
        | "password_file"
        | "acl_file" => {}
        "log_dest" if line.value == "stderr" || line.value == "stdout" => {}
        "max_inflight_messages" => {
            let value = if is_zero { "65535" } else { &line.value };
            written.key("mqtt.max_inflight", value, line, report);
            written.key("mqtt.receive_maximum", value, line, report);
        }
        "max_queued_messages" | "max_queued_bytes" if is_zero => {
            line.note(Other, report, "unlimited queues are not supported: the default applies, and node.memory_limit");
        }
        "max_queued_messages" => {
            line.note(
                Other,
                report,
                "when a queue is full mosquitto drops the newest message, Primer the oldest (sessions.overflow)",
            );
            written.key("sessions.max_queued_messages", &line.value, line, report);
        }
        "max_queued_bytes" => written.key("sessions.max_queued_bytes", &line.value, line, report),
        "max_packet_size" if is_zero => written.key("mqtt.max_packet_size", "268435460", line, report),
        "max_packet_size" => written.key("mqtt.max_packet_size", &line.value, line, report),
        "message_size_limit" => payloads(line, written, report),
        "memory_limit" if is_zero => {}
        "memory_limit" => written.key("node.memory_limit", &line.value, line, report),
        "global_max_connections" if line.value == "-1" => {}
        "global_max_connections" => written.key("mqtt.max_connections", &line.value, line, report),
        "persistent_client_expiration" => match expiry(&line.value) {
            Some(value) => written.key("mqtt.max_session_expiry", &quoted(&value), line, report),
            None => {
                let says = format!("`{}` is no time: a number and h, d, w, m or y", line.value);
                report.fault(&line.origin, line.key(), says);
            }
        },
        "allow_zero_length_clientid" if boolean(line, report).as_deref() == Some("false") => {
            line.note(Lost, report, "clients without an identifier are accepted, and get one");
        }
        // Dropping this option would admit clients that mosquitto refuses.
        "clientid_prefixes" => {
            let says = "it keeps clients out, and has no counterpart: use an ACL (%c in a `pattern`) or a rule; remove \
                        the line from a copy of the file, and import the copy";
            report.fault(&line.origin, line.key(), says);
        }
        word => {
            if let Some((group, why)) = words::reason(word) {
                line.note(group, report, why);
            }
        }
    }
}

/// Converts a limit of payloads into a limit of packets, unless a limit of packets is already set.
fn payloads(line: &Line, written: &mut Written, report: &mut Report) {
    let Ok(bytes) = line.value.parse::<u64>() else {
        return report.fault(&line.origin, line.key(), format!("`{}` is no number of bytes", line.value));
    };
    if bytes > 0 && written.get("mqtt.max_packet_size").is_none() {
        line.note(Other, report, "it limits payloads; mqtt.max_packet_size limits packets, and is set 64 KiB higher");
        let bytes = bytes.saturating_add(BESIDE_PAYLOAD_BYTES).min(268_435_460);
        written.key("mqtt.max_packet_size", &bytes.to_string(), line, report);
    }
}

fn storage(global: &[Line], written: &mut Written, report: &mut Report) {
    let last = |words: &[&str]| global.iter().rev().find(|line| words.contains(&line.word.as_str()));
    let Some(line) = last(&["persistence", "retained_persistence"]) else {
        if let Some(line) = last(&["persistence_location"]) {
            report.other(&line.origin, line.key(), "it has no effect without `persistence true`");
        }
        return;
    };
    if boolean(line, report).as_deref() != Some("true") {
        return;
    }
    let location = Path::new(last(&["persistence_location"]).map_or("", |line| line.value.as_str()));
    // Only mosquitto's user has access to mosquitto's own folder.
    let is_its_own = location.starts_with("/var/lib/mosquitto");
    let directory = if is_its_own { "/var/lib/primer".into() } else { location.join("primer") };
    written.key("storage.directory", &quoted(&directory.to_string_lossy()), line, report);
    let says = "what mosquitto.db has is not taken over, and Primer uses a directory of its own; `primer import \
                --from mqtt://HOST --data DIR` copies the retained messages while mosquitto runs";
    report.lost(&line.origin, line.key(), says);
}

fn log_level(global: &[Line], written: &mut Written, report: &mut Report) {
    const LEVELS: [&str; 4] = ["error", "warn", "info", "debug"];
    let mut loudest = None;
    for line in global.iter().filter(|line| line.word == "log_type") {
        let level = match line.value.as_str() {
            "error" | "none" => 0,
            "warning" => 1,
            "notice" | "information" | "subscribe" | "unsubscribe" => 2,
            "debug" | "all" => 3,
            other => {
                report.other(&line.origin, line.key(), format!("{other} cannot be selected separately; see log.level"));
                continue;
            }
        };
        if loudest.is_none_or(|(loudest, _)| level > loudest) {
            loudest = Some((level, line));
        }
    }
    let Some((level, line)) = loudest else { return };
    // The messages that people look for in the log have this level.
    let level = if level < 2 && line.value != "none" {
        line.note(
            Other,
            report,
            "clients that are refused, and where it listens, are logged at level info, so log.level is info",
        );
        2
    } else {
        level
    };
    if let Some(level) = LEVELS.get(level) {
        written.key("log.level", &quoted(level), line, report);
    }
}

/// Converts the options for access control. Primer has one password file and one ACL file for all listeners.
fn access(
    global: &[Line],
    listeners: &[Listener],
    said: &[&Listener],
    is_own: bool,
    written: &mut Written,
    report: &mut Report,
) {
    for (word, key) in [("password_file", "access.password_file"), ("acl_file", "access.acl_file")] {
        let of_listeners = listeners.iter().filter_map(|listener| listener.get(word));
        let lines: Vec<&Line> = global.iter().filter(|line| line.word == word).chain(of_listeners).collect();
        let Some(first) = (if is_own { lines.first() } else { lines.last() }) else { continue };
        if let Some(value) = path(first, report) {
            written.key(key, &value, first, report);
        }
        if is_own && said.len() > 1 {
            let says = format!("{key} is for all listeners, and not for this one alone");
            report.other(&first.origin, first.key(), says);
        }
        for other in lines.iter().filter(|other| !is_own && other.value != first.value) {
            let says = format!("one file is for all listeners: this file is not used, {} is", first.value);
            report.lost(&other.origin, other.key(), says);
        }
    }
    if written.get("access.acl_file").is_some() {
        // Before MQTT 5.0, clients written for mosquitto expect that a denied publish is acknowledged and dropped.
        written.set("access.denied_publish", quoted("drop"));
    }
    let anonymous = global.iter().rev().find(|line| line.word == "allow_anonymous");
    if let Some(plugin) = global.iter().find(|line| words::is_of_plugin(&line.word)) {
        // The plugin authenticated the clients. Without the plugin, clients without a user name are refused.
        written.set("access.allow_anonymous", "false".to_owned());
        let origin = anonymous.filter(|line| line.value != "false").map_or(&plugin.origin, |line| &line.origin);
        let says = "it is false, as a plugin decided who is let in; the plugin's other restrictions no longer apply: \
                    write an acl_file";
        return report.lost(origin, "allow_anonymous", says);
    }
    match anonymous {
        Some(line) => {
            if let Some(value) = boolean(line, report) {
                written.key("access.allow_anonymous", &value, line, report);
            }
        }
        None if !said.is_empty() && written.get("access.password_file").is_none() => {
            written.set("access.allow_anonymous", "false".to_owned());
            let are_all_said = said.iter().all(|it| {
                it.get("allow_anonymous")
                    .or(it.get("listener_allow_anonymous"))
                    .is_some_and(|line| line.value == "true")
            });
            if !are_all_said {
                let origin = said.first().and_then(|it| it.begun.as_ref()).map(|line| line.origin.clone());
                let says = "mosquitto lets nobody in without a user name by default, and the file names no users";
                report.other(&origin.unwrap_or_default(), "allow_anonymous", says);
            }
        }
        None => {}
    }
}

/// Notes the rights that operators need for commands. An ACL file of mosquitto lacks these rights.
pub(super) fn note_commands(lines: &[Line], report: &mut Report) {
    if let Some(line) = lines.iter().find(|line| line.word == "acl_file") {
        let says = "`primer queue` and `primer rules` need a right as well: add `user NAME` and `topic write \
                    $CONTROL/#` to the file, or a [listeners.unix.NAME] with `operators = true` here";
        line.note(Other, report, says);
    }
}

/// Converts an option that mosquitto has per listener and Primer has per broker. The lowest value applies.
fn shared(listeners: &[Listener], word: &str, key: &str, written: &mut Written, report: &mut Report) {
    let lines: Vec<&Line> = listeners.iter().filter_map(|listener| listener.get(word)).collect();
    let number = |line: &&&Line| line.value.parse::<u64>().unwrap_or(u64::MAX);
    if let Some(least) = lines.iter().min_by_key(number) {
        written.key(key, &least.value, least, report);
        let said = listeners.iter().filter(|listener| listener.is_said()).count();
        if said > 1 {
            report.other(&least.origin, least.key(), format!("{key} is for all listeners, and not for this one alone"));
        }
    }
}

/// Returns `true` or `false`, or reports a fault.
pub(super) fn boolean(line: &Line, report: &mut Report) -> Option<String> {
    let value = line.value.to_ascii_lowercase();
    match value.as_str() {
        "true" | "1" => return Some("true".to_owned()),
        "false" | "0" => return Some("false".to_owned()),
        _ => {}
    }
    report.fault(&line.origin, line.key(), format!("`{}` is not true or false", line.value));
    None
}

/// Returns a path. Mosquitto resolves relative paths against the working directory, Primer against the file's folder.
pub(super) fn path(line: &Line, report: &mut Report) -> Option<String> {
    if Path::new(&line.value).is_relative() {
        report.other(&line.origin, line.key(), "a relative path is taken from the folder of the primer.toml");
    }
    Some(quoted(&line.value))
}

/// Converts an expiry such as `14d`, given in hours, days, weeks, months or years.
fn expiry(text: &str) -> Option<String> {
    let unit = text.chars().last()?;
    let number: u64 = text.strip_suffix(unit)?.trim().parse().ok()?;
    let (factor, unit) = match unit {
        'h' => (1, 'h'),
        'd' => (1, 'd'),
        'w' => (7, 'd'),
        'm' => (30, 'd'),
        'y' => (365, 'd'),
        _ => return None,
    };
    Some(format!("{}{unit}", number.checked_mul(factor)?))
}
