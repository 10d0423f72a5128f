//! The configuration tables. Each field is a key: its type defines the allowed values, and its doc comment is the user
//! documentation.
//!
//! The comment may end with a list of these items:
//! - `Not set: MEANING` and `Example: VALUE`, required on every `Option`.
//! - `On reload: NOTE` for a key whose new value does not take effect everywhere immediately. The note appears in the
//!   reload report.
//! - `Needs a restart.` for a key that a reload does not apply.
//!
//! `env` gives a key a short environment variable in addition to the one derived from its full name.

#![expect(unused_qualifications, reason = "confique's derive generates them for nested structs")]

use confique::Config;
use primer::{CopySync, UnderReplicated, frontend::storage::BUDGET_BYTES_MIN};
use serde::{Deserialize, Serialize};

use crate::values::{
    AddressesValue, ClaimsValue, ClusterSecret, CountValue, FileValue, FiltersValue, FolderValue, Hosts, JoinValue,
    NamesValue, NewPath, Password, QuotasValue, Seconds, SizeValue, TextValue, TimeValue, TopicLevel, UrlValue,
    UsersValue, Voters,
};

// Bounds on durations are in milliseconds.
const SECOND: u64 = 1000;
const HOUR: u64 = 3600 * SECOND;
const DAY: u64 = 24 * HOUR;

const U32_MAX: u64 = u32::MAX as u64;

/// Smallest size that leaves room for a small message.
const CAPACITY_BYTES_MIN: u64 = 1 << 10;

/// All tables except those of listeners, queues, logs and bridges, in the order in which they are shown.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct ConfigTables {
    #[config(nested)]
    pub(crate) node: NodeTable,
    #[config(nested)]
    pub(crate) log: LoggingTable,
    #[config(nested)]
    pub(crate) access: AccessTable,
    #[config(nested)]
    pub(crate) mqtt: Mqtt,
    #[config(nested)]
    pub(crate) sessions: Sessions,
    #[config(nested)]
    pub(crate) storage: Storage,
    #[config(nested)]
    pub(crate) rules: RulesTable,
    #[config(nested)]
    pub(crate) cluster: ClusterTable,
    #[config(nested)]
    pub(crate) http: HttpTable,
    #[config(nested)]
    pub(crate) jwt: Jwt,
    #[config(nested)]
    pub(crate) hook: Hook,
    #[config(nested)]
    pub(crate) devices: DevicesTable,
    #[config(nested)]
    pub(crate) sys: Sys,
}

/// General broker settings.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct NodeTable {
    /// Node name, used in `$SYS/brokers/NAME/...` topics and to identify the node in a cluster.
    ///
    /// - Needs a restart.
    #[config(default = "primer", env = "PRIMER_NODE")]
    pub(crate) name: TopicLevel,
    /// Memory limit for the whole process. Half of it is the budget for messages, sessions and subscriptions. Use at
    /// least 64M.
    ///
    /// - Not set: half of the machine's or container's memory, up to 1G on 32-bit systems
    /// - Example: `"2G"`
    /// - On reload: the number of threads and of concurrent password checks changes after a restart
    pub(crate) memory_limit: Option<SizeValue<{ 1 << 20 }>>,
    /// Maximum time to wait for a graceful shutdown.
    #[config(default = "5s")]
    pub(crate) drain_timeout: TimeValue<0, DAY>,
}

/// Logging. The log is written to stderr.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct LoggingTable {
    /// Log level. To set levels per module, use the PRIMER_LOG environment variable, such as
    /// `info,primer_broker=debug`.
    #[config(default = "info")]
    pub(crate) level: LogLevelSetting,
    /// Log format: plain text, or one JSON object per line.
    ///
    /// - Needs a restart.
    #[config(default = "text")]
    pub(crate) format: LogFormat,
}

/// Least severe level that is logged.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LogLevelSetting {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevelSetting {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// Format of a line of the log.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LogFormat {
    Text,
    Json,
}

/// Client authentication and authorization.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct AccessTable {
    /// Allow clients to connect without a username.
    ///
    /// - Not set: false if a password file, users, JWT or a hook is configured, otherwise true
    /// - Example: `false`
    pub(crate) allow_anonymous: Option<bool>,
    /// Password file in mosquitto_passwd format, with one NAME:HASH line per user.
    ///
    /// - Not set: none
    /// - Example: `"passwords"`
    pub(crate) password_file: Option<FileValue>,
    /// ACL file in mosquitto format, listing the topics that each user may publish and subscribe to.
    ///
    /// - Not set: only the rules added with `primer acl` apply, if enabled
    /// - Example: `"acl"`
    pub(crate) acl_file: Option<FileValue>,
    /// File of users, groups and roles, in the format of mosquitto's dynamic security plugin.
    ///
    /// - Not set: none
    /// - Example: `"dynamic-security.json"`
    pub(crate) dynamic_security_file: Option<FileValue>,
    /// Apply ACL rules to this broker's bridges, which act as the user bridge/NAME. mosquitto exempts its bridges.
    #[config(default = true)]
    pub(crate) restrict_bridges: bool,
    /// Users with plaintext passwords, as "NAME:PASSWORD", for small installations. They can log in with a password or
    /// with SCRAM-SHA-256.
    #[config(default = [], env = "PRIMER_USER")]
    pub(crate) users: UsersValue,
    /// Allow any user to resume a session by its client ID. If false, a session belongs to its user for as long as that
    /// user exists, and other users are rejected (0x85).
    #[config(default = false)]
    pub(crate) share_sessions: bool,
    /// What to do when an MQTT 3.1 or 3.1.1 client publishes without permission: close the connection, or acknowledge
    /// and drop the message as mosquitto does. MQTT 5.0 clients always receive a reason code.
    #[config(default = "disconnect")]
    pub(crate) denied_publish: DeniedPublish,
    /// Report denied requests to MQTT 5.0 clients as Not authorized (0x87) instead of Unspecified error (0x80).
    #[config(default = true)]
    pub(crate) reveal_denials: bool,
}

/// Response to an unauthorized publish of a client that has no reason codes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DeniedPublish {
    Disconnect,
    Drop,
}

/// MQTT protocol settings and client limits.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Mqtt {
    /// Maximum size of a packet received from a client.
    ///
    /// - Not set: 16M, or 1/16 of `node.memory_limit` if that is less
    /// - Example: `"1M"`
    /// - On reload: applies to new connections only
    pub(crate) max_packet_size: Option<SizeValue<16, 268_435_460>>,
    /// Maximum number of unacknowledged QoS 1 and 2 messages from each client (Receive Maximum).
    ///
    /// - On reload: applies to new connections only
    #[config(default = 65_535)]
    pub(crate) receive_maximum: CountValue<1, 65_535>,
    /// Maximum number of unacknowledged QoS 1 and 2 messages sent to each client.
    ///
    /// - On reload: applies to new connections only
    #[config(default = 512)]
    pub(crate) max_inflight: CountValue<1, 65_535>,
    /// Maximum number of topic aliases per client (Topic Alias Maximum).
    ///
    /// - On reload: applies to new connections only
    #[config(default = 32)]
    pub(crate) topic_alias_maximum: CountValue<0, 65_535>,
    /// Maximum keep alive, sent to MQTT 5.0 clients as Server Keep Alive. Clients that ignore it are disconnected. 0
    /// means no limit. Clients with a keep alive of 0 are not affected.
    ///
    /// - Not set: each client's own keep alive applies
    /// - Example: `"5m"`
    /// - On reload: applies to new connections only
    pub(crate) max_keep_alive: Option<Seconds<0, { 65_535 * SECOND }>>,
    /// Maximum session expiry interval.
    ///
    /// - Not set: no limit
    /// - Example: `"7d"`
    /// - On reload: applies to each existing session when its client next connects
    pub(crate) max_session_expiry: Option<Seconds<0, { (U32_MAX - 1) * SECOND }>>,
    /// Maximum QoS that clients may publish with.
    ///
    /// - On reload: applies to new connections only
    #[config(default = 2)]
    pub(crate) max_qos: CountValue<0, 2>,
    /// Support retained messages (Retain Available).
    ///
    /// - On reload: applies to new connections only
    #[config(default = true)]
    pub(crate) retain_available: bool,
    /// Response Information for MQTT 5.0 clients that request it.
    ///
    /// - Not set: none
    /// - Example: `"answers/"`
    /// - On reload: applies to new connections only
    pub(crate) response_information: Option<TextValue>,
    /// Time to wait for the CONNECT packet on a new connection.
    #[config(default = "10s")]
    pub(crate) connect_timeout: TimeValue<SECOND, DAY>,
    /// Deliver one copy of a message per matching subscription instead of one per client.
    #[config(default = false)]
    pub(crate) allow_duplicate_messages: bool,
    /// Enable EMQX compatibility: queues and logs deliver messages under their original topics, and $queue/FILTER is a
    /// shared subscription.
    ///
    /// - Needs a restart.
    #[config(default = false)]
    pub(crate) emqx_queues: bool,
    /// Maximum number of concurrent connections.
    ///
    /// - On reload: existing connections stay open
    #[config(default = 1_000_000)]
    pub(crate) max_connections: CountValue<1>,
    /// Maximum number of new connections per second. 0 means no limit.
    #[config(default = 0)]
    pub(crate) max_connection_rate: CountValue<0, U32_MAX>,
    /// Maximum number of messages per second from each connection. Faster clients are throttled. 0 means no limit.
    #[config(default = 0)]
    pub(crate) max_publish_rate: CountValue<0, U32_MAX>,
    /// Maximum number of bytes per second from each connection. Faster clients are throttled. 0 means no limit.
    #[config(default = 0)]
    pub(crate) max_byte_rate: SizeValue<0, U32_MAX>,
}

/// Session queues.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Sessions {
    /// Maximum number of queued messages per session.
    ///
    /// - Not set: limited only by the disk limit, or by the memory limit if there is no data directory
    /// - Example: `100000`
    pub(crate) max_queued_messages: Option<CountValue<1>>,
    /// Maximum total size of the queued messages per session.
    ///
    /// - Not set: no limit (2G on 32-bit systems)
    /// - Example: `"256M"`
    pub(crate) max_queued_bytes: Option<SizeValue<CAPACITY_BYTES_MIN>>,
    /// What to do when a session queue is full: drop the oldest message, move new messages to the `$dead/sessions`
    /// queue, or reject them (MQTT 5.0 publishers receive 0x97; older ones are disconnected).
    #[config(default = "drop_oldest")]
    pub(crate) overflow: SessionOverflow,
    /// Queue QoS 0 messages for disconnected sessions.
    #[config(default = false)]
    pub(crate) queue_qos0: bool,
    /// Maximum size of each connection's output buffer.
    #[config(default = "16M")]
    pub(crate) max_outbox: SizeValue<CAPACITY_BYTES_MIN>,
    /// Disconnect slow consumers instead of dropping their QoS 0 messages.
    #[config(default = false)]
    pub(crate) disconnect_slow_consumers: bool,
    /// How shared subscriptions distribute messages: round robin, preferring members that have spare capacity, or
    /// sticky, which sends all messages from a publisher to the same member.
    #[config(default = "round_robin")]
    pub(crate) share_strategy: ShareSetting,
    /// Maximum number of topic filters per user that are shared or have more than three `+` wildcards.
    ///
    /// - On reload: existing subscriptions are kept
    #[config(default = 1000)]
    pub(crate) max_complex_filters: CountValue<1>,
}

/// Policy for a message that arrives at a full session queue.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SessionOverflow {
    DropOldest,
    DeadLetter,
    Reject,
}

/// Choice of the member of a shared subscription.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ShareSetting {
    RoundRobin,
    Sticky,
}

/// Persistent storage. Without a data directory, all data is kept in memory only.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Storage {
    /// Data directory. Sessions, queued messages, retained messages and delayed messages are stored here and survive
    /// restarts and power failures.
    ///
    /// - Not set: data is kept in memory and lost on exit
    /// - Example: `"data"`
    /// - Needs a restart.
    #[config(env = "PRIMER_DATA")]
    pub(crate) directory: Option<NewPath>,
    /// When to acknowledge a stored message: before it is written to disk (background), after an fsync shared with
    /// other messages (batch), or after its own fsync (each).
    #[config(default = "batch", env = "PRIMER_SYNC")]
    pub(crate) sync: SyncPoint,
    /// Maximum size of the data directory.
    ///
    /// - Not set: 4G or half of the available disk space, whichever is less
    /// - Example: `"8G"`
    /// - Needs a restart.
    #[config(env = "PRIMER_DISK_LIMIT")]
    pub(crate) disk_limit: Option<SizeValue<BUDGET_BYTES_MIN>>,
    /// Maximum delay before syncing data that no client is waiting for, such as QoS 0 messages and consumer
    /// acknowledgements. A power failure can lose up to this much of that data.
    #[config(default = "5s")]
    pub(crate) sync_interval: TimeValue<10, HOUR>,
    /// How long to wait for responsive subscribers to acknowledge a message, which avoids writing it to disk. A longer
    /// wait reduces flash wear when subscribers have high latency, but can delay PUBACKs by the same amount.
    #[config(default = "20ms")]
    pub(crate) delivery_wait: TimeValue<0, { 10 * SECOND }>,
    /// How long to delay an fsync while fewer than 10 messages are pending. Reduces flash wear, but delays
    /// acknowledgements to publishers that do not wait for them.
    #[config(default = "0s")]
    pub(crate) commit_delay: TimeValue<0, { 10 * SECOND }>,
    /// Target for the number of bytes written to disk per day. Above 75% of this rate, the broker batches sensor
    /// messages for 150 ms, and raises an alarm if that is not enough. 0 disables the budget.
    #[config(default = "3G")]
    pub(crate) daily_write_budget: SizeValue<0>,
    /// Topic filters for messages that are acknowledged before they are written to disk, overriding `sync`. If a topic
    /// matches several lists, the strictest applies. Queues have their own `sync` setting.
    #[config(default = [])]
    pub(crate) topics_background: FiltersValue,
    /// Topic filters for messages that are acknowledged after an fsync shared with other messages, overriding `sync`.
    #[config(default = [])]
    pub(crate) topics_batch: FiltersValue,
    /// Topic filters for messages that are acknowledged after their own fsync, overriding `sync`.
    #[config(default = [])]
    pub(crate) topics_each: FiltersValue,
}

/// Point at which a stored message is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SyncPoint {
    Background,
    Batch,
    Each,
}

/// Mapping rules. See docs/guides/rules.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct RulesTable {
    /// Directory containing mapping rules (*.rhai, reloaded automatically) and `lookup` tables (*.csv and *.json).
    ///
    /// - Not set: no rules
    /// - Example: `"rules"`
    /// - Needs a restart.
    #[config(env = "PRIMER_RULES")]
    pub(crate) directory: Option<FolderValue>,
    /// Maximum CPU time that a rule may use per message.
    ///
    /// - Needs a restart.
    #[config(default = "1s")]
    pub(crate) timeout: TimeValue<1, { 60 * SECOND }>,
    /// Maximum CPU time that an `ingress` rule may use per message. Other clients may be blocked for this long.
    ///
    /// - Needs a restart.
    #[config(default = "20ms")]
    pub(crate) ingress_timeout: TimeValue<1, { 60 * SECOND }>,
    /// Maximum memory that a rule may use per message. The limit applies separately to its variables and to its
    /// payloads and outputs.
    ///
    /// - Needs a restart.
    /// - Not set: 32M, or 1/8 of `node.memory_limit` if that is less
    /// - Example: `"8M"`
    pub(crate) memory_limit: Option<SizeValue<{ 1 << 20 }, { 1 << 30 }>>,
}

/// Clustering. All nodes can use the same settings. See docs/guides/clusters.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct ClusterTable {
    /// Invitation printed by `primer cluster invite`, or the cluster secret and node addresses in a single string.
    ///
    /// - Not set: `secret` and `seeds` are used
    /// - Example: `"a-long-random-secret@10.0.0.5"`
    /// - Needs a restart.
    #[config(env = "PRIMER_JOIN")]
    pub(crate) join: Option<JoinValue>,
    /// Secret shared by all nodes in the cluster.
    ///
    /// - Not set: the broker runs standalone
    /// - Example: `"a-long-random-secret"`
    /// - Needs a restart.
    pub(crate) secret: Option<ClusterSecret>,
    /// Hostnames or addresses of cluster nodes. Only one needs to be reachable, and the list may include this node.
    ///
    /// - Needs a restart.
    #[config(default = [])]
    pub(crate) seeds: Hosts,
    /// Address to listen on for connections from other nodes.
    ///
    /// - Needs a restart.
    #[config(default = ":7883")]
    pub(crate) bind: AddressesValue,
    /// Addresses that other nodes use to reach this node, one per network. They are tried in order.
    ///
    /// - Not set: detected from the connections to other nodes
    /// - Example: `["10.0.0.5", "gate-1.example"]`
    /// - Needs a restart.
    pub(crate) advertise: Option<Hosts>,
    /// Zone or site of this node. Copies are placed in a different zone when possible.
    ///
    /// - Not set: none
    /// - Example: `"hall-2"`
    /// - Needs a restart.
    pub(crate) zone: Option<TopicLevel>,
    /// Number of nodes that store each session or queue. A message is acknowledged once this many nodes have it.
    ///
    /// - Needs a restart.
    #[config(default = 2)]
    pub(crate) copies: CountValue<1, 7>,
    /// What to do when too few nodes are reachable: acknowledge now and replicate later (accept), wait for the copies,
    /// or reject the message.
    ///
    /// - Needs a restart.
    #[config(default = "accept")]
    pub(crate) under_replicated: UnderReplicated,
    /// When a follower's copy counts as stored: once it is on disk (batch), or once it is in memory. With memory, a
    /// power failure of both nodes that also destroys a disk can lose the latest messages.
    ///
    /// - Needs a restart.
    #[config(default = "batch")]
    pub(crate) copy_sync: CopySync,
    /// Type of network between the nodes. An unresponsive node is considered down after 3s on a LAN and after 30s on a
    /// WAN. WAN mode also sends far fewer heartbeats between zones.
    ///
    /// - Needs a restart.
    #[config(default = "lan")]
    pub(crate) network: NetworkType,
    /// How long a node must be unresponsive before another node publishes the wills of its clients.
    ///
    /// - Not set: 3s on a LAN, 30s on a WAN
    /// - Example: `"10s"`
    /// - Needs a restart.
    pub(crate) failover_timeout: Option<TimeValue<{ 3 * SECOND }, HOUR>>,
    /// Number of voting nodes for logs. Use the same value on all nodes.
    ///
    /// - Needs a restart.
    #[config(default = 3)]
    pub(crate) voters: Voters,
    /// Run as a witness, which votes for logs but does not accept messages.
    ///
    /// - Needs a restart.
    #[config(default = false)]
    pub(crate) witness: bool,
    /// Use `under_replicated = "accept"` for session messages that match these topic filters.
    #[config(default = [])]
    pub(crate) topics_accept: FiltersValue,
    /// Use `under_replicated = "wait"` for session messages that match these topic filters.
    #[config(default = [])]
    pub(crate) topics_wait: FiltersValue,
    /// Use `under_replicated = "reject"` for session messages that match these topic filters.
    #[config(default = [])]
    pub(crate) topics_reject: FiltersValue,
    /// Use `copy_sync = "batch"` for session and retained messages that match these topic filters.
    #[config(default = [])]
    pub(crate) topics_copy_sync: FiltersValue,
}

/// Kind of the network between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NetworkType {
    Lan,
    Wan,
}

/// Dashboard, REST API, metrics and health checks. See docs/guides/http.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct HttpTable {
    /// Enable the HTTP server.
    ///
    /// - Needs a restart.
    #[config(default = true)]
    pub(crate) enabled: bool,
    /// Address that the HTTP server listens on. If the default address is in use, the broker starts without HTTP.
    ///
    /// - Needs a restart.
    #[config(default = "127.0.0.1:18083")]
    pub(crate) bind: AddressesValue,
    /// Certificate for HTTPS, reloaded when the file changes.
    ///
    /// - Not set: plain HTTP
    /// - Example: `"server.crt"`
    /// - Needs a restart.
    pub(crate) certfile: Option<FileValue>,
    /// Private key for the HTTPS certificate.
    ///
    /// - Not set: plain HTTP
    /// - Example: `"server.key"`
    /// - Needs a restart.
    pub(crate) keyfile: Option<FileValue>,
    /// Users with read-only access, excluding message payloads.
    #[config(default = [])]
    pub(crate) viewers: NamesValue,
    /// Users who can also view payloads, publish, disconnect clients, run traces, and pause, move and purge queues.
    #[config(default = [])]
    pub(crate) operators: NamesValue,
    /// Users who can also change queues, rules, bans, API keys and the log level.
    #[config(default = [])]
    pub(crate) administrators: NamesValue,
    /// File of API keys with one KEY:SECRET[:ROLE] per line, like EMQX's bootstrap file.
    ///
    /// - Not set: only keys created with `primer key create` are accepted
    /// - Example: `"api-keys"`
    pub(crate) keys_file: Option<FileValue>,
    /// Hostnames to accept in addition to the server's IP addresses, localhost and the machine's hostname. Requests for
    /// other hosts receive status 421.
    #[config(default = [])]
    pub(crate) hosts: Hosts,
    /// Serve metrics without requiring an API key.
    ///
    /// - Not set: true if `bind` is a loopback address
    /// - Example: `true`
    pub(crate) public_metrics: Option<bool>,
}

/// Authentication with JSON Web Tokens, sent as the password. See docs/guides/tokens.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Jwt {
    /// Secret for verifying HS256, HS384 and HS512 tokens.
    ///
    /// - Not set: none
    /// - Example: `"REPLACE-WITH-32-OR-MORE-RANDOM-CHARACTERS-0"`
    pub(crate) secret: Option<Password>,
    /// Treat the secret as Base64-encoded.
    #[config(default = false)]
    pub(crate) secret_base64: bool,
    /// PEM file of public keys or certificates for verifying RSA (RS256 to PS512), ES256, ES384 and EdDSA tokens.
    ///
    /// - Not set: none
    /// - Example: `"issuer.pem"`
    pub(crate) public_key: Option<FileValue>,
    /// File containing a JSON Web Key Set (JWKS).
    ///
    /// - Not set: none
    /// - Example: `"jwks.json"`
    pub(crate) jwks_file: Option<FileValue>,
    /// URL of a JSON Web Key Set. Cached keys remain valid while the server is unreachable.
    ///
    /// - Not set: none
    /// - Example: `"https://id.example.com/.well-known/jwks.json"`
    /// - On reload: existing logins stay valid until they expire
    pub(crate) jwks_url: Option<UrlValue>,
    /// CA certificates for verifying the `jwks_url` server.
    ///
    /// - Not set: the system's CA certificates
    /// - Example: `"ca.crt"`
    /// - On reload: existing logins stay valid until they expire
    pub(crate) jwks_cafile: Option<FileValue>,
    /// How long to cache the fetched keys. The first login after this time refreshes them.
    #[config(default = "5m")]
    pub(crate) jwks_refresh: TimeValue<SECOND, { 30 * DAY }>,
    /// Required claims, such as `["aud=mqtt", "sub=%u"]`. %c expands to the client ID and %u to the username.
    ///
    /// - On reload: applies to new logins only
    #[config(default = [])]
    pub(crate) verify_claims: ClaimsValue,
    /// Claim to use as the client's username, unless `verify_claims` already checks the username with %u.
    ///
    /// - On reload: applies to new logins only
    #[config(default = "sub")]
    pub(crate) user_claim: TextValue,
    /// Allowed clock skew when checking a token's `nbf` and `exp` claims.
    ///
    /// - On reload: applies to new logins only
    #[config(default = "30s")]
    pub(crate) leeway: Seconds<0, DAY>,
}

/// Authentication through an external HTTP service. See docs/guides/tokens.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Hook {
    /// URL that the broker sends a POST request to when an unknown user logs in.
    ///
    /// - Not set: the hook is disabled
    /// - Example: `"https://auth.example.com/mqtt"`
    /// - On reload: existing logins stay valid until they expire
    pub(crate) url: Option<UrlValue>,
    /// Protocol that the service implements: EMQX 5 or mosquitto-go-auth.
    ///
    /// - On reload: existing logins stay valid until they expire
    #[config(default = "emqx")]
    pub(crate) style: HookConvention,
    /// Response format of a mosquitto-go-auth service. Equivalent to its `http_response_mode` option.
    ///
    /// - On reload: existing logins stay valid until they expire
    #[config(default = "status")]
    pub(crate) response: HookResponse,
    /// Value of the Authorization header sent with each request.
    ///
    /// - Not set: the header is omitted
    /// - Example: `"Bearer KEY"`
    /// - On reload: existing logins stay valid until they expire
    pub(crate) authorization: Option<Password>,
    /// CA certificates for verifying the `url` server.
    ///
    /// - Not set: the system's CA certificates
    /// - Example: `"ca.crt"`
    /// - On reload: existing logins stay valid until they expire
    pub(crate) service_cafile: Option<FileValue>,
    /// Request timeout. A login may also wait up to this long for a free request slot.
    #[config(default = "3s")]
    pub(crate) timeout: TimeValue<10, { 600 * SECOND }>,
    /// Maximum number of concurrent requests.
    #[config(default = 32)]
    pub(crate) max_requests: CountValue<1, 128>,
    /// How long a successful login is cached for use while the service is unavailable. 0 disables the cache.
    ///
    /// - On reload: existing logins stay valid until they expire
    #[config(default = "7d")]
    pub(crate) cache_ttl: Seconds<0, { 366 * DAY }>,
}

/// Program whose hooks the service was written for.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HookConvention {
    Emqx,
    GoAuth,
}

/// Form of an answer for mosquitto-go-auth.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HookResponse {
    Status,
    Json,
    Text,
}

/// Device registry. See docs/guides/devices.md.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct DevicesTable {
    /// Enable the device registry. If disabled, presence is not tracked and device credentials are ignored.
    ///
    /// - Needs a restart.
    #[config(default = true)]
    pub(crate) registry: bool,
    /// Maximum number of unregistered clients to keep in the registry after they disconnect. The most recently seen are
    /// kept.
    #[config(default = 100_000)]
    pub(crate) max_unregistered: CountValue<0, 100_000_000>,
    /// How long a device has to reconnect after a broker restart or node failure before it is marked offline.
    #[config(default = "30s")]
    pub(crate) grace_period: Seconds<SECOND, DAY>,
    /// Connection limits, such as `["user *=5", "group pumps=100", "address 10.1.0.0/16=50"]`. With *, the limit
    /// applies to each user, group or address separately.
    ///
    /// - On reload: existing connections stay open
    #[config(default = [])]
    pub(crate) connection_quotas: QuotasValue,
    /// Limits on the total messages per second from a user, group or network, in the same format as
    /// `connection_quotas`. Connections over the limit are throttled.
    #[config(default = [])]
    pub(crate) publish_quotas: QuotasValue,
    /// CA certificate for signing the certificate requests that devices submit with a claim.
    ///
    /// - Not set: claims are issued tokens only
    /// - Example: `"devices-ca.crt"`
    /// - Needs a restart.
    pub(crate) ca_certfile: Option<FileValue>,
    /// Private key for `ca_certfile`.
    ///
    /// - Not set: none
    /// - Example: `"devices-ca.key"`
    /// - Needs a restart.
    pub(crate) ca_keyfile: Option<FileValue>,
    /// Enable device twins, compatible with AWS device shadows under `$aws/things/`.
    ///
    /// - Needs a restart.
    #[config(default = false)]
    pub(crate) twin: bool,
    /// Maximum size of a twin's state.
    ///
    /// - Needs a restart.
    #[config(default = "8K")]
    pub(crate) max_twin_size: SizeValue<64, { 128 << 10 }>,
    /// Act as a Sparkplug Aware MQTT Server: retain birth messages, timestamp death messages and list edge nodes as
    /// devices.
    ///
    /// - Needs a restart.
    #[config(default = false)]
    pub(crate) sparkplug: bool,
}

/// Broker statistics under $SYS.
#[derive(Config)]
#[config(layer_attr(derive(Serialize)))]
pub(crate) struct Sys {
    /// How often to publish `$SYS` topics. 0 disables them.
    #[config(default = "10s")]
    pub(crate) interval: Seconds<0, DAY>,
}
