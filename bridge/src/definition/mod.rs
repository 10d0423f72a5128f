//! Definition of a bridge, as written in `[bridges.NAME]` and in commands. `plan` checks a definition.

mod values;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use documented::DocumentedFields;
use primer_core::topic;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::values::{Addresses, MqttVersion, Size, Time};

/// Stands for a secret in output.
pub(crate) const HIDDEN: &str = "***";

/// Settings of a bridge. Only `address` has no default. docs/reference/bridges.md explains each key.
#[derive(Clone, PartialEq, Serialize, Deserialize, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct BridgeDefinition {
    /// URLs of the remote: `mqtt`, `mqtts`, `ws`, `wss`, `http`, `https`, `postgres`, `kafka` or `kafkas`. The first is
    /// wanted, the others stand in.
    pub address: Addresses,
    /// False for a bridge that neither connects nor collects messages. Default: true.
    pub enabled: bool,
    /// Name of the only node of a cluster that may run the bridge. Default: any node.
    pub node: Option<String>,
    /// Client identifier at the remote. Default: `HOST.NAME`.
    pub client_id: Option<String>,
    /// User name at the remote.
    pub username: Option<String>,
    /// Password at the remote.
    pub password: Option<String>,
    /// File with the password, read at each connect.
    pub password_file: Option<PathBuf>,
    /// Key of a device of Azure IoT Hub in base64, for signing tokens.
    pub sas_key: Option<String>,
    /// Version of MQTT. Default: 5.0, and 3.1.1 if the remote refuses that.
    pub version: Option<MqttVersion>,
    /// Keep alive. Default: 60 s.
    pub keep_alive: Time,
    /// Time for which the remote keeps the session of a bridge that receives. Default: for ever.
    pub session_expiry: Time,
    /// File with the certificates of trusted authorities. Default: those of the system.
    pub cafile: Option<PathBuf>,
    /// Folder with the certificates of trusted authorities.
    pub capath: Option<PathBuf>,
    /// True to trust the authorities of the system as well.
    pub tls_use_os_certs: bool,
    /// File with the certificate chain of the bridge.
    pub certfile: Option<PathBuf>,
    /// File with the private key of the bridge.
    pub keyfile: Option<PathBuf>,
    /// Protocol for ALPN.
    pub alpn: Option<String>,
    /// True to accept a certificate for another name.
    pub insecure: bool,
    /// Lowest version of TLS: `"1.2"` or `"1.3"`.
    pub tls_version: Option<String>,
    /// Cipher suites of TLS 1.2, separated by colons.
    pub ciphers: Option<String>,
    /// URL of a proxy: `http` or `socks5h`.
    pub proxy: Option<String>,
    /// Local address of the connection.
    pub bind: Option<IpAddr>,
    /// Time after which the system gives up a silent TCP connection.
    pub dead_after: Option<Time>,
    /// Time without an answer after which the bridge connects anew. Default: 30 s.
    pub ack_timeout: Time,
    /// First and longest pause between attempts, and the life of a link that resets the pause. Default: 1, 60, 30 s.
    pub retry: Vec<Time>,
    /// True to return to the first address when the address answers again. Default: true.
    pub prefer_first: bool,
    /// Conditions for connecting only while messages wait.
    pub lazy: Option<Lazy>,
    /// Topic for the state of the bridge, a retained `1` or `0`, here and at the remote. `%c` is the client identifier.
    pub notify: Option<String>,
    /// False to publish `notify` only at this broker. Default: true.
    pub notify_remote: bool,
    /// True to send the user property `primer-via` always, and false to send it only to a Primer. Default: also to
    /// other brokers, once a message could come back.
    pub marks: Option<bool>,
    /// False to send uncompressed packets to another Primer. Default: true.
    pub compress: bool,
    /// Maximum number of messages a second and connection.
    pub rate: Option<f64>,
    /// Maximum number of bytes a second and connection.
    pub rate_bytes: Option<Size>,
    /// Maximum number of unacknowledged messages in each direction. Default: 1,000; before 5.0, 100.
    pub receive_maximum: Option<u16>,
    /// Size of the largest packet, or body of a POST, that the bridge sends.
    pub max_packet_size: Option<Size>,
    /// Maximum number of topic aliases in each direction. Default: 32.
    pub topic_alias_maximum: u16,
    /// Number of connections, which share the messages by topic. Default: 1.
    pub connections: usize,
    /// False to send no retain flag. Default: true.
    pub retain: bool,
    /// True to add the user property `primer-time`.
    pub stamp: bool,
    /// Time for which a QoS 1 publisher waits for the remote's PUBACK in place of a commit. Default: none.
    pub hold: Time,
    /// Size of each lane. Default: no limit but the disk's. Without a disk, a quarter of the memory limit at most.
    pub max_bytes: Option<Size>,
    /// Number of messages of each lane.
    pub max_messages: Option<usize>,
    /// Policy of a full lane.
    pub overflow: Overflow,
    /// Time to live in the outbox, for messages without a message expiry.
    pub ttl: Option<Time>,
    /// True to send the messages of an outage after the later ones.
    pub live_first: bool,
    /// Maximum number of messages in one write. Default: 100 for HTTP, 5,000 for PostgreSQL and Kafka.
    pub batch: Option<usize>,
    /// Form of the body of a POST.
    pub body: Body,
    /// Headers of each POST.
    pub headers: BTreeMap<String, String>,
    /// Table in PostgreSQL, as `TABLE` or `SCHEMA.TABLE`. Default: `messages`.
    pub table: Option<String>,
    /// Columns of the table, each as `SOURCE` or `SOURCE::TYPE`. Default: time, topic and payload.
    pub columns: BTreeMap<String, String>,
    /// Columns by which a message replaces a row of the table. Default: each message adds a row.
    pub upsert_key: Vec<String>,
    /// Mechanism of the login at Kafka. Default: `plain`.
    pub sasl: Option<Sasl>,
    /// Topics to send.
    pub out: Vec<Mapping>,
    /// Topics to receive.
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
    pub ttl: Option<Time>,
    /// Size of the lane, in place of that of the bridge.
    pub max_bytes: Option<Size>,
    /// Number of messages of the lane, in place of that of the bridge.
    pub max_messages: Option<usize>,
    /// Policy of the full lane, in place of that of the bridge.
    pub overflow: Option<Overflow>,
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
    pub age: Time,
    /// Time without a message after which the bridge disconnects. Default: 60 s.
    pub idle: Time,
}

/// Policy of a full lane.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Overflow {
    /// Drops and counts the oldest messages.
    #[default]
    DropOldest,
    /// Refuses new messages: publishers get an error.
    Reject,
}

/// Form of the body of a POST.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Body {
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
pub struct DefinitionError {
    /// Key with the fault.
    pub key: &'static str,
    /// Index of the mapping, if the key is `out` or `in`.
    pub mapping: Option<usize>,
    /// The rule that the value breaks.
    pub why: String,
}

pub(crate) fn wrong(key: &'static str, why: impl Into<String>) -> DefinitionError {
    DefinitionError { key, mapping: None, why: why.into() }
}

pub(crate) fn require(holds: bool, key: &'static str, why: impl Into<String>) -> Result<(), DefinitionError> {
    if holds { Ok(()) } else { Err(wrong(key, why)) }
}

impl Default for Lazy {
    fn default() -> Self {
        Self { messages: 10, age: Time::seconds(300), idle: Time::seconds(60) }
    }
}

impl Default for BridgeDefinition {
    fn default() -> Self {
        Self {
            address: Addresses::default(),
            enabled: true,
            node: None,
            client_id: None,
            username: None,
            password: None,
            password_file: None,
            sas_key: None,
            version: None,
            keep_alive: Time::seconds(60),
            session_expiry: Time(Duration::MAX),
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
            dead_after: None,
            ack_timeout: Time::seconds(30),
            retry: Vec::new(),
            prefer_first: true,
            lazy: None,
            notify: None,
            notify_remote: true,
            marks: None,
            compress: true,
            rate: None,
            rate_bytes: None,
            receive_maximum: None,
            max_packet_size: None,
            topic_alias_maximum: 32,
            connections: 1,
            retain: true,
            stamp: false,
            hold: Time::seconds(0),
            max_bytes: None,
            max_messages: None,
            overflow: Overflow::default(),
            ttl: None,
            live_first: false,
            batch: None,
            body: Body::default(),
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
    pub fn conflict_with_twins(&self) -> Option<String> {
        let takes_requests = |mapping: &&Mapping| {
            // The filter's own names stand for all things and shadows that the filter matches.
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
        Some(format!(
            "{filter} takes the requests for twins to the remote, and this broker answers them itself: turn \
             devices.twin off, or add except = [\"$aws/things/+/shadow/#\"]"
        ))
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
        mappings.for_each(|one| {
            one.retain(|_, value| !value.is_null() && value.as_array().is_none_or(|all| !all.is_empty()));
        });
        keys
    }

    /// Returns true for a copy [without secrets](Self::without_secrets) of a definition that had some.
    pub(crate) fn lacks_secrets(&self) -> bool {
        let mut secrets = self.password.iter().chain(&self.sas_key).chain(self.headers.values());
        let mut urls = self.address.0.iter().chain(&self.proxy);
        secrets.any(|secret| secret == HIDDEN) || urls.any(|url| url.contains(HIDDEN) && *url == shown_url(url))
    }

    /// Returns a copy for output, without passwords, keys, values of headers, queries of URLs and paths of HTTP.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let mut copy = self.clone();
        let secrets = copy.password.iter_mut().chain(&mut copy.sas_key).chain(copy.headers.values_mut());
        secrets.for_each(|secret| HIDDEN.clone_into(secret));
        copy.address.0.iter_mut().chain(&mut copy.proxy).for_each(|url| *url = shown_url(url));
        copy
    }
}

impl std::fmt::Debug for BridgeDefinition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.without_secrets().to_keys().fmt(f)
    }
}

/// Returns a URL without login and query, and without the path of an HTTP remote, where webhooks have a token.
pub(crate) fn shown_url(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    // Without a scheme, or with a `?` before the last `@`, nothing tells where a password is.
    let is_unclear =
        scheme.is_empty() && rest.contains('=') || rest.rsplit_once('@').is_some_and(|(login, _)| login.contains('?'));
    if is_unclear {
        return format!("{scheme}{HIDDEN}");
    }
    let (login, rest) = rest.rsplit_once('@').map_or((String::new(), rest), |(_, rest)| (format!("{HIDDEN}@"), rest));
    let secret = rest.find(|c| c == '?' || c == '/' && scheme.starts_with("http")).filter(|at| at + 1 < rest.len());
    secret.map_or_else(|| format!("{scheme}{login}{rest}"), |at| format!("{scheme}{login}{}{HIDDEN}", &rest[..=at]))
}
