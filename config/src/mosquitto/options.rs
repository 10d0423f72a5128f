//! Maps each mosquitto option to the keys that replace it, or to the reason it has no equivalent.

use primer_diagnostic::Diagnostic;

use super::report::ReportSection::{self, Different, Needless, Other};
use crate::{
    problem::{did_you_mean, hinted},
    suggestion::nearest,
};

/// Report section and explanation for an option that has no equivalent.
pub(super) type Reason = (ReportSection, &'static str);

const BRIDGE: Reason = (Other, "bridges are configured in [bridges.NAME] tables; see docs/guides/bridges.md");
const DATABASE: Reason = (Needless, "Primer writes each message to disk as it arrives");
const PLUGIN: Reason = (Different, "Primer does not load plugins, but the importer converts the common ones");
const PSK: Reason = (Different, "TLS-PSK is not supported; only certificates are");
const TLS: Reason = (Other, "TLS parameters other than `tls_version` are not configurable");
const LOG: Reason =
    (Needless, "Primer logs to stderr with timestamps, for journald or the container runtime to collect");
const ALWAYS: Reason = (Needless, "Primer always does this");

/// Options that have no equivalent.
const WORDS: &[(&str, Reason)] = &[
    ("retry_interval", (Needless, "messages are resent only when the client reconnects, as MQTT requires")),
    ("listener_auto_id_prefix", (Other, "Primer generates its own client identifiers")),
    ("autosave_interval", DATABASE),
    ("autosave_on_changes", DATABASE),
    ("persistence_file", DATABASE),
    ("allow_duplicate_messages", (Other, "see `mqtt.allow_duplicate_messages`")),
    ("allow_zero_length_clientid", ALWAYS),
    ("auto_id_prefix", (Other, "Primer generates its own client identifiers")),
    ("clientid_prefixes", (Different, "use an ACL or a rule to restrict client IDs")),
    ("check_retain_source", ALWAYS),
    ("retain_expiry_interval", (Different, "retained messages expire only if the publisher sets an expiry")),
    (
        "upgrade_outgoing_qos",
        (Different, "messages are delivered at the lower of the publish and subscription QoS, as MQTT requires"),
    ),
    ("set_tcp_nodelay", ALWAYS),
    ("max_inflight_bytes", (Other, "there is no separate limit on in-flight bytes; see `sessions.max_outbox`")),
    ("max_topic_alias_broker", (Other, "Primer uses up to 32 aliases, or the client's maximum if lower")),
    ("accept_protocol_versions", (Needless, "MQTT 3.1, 3.1.1 and 5.0 are always accepted")),
    ("mount_point", (Different, "mount points are not supported")),
    ("bind_interface", (Different, "listeners bind to IP addresses, not interface names")),
    ("http_dir", (Different, "Primer does not serve files")),
    ("websockets_headers_size", (Needless, "request headers have a fixed limit")),
    ("websockets_log_level", LOG),
    ("websockets_max_packet_size", (Other, "`mqtt.max_packet_size` also applies to WebSocket clients")),
    ("packet_buffer_size", (Needless, "buffers grow as needed")),
    ("capath", (Different, "CA directories are not supported; all CA certificates must be in `cafile`")),
    ("ciphers", TLS),
    ("ciphers_tls1.3", TLS),
    ("dhparamfile", TLS),
    ("tls_engine", TLS),
    ("tls_engine_kpass_sha1", TLS),
    ("tls_keyform", TLS),
    ("tls_keylog", TLS),
    ("disable_client_cert_date_checks", (Different, "expired certificates are always rejected")),
    ("psk_file", PSK),
    ("psk_hint", PSK),
    ("proxy_protocol_v2_require_tls", (Different, "Primer does not check whether clients use TLS to the proxy")),
    ("user", (Needless, "the service manager chooses which user Primer runs as")),
    ("pid_file", (Needless, "the service manager tracks the process")),
    ("log_facility", LOG),
    ("log_dest", LOG),
    ("log_timestamp", LOG),
    ("log_timestamp_format", LOG),
    ("connection_messages", LOG),
    ("global_max_clients", (Other, "the number of sessions is limited only by `node.memory_limit`")),
    ("enable_control_api", (Other, "a running broker is managed with the `primer` command")),
    ("global_plugin", PLUGIN),
    ("plugin", PLUGIN),
    ("plugin_load", PLUGIN),
    ("plugin_use", PLUGIN),
    ("auth_plugin", PLUGIN),
    ("auth_plugin_deny_special_chars", PLUGIN),
    ("connection", BRIDGE),
    ("address", BRIDGE),
    ("addresses", BRIDGE),
    ("topic", BRIDGE),
    ("cleansession", BRIDGE),
    ("clientid", BRIDGE),
    ("idle_timeout", BRIDGE),
    ("keepalive_interval", BRIDGE),
    ("notifications", BRIDGE),
    ("notifications_local_only", BRIDGE),
    ("notification_topic", BRIDGE),
    ("password", BRIDGE),
    ("restart_timeout", BRIDGE),
    ("round_robin", BRIDGE),
    ("start_type", BRIDGE),
    ("threshold", BRIDGE),
    ("try_private", BRIDGE),
    ("username", BRIDGE),
];

/// Bridge options, as common prefixes with their possible suffixes.
const BRIDGE_OPTIONS: &[(&str, &[&str])] = &[
    (
        "bridge_",
        &[
            "alpn",
            "attempt_unsubscribe",
            "bind_address",
            "cafile",
            "capath",
            "certfile",
            "ciphers",
            "ciphers_tls1.3",
            "identity",
            "insecure",
            "keyfile",
            "max_packet_size",
            "max_topic_alias",
            "outgoing_retain",
            "protocol_version",
            "psk",
            "receive_maximum",
            "reload_type",
            "require_ocsp",
            "session_expiry_interval",
            "tcp_keepalive",
            "tcp_user_timeout",
            "tls_use_os_certs",
            "tls_version",
        ],
    ),
    ("local_", &["cleansession", "clientid", "password", "username"]),
    ("remote_", &["clientid", "password", "username"]),
];

/// Prefixes of options that plugins define.
const PLUGIN_PREFIXES: &[&str] = &["auth_opt_", "plugin_opt_"];

/// Options that have an equivalent, and the keys that replace them. The list is empty if no fixed key applies.
const TAKEN: &[(&str, &[&str])] = &[
    ("include_dir", &[]),
    ("per_listener_settings", &[]),
    ("listener", &["listeners.tcp.default.bind"]),
    ("port", &["listeners.tcp.default.bind"]),
    ("bind_address", &["listeners.tcp.default.bind"]),
    ("protocol", &[]),
    ("socket_domain", &["listeners.tcp.default.bind"]),
    ("certfile", &[]),
    ("keyfile", &[]),
    ("cafile", &[]),
    ("crlfile", &[]),
    ("require_certificate", &[]),
    ("use_identity_as_username", &[]),
    ("use_subject_as_username", &[]),
    ("use_username_as_clientid", &["listeners.tcp.default.use_username_as_clientid"]),
    ("tls_version", &[]),
    ("websockets_origin", &[]),
    ("enable_proxy_protocol", &["listeners.tcp.default.proxies"]),
    ("max_connections", &["listeners.tcp.default.max_connections"]),
    ("listener_allow_anonymous", &["listeners.tcp.default.allow_anonymous"]),
    ("max_qos", &["mqtt.max_qos"]),
    ("maximum_qos", &["mqtt.max_qos"]),
    ("max_topic_alias", &["mqtt.topic_alias_maximum"]),
    ("allow_anonymous", &["access.allow_anonymous"]),
    ("password_file", &["access.password_file"]),
    ("acl_file", &["access.acl_file"]),
    ("persistence", &["storage.directory"]),
    ("retained_persistence", &["storage.directory"]),
    ("persistence_location", &["storage.directory"]),
    ("log_type", &["log.level"]),
    ("max_inflight_messages", &["mqtt.max_inflight", "mqtt.receive_maximum"]),
    ("max_queued_messages", &["sessions.max_queued_messages"]),
    ("max_queued_bytes", &["sessions.max_queued_bytes"]),
    ("max_packet_size", &["mqtt.max_packet_size"]),
    ("message_size_limit", &["mqtt.max_packet_size"]),
    ("max_keepalive", &["mqtt.max_keep_alive"]),
    ("memory_limit", &["node.memory_limit"]),
    ("global_max_connections", &["mqtt.max_connections"]),
    ("queue_qos0_messages", &["sessions.queue_qos0"]),
    ("retain_available", &["mqtt.retain_available"]),
    ("persistent_client_expiration", &["mqtt.max_session_expiry"]),
    ("sys_interval", &["sys.interval"]),
];

/// Explains why an option has no equivalent. Returns `None` if it has one or is unknown.
pub(super) fn reason(word: &str) -> Option<Reason> {
    let exact = WORDS.iter().find(|(known, _)| *known == word).map(|(_, why)| *why);
    let bridge_reason = || {
        let is_match =
            |(begin, ends): &(&str, &[&str])| word.strip_prefix(begin).is_some_and(|end| ends.contains(&end));
        BRIDGE_OPTIONS.iter().any(is_match).then_some(BRIDGE)
    };
    let plugin_reason = || plugin_option_name(word).map(|_| PLUGIN);
    exact.or_else(bridge_reason).or_else(plugin_reason)
}

/// Returns the keys that replace an option, or `None` if it has no equivalent. The list is empty if no fixed key
/// applies.
pub(super) fn keys(word: &str) -> Option<&'static [&'static str]> {
    TAKEN.iter().find(|(known, _)| *known == word).map(|(_, keys)| *keys)
}

/// Returns true if any version of mosquitto supports the option.
pub(super) fn is_known(word: &str) -> bool {
    keys(word).is_some() || reason(word).is_some()
}

pub(super) fn is_bridge_option(word: &str) -> bool {
    reason(word) == Some(BRIDGE)
}

pub(super) fn is_plugin_option(word: &str) -> bool {
    reason(word) == Some(PLUGIN)
}

/// Returns a plugin option's name without its prefix, or `None` if it is not a plugin option.
pub(super) fn plugin_option_name(word: &str) -> Option<&str> {
    PLUGIN_PREFIXES.iter().find_map(|begin| word.strip_prefix(begin))
}

/// Returns the diagnostic for an option that no version of mosquitto supports.
pub(super) fn unknown(word: &str) -> Diagnostic {
    let bridge_words =
        BRIDGE_OPTIONS.iter().flat_map(|(begin, ends)| ends.iter().map(move |end| format!("{begin}{end}")));
    let known: Vec<String> =
        TAKEN.iter().map(|(word, _)| *word).chain(WORDS.iter().map(|(word, _)| *word)).map(str::to_owned).collect();
    let known: Vec<String> = known.into_iter().chain(bridge_words).collect();
    match nearest(word, known.iter().map(String::as_str)) {
        Some(meant) => did_you_mean("unknown mosquitto option", meant),
        None => hinted("unknown mosquitto option", "remove the line"),
    }
}
