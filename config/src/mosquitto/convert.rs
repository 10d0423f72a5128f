//! Converts mosquitto.conf options into Primer keys.

use std::path::Path;

use super::{
    access::{self, AccessSources},
    bridge,
    listener::{self, ListenerSection},
    options,
    plugins::{self, Plugin},
    reader::OptionLine,
    report::{
        Advice, ImportReport,
        ReportSection::{Different, Other},
    },
    writer::ConfigWriter,
};
use crate::{Machine, problem::hinted, values::quoted};

/// Allowance for packet contents other than the payload; `message_size_limit` bounds only the payload.
const PACKET_OVERHEAD_BYTES: u64 = 64 << 10;

/// Listener options. Before the first `listener` line, they apply to the default (`port`) listener.
const LISTENER_OPTIONS: &[&str] = &[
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

/// Access control options. With `per_listener_settings`, they apply to the preceding listener.
const ACCESS_OPTIONS: &[&str] = &["allow_anonymous", "password_file", "acl_file", "psk_file"];

/// Options whose value is copied unchanged, with their keys.
const PLAIN: &[(&str, &str)] = &[("max_keepalive", "mqtt.max_keep_alive"), ("sys_interval", "sys.interval")];

/// Boolean options, with their keys.
const SWITCHES: &[(&str, &str)] =
    &[("queue_qos0_messages", "sessions.queue_qos0"), ("retain_available", "mqtt.retain_available")];

/// Converts the options that have an equivalent, and adds notes about the rest.
pub(super) fn convert(
    file: &Path,
    lines: &[OptionLine],
    machine: &dyn Machine,
    report: &mut ImportReport,
) -> ConfigWriter {
    let mut written = ConfigWriter::default();
    for line in lines.iter().filter(|line| !options::is_known(&line.word)) {
        report.fault(&line.origin, line.key(), options::unknown(&line.word));
    }
    let is_own = lines.iter().rev().find(|line| line.word == "per_listener_settings");
    let is_own = is_own.and_then(|line| boolean(line, report)).is_some_and(|value| value == "true");
    let (global, mut listeners) = split_by_listener(lines, is_own, report);
    listener::merge_address_families(&mut listeners);
    let plugins = plugins::read(lines, is_own, report);
    for line in global.iter().filter(|line| !options::is_bridge_option(&line.word) && options::is_known(&line.word)) {
        convert_global(line, &mut written, report);
    }
    storage(file, &global, &plugins, &mut written, report);
    log_level(&global, &mut written, report);
    written.bridges = bridge::convert(&global, report);
    shared(&listeners, "max_qos", "mqtt.max_qos", &mut written, report);
    shared(&listeners, "max_topic_alias", "mqtt.topic_alias_maximum", &mut written, report);
    // If no other listener is configured, mosquitto opens the default one on localhost.
    let is_only = listeners.len() == 1;
    let open: Vec<(usize, &ListenerSection)> = listeners
        .iter()
        .enumerate()
        .filter(|(_, listener)| (is_only || listener.is_explicit()) && !listener.is_merged)
        .collect();
    let securities =
        access::convert(&open, &AccessSources { global: &global, plugins: &plugins, machine }, &mut written, report);
    for ((_, listener), security) in open.iter().zip(&securities) {
        if listener.is_explicit() || security.is_off {
            listener.write(security, &mut written, report);
        }
    }
    // Without an explicit listener, listener options apply to the default listener on localhost.
    for line in listeners.iter().filter(|listener| !listener.is_explicit()).flat_map(|listener| &listener.lines) {
        match line.word.as_str() {
            "max_qos" | "max_topic_alias" => {}
            word if is_only && (ACCESS_OPTIONS.contains(&word) || word == "listener_allow_anonymous") => {}
            "max_connections" if line.value == "-1" => {}
            "max_connections" => written.key("mqtt.max_connections", &line.value, line, report),
            word => match options::reason(word) {
                Some((group, why)) => line.note(group, report, why),
                None => {
                    line.note(Other, report, "ignored because this option must follow a `listener` line");
                }
            },
        }
    }
    written
}

/// Splits the lines into global options and per-listener options. The first listener is the default (`port`) listener.
fn split_by_listener(
    lines: &[OptionLine],
    is_own: bool,
    report: &mut ImportReport,
) -> (Vec<OptionLine>, Vec<ListenerSection>) {
    let mut global = Vec::new();
    let mut listeners = vec![ListenerSection::default()];
    for line in lines {
        // A listener option after a bridge applies to the listener before the bridge.
        let is_listener_option =
            LISTENER_OPTIONS.contains(&line.word.as_str()) || is_own && ACCESS_OPTIONS.contains(&line.word.as_str());
        let mut line = line.clone();
        if line.word == "maximum_qos" {
            "max_qos".clone_into(&mut line.word);
        }
        if line.word == "listener" {
            listeners.push(ListenerSection { header: Some(line), ..ListenerSection::default() });
        } else if is_listener_option {
            let owner = owning_listener(&line, &listeners, report);
            listeners[owner].lines.push(line);
        } else {
            if is_own && matches!(line.word.as_str(), "plugin" | "auth_plugin") {
                owning_listener(&line, &listeners, report);
            }
            global.push(line);
        }
    }
    (global, listeners)
}

/// Returns the index of the listener that an option belongs to: the last one in the same file, or else the default
/// (`port`) listener.
fn owning_listener(line: &OptionLine, listeners: &[ListenerSection], report: &mut ImportReport) -> usize {
    if matches!(line.word.as_str(), "port" | "bind_address") {
        return 0;
    }
    let is_in_file =
        |listener: &ListenerSection| listener.header.as_ref().is_some_and(|header| header.file() == line.file());
    let owner = listeners.iter().rposition(is_in_file).unwrap_or(0);
    let follows_port =
        owner == 0 && listeners[0].lines.iter().any(|other| other.word == "port" && other.file() == line.file());
    if owner + 1 < listeners.len() && !follows_port {
        let message = Advice(
            "mosquitto 2.0 does not apply this option to the preceding listener, which is in a different file",
            "move the line below its listener",
        );
        report.different(&line.origin, line.key(), message);
    }
    owner
}

/// Converts a global option.
fn convert_global(line: &OptionLine, written: &mut ConfigWriter, report: &mut ImportReport) {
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
        // These are converted elsewhere, together with related options.
        "per_listener_settings"
        | "persistence"
        | "retained_persistence"
        | "persistence_location"
        | "log_type"
        | "allow_anonymous"
        | "password_file"
        | "acl_file" => {}
        word if options::is_plugin_option(word) => {}
        "upgrade_outgoing_qos" | "allow_duplicate_messages" if boolean(line, report).as_deref() == Some("false") => {}
        "log_dest" if line.value == "stderr" || line.value == "stdout" => {}
        "max_inflight_messages" => {
            let value = if is_zero { "65535" } else { &line.value };
            written.key("mqtt.max_inflight", value, line, report);
            written.key("mqtt.receive_maximum", value, line, report);
        }
        "max_queued_messages" | "max_queued_bytes" if is_zero => {
            line.note(Other, report, "by default, only `storage.disk_limit` and `node.memory_limit` limit queues");
        }
        "max_queued_messages" => {
            line.note(
                Other,
                report,
                "when a queue is full, Primer drops the oldest message instead of the newest (see `sessions.overflow`)",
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
                let message = format!("must be a number followed by h, d, w, m or y, got {:?}", line.value);
                report.fault(&line.origin, line.key(), message);
            }
        },
        "allow_zero_length_clientid" if boolean(line, report).as_deref() == Some("false") => {
            line.note(Different, report, "clients with an empty client ID are accepted and assigned one");
        }
        // Dropping this option would admit clients that mosquitto rejects.
        "clientid_prefixes" => {
            let message = Advice(
                "not supported, and ignoring it would admit clients that mosquitto rejects",
                "import a copy of the file without this line, and restrict client IDs with an ACL (%c in a `pattern`) \
                 or a rule",
            );
            report.fault(&line.origin, line.key(), message);
        }
        word => {
            if let Some((group, why)) = options::reason(word) {
                line.note(group, report, why);
            }
        }
    }
}

/// Converts a payload size limit into a packet size limit, unless one is already set.
fn payloads(line: &OptionLine, written: &mut ConfigWriter, report: &mut ImportReport) {
    let Ok(bytes) = line.value.parse::<u64>() else {
        return report.fault(&line.origin, line.key(), format!("must be a number of bytes, got {:?}", line.value));
    };
    if bytes > 0 && written.get("mqtt.max_packet_size").is_none() {
        line.note(Other, report, "converted to `mqtt.max_packet_size`, with 64 KiB added for packet headers");
        let bytes = bytes.saturating_add(PACKET_OVERHEAD_BYTES).min(268_435_460);
        written.key("mqtt.max_packet_size", &bytes.to_string(), line, report);
    }
}

fn storage(
    file: &Path,
    global: &[OptionLine],
    plugins: &[Plugin<'_>],
    written: &mut ConfigWriter,
    report: &mut ImportReport,
) {
    let last = |words: &[&str]| global.iter().rev().find(|line| words.contains(&line.word.as_str()));
    let switch = last(&["persistence", "retained_persistence"]);
    let is_on = |line: &&OptionLine| boolean(line, report).as_deref() == Some("true");
    let Some(line) = switch.filter(is_on).or(plugins.iter().find_map(Plugin::persistence_line)) else {
        if let Some(line) = last(&["persistence_location"]).filter(|_| switch.is_none()) {
            report.other(&line.origin, line.key(), "ignored without `persistence true`");
        }
        return;
    };
    let location = Path::new(last(&["persistence_location"]).map_or("", |line| line.value.as_str()));
    // Only the mosquitto user can access mosquitto's own directory.
    let is_mosquitto_directory = location.starts_with("/var/lib/mosquitto");
    let directory = if is_mosquitto_directory { "/var/lib/primer".into() } else { location.join("primer") };
    written.key("storage.directory", &quoted(&directory.to_string_lossy()), line, report);
    if !switch.is_some_and(|switch| std::ptr::eq(switch, line)) {
        let message = Advice(
            "Primer cannot read this plugin's database",
            "to get a mosquitto.db to import, add `persistence true` while mosquitto is running, send it SIGHUP, and \
             then stop it",
        );
        return report.different(&line.origin, line.key(), message);
    }
    let database = location.join(last(&["persistence_file"]).map_or("mosquitto.db", |line| line.value.as_str()));
    let has_bridges = global.iter().any(|line| line.word == "connection");
    let option = if has_bridges { format!(" --mosquitto-config {}", file.display()) } else { String::new() };
    let hint = format!(
        "stop mosquitto, then import its sessions and messages with `primer import {} --data {}{option}`",
        database.display(),
        directory.display()
    );
    written.database = Some(database);
    report.other(&line.origin, line.key(), hinted("Primer uses its own data directory", hint));
}

fn log_level(global: &[OptionLine], written: &mut ConfigWriter, report: &mut ImportReport) {
    const LEVELS: [&str; 4] = ["error", "warn", "info", "debug"];
    let mut loudest = None;
    for line in global.iter().filter(|line| line.word == "log_type") {
        let level = match line.value.as_str() {
            "error" | "none" => 0,
            "warning" => 1,
            "notice" | "information" | "subscribe" | "unsubscribe" => 2,
            "debug" | "all" => 3,
            other => {
                report.other(&line.origin, line.key(), format!("log type {other:?} has no equivalent in `log.level`"));
                continue;
            }
        };
        if loudest.is_none_or(|(loudest, _)| level > loudest) {
            loudest = Some((level, line));
        }
    }
    let Some((level, line)) = loudest else { return };
    // The log messages that people usually look for are at info level.
    let level = if level < 2 && line.value != "none" {
        line.note(Other, report, "`log.level` is set to info so that listen addresses and rejected clients are logged");
        2
    } else {
        level
    };
    if let Some(level) = LEVELS.get(level) {
        written.key("log.level", &quoted(level), line, report);
    }
}

/// Adds a note about the permissions needed for management commands, which a mosquitto ACL file does not grant.
pub(super) fn note_command_permissions(lines: &[OptionLine], report: &mut ImportReport) {
    if let Some(line) = lines.iter().find(|line| line.word.ends_with("acl_file")) {
        let message = Advice(
            "the ACL file must also grant access to Primer's management commands",
            "add `user NAME` and `topic write $CONTROL/#` to the ACL file, or add a [listeners.unix.NAME] with \
             `operators = true`",
        );
        line.note(Other, report, message);
    }
}

/// Converts an option that is per listener in mosquitto but global in Primer. The lowest value wins.
fn shared(listeners: &[ListenerSection], word: &str, key: &str, written: &mut ConfigWriter, report: &mut ImportReport) {
    let lines: Vec<&OptionLine> = listeners.iter().filter_map(|listener| listener.get(word)).collect();
    let number = |line: &&&OptionLine| line.value.parse::<u64>().unwrap_or(u64::MAX);
    if let Some(least) = lines.iter().min_by_key(number) {
        written.key(key, &least.value, least, report);
        let differs = |listener: &ListenerSection| listener.get(word).is_none_or(|line| line.value != least.value);
        if listeners.iter().filter(|listener| listener.is_explicit()).any(differs) {
            report.different(
                &least.origin,
                least.key(),
                format!("`{key}` applies to all listeners, not just this one"),
            );
        }
    }
}

/// Normalizes a boolean value to `true` or `false`, or reports an error.
pub(super) fn boolean(line: &OptionLine, report: &mut ImportReport) -> Option<String> {
    let value = line.value.to_ascii_lowercase();
    match value.as_str() {
        "true" | "1" => return Some("true".to_owned()),
        "false" | "0" => return Some("false".to_owned()),
        _ => {}
    }
    report.fault(&line.origin, line.key(), format!("must be true or false, got {:?}", line.value));
    None
}

/// Returns the quoted path. mosquitto resolves relative paths against the working directory, whereas Primer uses the
/// configuration file's directory.
pub(super) fn path(line: &OptionLine, report: &mut ImportReport) -> Option<String> {
    if Path::new(&line.value).is_relative() {
        report.other(&line.origin, line.key(), "relative paths are resolved against the directory of primer.toml");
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
