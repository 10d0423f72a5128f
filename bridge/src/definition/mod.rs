//! A bridge's definition, as written in `[bridges.NAME]` and in commands. It is validated by `plan`.

mod values;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use documented::DocumentedFields;
use primer_core::topic;
use primer_diagnostic::{Diagnostic, Hint};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::values::{ByteSize, MqttVersion, TimeSpan, UrlList};

/// Stands for a secret in output.
pub(crate) const HIDDEN: &str = "***";

/// Settings of a bridge. Only `address` has no default. docs/reference/bridges.md explains each key.
#[derive(Clone, PartialEq, Serialize, Deserialize, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct BridgeDefinition {
    /// URLs of the remote: `mqtt`, `mqtts`, `ws`, `wss`, `http`, `https`, `postgres`, `kafka` or `kafkas`. The first is
    /// the primary, and the others are fallbacks.
    pub address: UrlList,
    /// Enable the bridge. A disabled bridge does not connect or queue messages. Default: true.
    pub enabled: bool,
    /// Run the bridge only on this cluster node. Default: any node.
    pub node: Option<String>,
    /// Client ID to use on the remote. Default: `HOST-ID.NAME`, where ID is unique to the site.
    pub client_id: Option<String>,
    /// Username for the remote.
    pub username: Option<String>,
    /// Password for the remote.
    pub password: Option<String>,
    /// File containing the password. It is read on every connection attempt.
    pub password_file: Option<PathBuf>,
    /// Base64-encoded Azure IoT Hub device key, used to sign SAS tokens.
    pub sas_key: Option<String>,
    /// MQTT version. Default: 5.0, falling back to 3.1.1.
    pub version: Option<MqttVersion>,
    /// Keep alive interval. Default: 60s.
    pub keep_alive: TimeSpan,
    /// How long the remote keeps the bridge's session after a disconnect. Default: forever.
    pub session_expiry: TimeSpan,
    /// File of trusted CA certificates. Default: the system's CA certificates.
    pub cafile: Option<PathBuf>,
    /// Directory of trusted CA certificates.
    pub capath: Option<PathBuf>,
    /// Also trust the system's CA certificates.
    pub tls_use_os_certs: bool,
    /// File containing the client certificate chain.
    pub certfile: Option<PathBuf>,
    /// File containing the client certificate's private key.
    pub keyfile: Option<PathBuf>,
    /// ALPN protocol to request.
    pub alpn: Option<String>,
    /// Do not verify the hostname in the remote's certificate.
    pub insecure: bool,
    /// Minimum TLS version: `"1.2"` or `"1.3"`.
    pub tls_version: Option<String>,
    /// Colon-separated list of TLS 1.2 cipher suites.
    pub ciphers: Option<String>,
    /// Proxy URL (`http` or `socks5h`).
    pub proxy: Option<String>,
    /// Local IP address to connect from.
    pub bind: Option<IpAddr>,
    /// How long the operating system waits before closing an unresponsive TCP connection.
    pub tcp_user_timeout: Option<TimeSpan>,
    /// How long to wait for a response from the remote before reconnecting. Default: 30s.
    pub ack_timeout: TimeSpan,
    /// Reconnect backoff: the initial delay, the maximum delay, and how long a connection must last to reset the delay.
    /// Default: 1s, 60s, 30s.
    pub retry: Vec<TimeSpan>,
    /// Switch back to the first address when it becomes reachable again. Default: true.
    pub prefer_first: bool,
    /// Connect only when there are messages to send, using these thresholds.
    pub lazy: Option<Lazy>,
    /// Topic on which to publish the connection state as a retained `1` or `0`, both locally and on the remote. `%c`
    /// expands to the client ID.
    pub notify: Option<String>,
    /// Publish the `notify` state on the remote as well as locally. Default: true.
    pub notify_remote: bool,
    /// Add the `primer-via` user property to messages, to detect loops. It is always added if the remote is a Primer
    /// broker. Default: only when a loop is possible.
    pub loop_detection: Option<bool>,
    /// Compress traffic to other Primer brokers. Default: true.
    pub compress: bool,
    /// Maximum number of messages per second on each connection.
    pub rate: Option<f64>,
    /// Maximum number of bytes per second on each connection.
    pub rate_bytes: Option<ByteSize>,
    /// Maximum number of unacknowledged messages in each direction. Default: 1,000 for MQTT 5.0, otherwise 100.
    pub receive_maximum: Option<u16>,
    /// Maximum size of an outgoing MQTT packet or HTTP request body.
    pub max_packet_size: Option<ByteSize>,
    /// Maximum number of topic aliases in each direction. Default: 32.
    pub topic_alias_maximum: u16,
    /// Number of parallel connections. Messages are distributed by topic. Default: 1.
    pub connections: usize,
    /// Forward the retain flag. Default: true.
    pub retain: bool,
    /// Add the original publish time to each message as the `primer-time` user property.
    pub timestamp: bool,
    /// How long a QoS 1 publish waits for the remote's PUBACK before the message is written to disk instead. Default:
    /// 0s.
    pub wait_for_remote: TimeSpan,
    /// Maximum size of each lane. Default: unlimited with a data directory, and otherwise a quarter of the memory
    /// budget.
    pub max_bytes: Option<ByteSize>,
    /// Maximum number of messages in each lane.
    pub max_messages: Option<usize>,
    /// What to do when a lane is full: `drop_oldest` or `reject`. Default: `drop_oldest`.
    pub overflow: LaneOverflow,
    /// How long to keep messages in the outbox if they have no expiry of their own.
    pub ttl: Option<TimeSpan>,
    /// After an outage, send new messages before the backlog.
    pub live_first: bool,
    /// Maximum number of messages per batch. Default: 100 for HTTP, 5,000 for PostgreSQL and Kafka.
    pub batch: Option<usize>,
    /// Format of the HTTP request body: `json`, `lines` or `payload`. Default: `json`.
    pub body: BodyFormat,
    /// HTTP headers to send with each request.
    pub headers: BTreeMap<String, String>,
    /// PostgreSQL table, as `TABLE` or `SCHEMA.TABLE`. Default: `messages`.
    pub table: Option<String>,
    /// Table columns, each mapped to `SOURCE` or `SOURCE::TYPE`. Default: time, topic and payload.
    pub columns: BTreeMap<String, String>,
    /// Columns that identify an existing row to update. Default: every message inserts a new row.
    pub upsert_key: Vec<String>,
    /// SASL mechanism for Kafka. Default: `plain`.
    pub sasl: Option<Sasl>,
    /// Topics to send to the remote.
    pub out: Vec<Mapping>,
    /// Topics to receive from the remote.
    #[serde(rename = "in")]
    pub inward: Vec<Mapping>,
}

/// Topics that cross a bridge in one direction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mapping {
    /// Filter at the side from which the messages come.
    pub topic: String,
    /// Pattern at the other side. Default: the same topic.
    pub to: Option<String>,
    /// Pattern for the key of a record in Kafka. Default: the topic.
    pub key: Option<String>,
    /// Filters of topics to leave out.
    #[serde(default)]
    pub except: Vec<String>,
    /// QoS across the bridge. Default: 1. With 0, nothing waits while the bridge is not connected.
    pub qos: Option<u8>,
    /// Name of a separate outbox.
    pub lane: Option<String>,
    /// Priority of the lane, 0 to 9. Default: 5, and 4 for messages without a lane.
    pub priority: Option<u8>,
    /// Time to live, in place of that of the bridge.
    pub ttl: Option<TimeSpan>,
    /// Size of the lane, in place of that of the bridge.
    pub max_bytes: Option<ByteSize>,
    /// Number of messages of the lane, in place of that of the bridge.
    pub max_messages: Option<usize>,
    /// Policy of the full lane, in place of that of the bridge.
    pub overflow: Option<LaneOverflow>,
    /// Order after an outage, in place of that of the bridge.
    pub live_first: Option<bool>,
}

/// Conditions on which a lazy bridge connects and disconnects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Lazy {
    /// Number of waiting messages at which the bridge connects. Default: 10.
    pub messages: usize,
    /// Age of a waiting message at which the bridge connects. Default: 5 minutes.
    pub age: TimeSpan,
    /// Time without a message after which the bridge disconnects. Default: 60 s.
    pub idle: TimeSpan,
}

/// Policy of a full lane.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LaneOverflow {
    /// Drops and counts the oldest messages.
    #[default]
    DropOldest,
    /// Refuses new messages: publishers get an error.
    Reject,
}

/// Form of the body of a POST.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BodyFormat {
    /// An array with an object for each message.
    #[default]
    Json,
    /// The payloads, a line each.
    Lines,
    /// One payload.
    Payload,
}

/// Mechanism of SASL for Kafka.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sasl {
    /// RFC 4616.
    #[default]
    #[serde(rename = "plain", alias = "PLAIN")]
    Plain,
    /// RFC 7677.
    #[serde(rename = "scram-sha-256", alias = "SCRAM-SHA-256")]
    ScramSha256,
    /// Like SCRAM-SHA-256, with SHA-512.
    #[serde(rename = "scram-sha-512", alias = "SCRAM-SHA-512")]
    ScramSha512,
}

/// Error of an invalid definition.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct BridgeDefinitionError {
    /// Key with the fault.
    pub key: &'static str,
    /// Index of the mapping, if the key is `out` or `in`.
    pub mapping: Option<usize>,
    /// The rule that the value breaks.
    pub why: String,
    /// What the user can do about it.
    pub hint: Option<String>,
}

impl Hint for BridgeDefinitionError {
    fn hint(&self) -> Option<String> {
        self.hint.clone()
    }
}

pub(crate) fn wrong(key: &'static str, why: impl Into<Diagnostic>) -> BridgeDefinitionError {
    let Diagnostic { message, hint } = why.into();
    BridgeDefinitionError { key, mapping: None, why: message, hint }
}

pub(crate) fn require(holds: bool, key: &'static str, why: impl Into<Diagnostic>) -> Result<(), BridgeDefinitionError> {
    if holds { Ok(()) } else { Err(wrong(key, why)) }
}

impl Default for Lazy {
    fn default() -> Self {
        Self { messages: 10, age: TimeSpan::seconds(300), idle: TimeSpan::seconds(60) }
    }
}

impl Default for BridgeDefinition {
    fn default() -> Self {
        Self {
            address: UrlList::default(),
            enabled: true,
            node: None,
            client_id: None,
            username: None,
            password: None,
            password_file: None,
            sas_key: None,
            version: None,
            keep_alive: TimeSpan::seconds(60),
            session_expiry: TimeSpan(Duration::MAX),
            cafile: None,
            capath: None,
            tls_use_os_certs: false,
            certfile: None,
            keyfile: None,
            alpn: None,
            insecure: false,
            tls_version: None,
            ciphers: None,
            proxy: None,
            bind: None,
            tcp_user_timeout: None,
            ack_timeout: TimeSpan::seconds(30),
            retry: Vec::new(),
            prefer_first: true,
            lazy: None,
            notify: None,
            notify_remote: true,
            loop_detection: None,
            compress: true,
            rate: None,
            rate_bytes: None,
            receive_maximum: None,
            max_packet_size: None,
            topic_alias_maximum: 32,
            connections: 1,
            retain: true,
            timestamp: false,
            wait_for_remote: TimeSpan::seconds(0),
            max_bytes: None,
            max_messages: None,
            overflow: LaneOverflow::default(),
            ttl: None,
            live_first: false,
            batch: None,
            body: BodyFormat::default(),
            headers: BTreeMap::new(),
            table: None,
            columns: BTreeMap::new(),
            upsert_key: Vec::new(),
            sasl: None,
            out: Vec::new(),
            inward: Vec::new(),
        }
    }
}

impl BridgeDefinition {
    /// Returns the files of the definition by key.
    pub fn files_mut(&mut self) -> impl Iterator<Item = (&'static str, &mut PathBuf)> {
        let Self { password_file, cafile, capath, certfile, keyfile, .. } = self;
        let keys = ["password_file", "cafile", "capath", "certfile", "keyfile"];
        keys.into_iter()
            .zip([password_file, cafile, capath, certfile, keyfile])
            .filter_map(|(key, file)| Some((key, file.as_mut()?)))
    }

    /// Returns the reason if the bridge takes the requests for twins to its remote. A broker with twins of its own
    /// cannot have such a bridge, because two would answer.
    #[must_use]
    pub fn conflict_with_twins(&self) -> Option<Diagnostic> {
        let takes_requests = |mapping: &&Mapping| {
            // Use the names in the filter itself as representatives of every thing and shadow that it matches.
            let level =
                |at| mapping.topic.split('/').nth(at).filter(|name| !["+", "#"].contains(name)).unwrap_or("\u{fffd}");
            let shadows = ["shadow".to_owned(), format!("shadow/name/{}", level(5))];
            let topics = shadows.iter().flat_map(|shadow| {
                ["get", "update", "delete"].map(|request| format!("$aws/things/{}/{shadow}/{request}", level(2)))
            });
            let mut taken = topics.filter(|name| topic::matches(&mapping.topic, name));
            taken.any(|name| !mapping.except.iter().any(|except| topic::matches(except, &name)))
        };
        let filter = &self.out.iter().find(takes_requests).filter(|_| self.enabled)?.topic;
        let message = format!("{filter:?} forwards twin requests to the remote, but this broker also handles them");
        let hint = "add `except = [\"$aws/things/+/shadow/#\"]` to the mapping, or disable `devices.twin`";
        Some(Diagnostic::new(message).with_hint(hint))
    }

    /// Makes relative paths begin at a folder.
    pub fn resolve_files(&mut self, folder: &Path) {
        self.files_mut().for_each(|(_, file)| *file = folder.join(&*file));
    }

    /// Returns all keys with other values than the defaults, including secrets.
    #[must_use]
    pub fn to_keys(&self) -> Map<String, Value> {
        let [Ok(Value::Object(mut keys)), Ok(defaults)] = [self, &Self::default()].map(serde_json::to_value) else {
            return Map::new();
        };
        keys.retain(|key, value| *value != defaults[key]);
        let mappings = keys.values_mut().filter_map(Value::as_array_mut).flatten().filter_map(Value::as_object_mut);
        mappings.for_each(|mapping| {
            mapping.retain(|_, value| !value.is_null() && value.as_array().is_none_or(|all| !all.is_empty()));
        });
        keys
    }

    /// Returns true for a copy [without secrets](Self::without_secrets) of a definition that had some.
    pub(crate) fn lacks_secrets(&self) -> bool {
        let mut secrets = self.password.iter().chain(&self.sas_key).chain(self.headers.values());
        let mut urls = self.address.0.iter().chain(&self.proxy);
        secrets.any(|secret| secret == HIDDEN) || urls.any(|url| url.contains(HIDDEN) && *url == redacted_url(url))
    }

    /// Returns a copy for output, without passwords, keys, values of headers, queries of URLs and paths of HTTP.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let mut copy = self.clone();
        let secrets = copy.password.iter_mut().chain(&mut copy.sas_key).chain(copy.headers.values_mut());
        secrets.for_each(|secret| HIDDEN.clone_into(secret));
        copy.address.0.iter_mut().chain(&mut copy.proxy).for_each(|url| *url = redacted_url(url));
        copy
    }
}

impl std::fmt::Debug for BridgeDefinition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.without_secrets().to_keys().fmt(f)
    }
}

/// Returns a URL without login and query, and without the path of an HTTP remote, where webhooks have a token.
pub(crate) fn redacted_url(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    // Without a scheme, or with a `?` before the last `@`, there is no way to tell where the password is.
    let is_unclear =
        scheme.is_empty() && rest.contains('=') || rest.rsplit_once('@').is_some_and(|(login, _)| login.contains('?'));
    if is_unclear {
        return format!("{scheme}{HIDDEN}");
    }
    let (login, rest) = rest.rsplit_once('@').map_or((String::new(), rest), |(_, rest)| (format!("{HIDDEN}@"), rest));
    let secret = rest.find(|c| c == '?' || c == '/' && scheme.starts_with("http")).filter(|at| at + 1 < rest.len());
    secret.map_or_else(|| format!("{scheme}{login}{rest}"), |at| format!("{scheme}{login}{}{HIDDEN}", &rest[..=at]))
}
